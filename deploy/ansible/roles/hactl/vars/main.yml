---
hactl_me: "{{ ansible_facts.hostname }}"
hactl_local_disk: '^[\w.-]+:(/dev/.+|[a-z][\w-]*)$'
hactl_plan: "{{ ['--plan'] if hactl_checking else [] }}"
hactl_checking: "{{ hactl_trial is skipped }}"
hactl_verdict: "{{ 'would_change' if hactl_checking else 'changed' }}"
# Ansible prints the items of a loop, and a volume has secrets. So loops run over the names.
hactl_names: "{{ hactl_volumes | map(attribute='name') | list }}"
hactl_volume: "{{ hactl_volumes | selectattr('name', 'eq', hactl_name) | first }}"
hactl_backup_kinds: "{{ hactl_volumes | map(attribute='backups', default={}) | map('list') | flatten }}"
hactl_tools: >-
  {{ (['thin-provisioning-tools'] if hactl_volumes | selectattr('snapshots', 'defined') | list else [])
     + (['restic'] if 'restic' in hactl_backup_kinds else [])
     + (['rsync'] if 'offsite' in hactl_backup_kinds else [])
     + (['openssh-client'] if hactl_backup_kinds else []) }}
