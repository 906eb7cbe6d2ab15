---
- name: Declare a backup
  ansible.builtin.include_tasks: with_secrets.yml
  vars:
    hactl_subject: "{{ hactl_kind }} backup of volume {{ hactl_volume.name }}"
    hactl_given: "{{ hactl_volume.backups[hactl_kind] | default({}) }}"
    hactl_destination: "{{ hactl_given.hosts | default([hactl_given.repository] if 'repository' in hactl_given else []) }}"
    hactl_command: >-
      {{ ['volume', 'backup', 'set-' ~ hactl_kind, hactl_volume.name] + hactl_destination if hactl_given
         else ['volume', 'backup', 'remove', hactl_volume.name, hactl_kind] }}
    hactl_plain_options:
      forget: --forget=
      directory: --directory=
      target_volume: --target-volume=
      keep: --keep=
      at: --at=
      every: --every=
    hactl_file_options:
      password: --password-file=
      environment: --env-file=
      ssh_key: --ssh-key=
      known_hosts: --known-hosts=
