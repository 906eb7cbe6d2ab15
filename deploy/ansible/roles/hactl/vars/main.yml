---
hactl_me: "{{ ansible_facts.hostname }}"
hactl_local_disk: '^[\w.-]+:(/dev/.+|[a-z][\w-]*)$'
hactl_plan: "{{ ['--plan'] if hactl_checking else [] }}"
hactl_checking: "{{ hactl_trial is skipped }}"
hactl_verdict: "{{ 'would_change' if hactl_checking else 'changed' }}"
hactl_snapshot_tools: "{{ ['thin-provisioning-tools'] if hactl_volumes | selectattr('snapshots', 'defined') | list else [] }}"
