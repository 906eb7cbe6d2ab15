---
hactl_me: "{{ ansible_facts.hostname }}"
hactl_local_disk: '^[\w.-]+:(/dev/.+|[a-z][\w-]*)$'
hactl_has_local_disks: "{{ hactl_volumes | map(attribute='disks') | flatten | select('match', hactl_local_disk) | list | length > 0 }}"
hactl_dependencies: "{{ hactl_extra_packages + (['open-iscsi', 'python3-rtslib-fb'] if hactl_has_local_disks else []) }}"
hactl_plan: "{{ ['--plan'] if hactl_checking else [] }}"
hactl_checking: "{{ hactl_trial is skipped }}"
