---
- name: Declare where messages go
  ansible.builtin.include_tasks: with_secrets.yml
  vars:
    hactl_subject: notifications
    hactl_given: "{{ hactl_notifications }}"
    hactl_recipients: "{{ ['--mail'] | product(hactl_given.mail | default([])) | map('join', '=') | list }}"
    hactl_command: "{{ ['notify', 'set'] + hactl_recipients if hactl_given else ['notify', 'off'] }}"
    hactl_plain_options:
      sender: --from=
      smtp: --smtp=
      tls: --tls=
      user: --user=
    hactl_file_options:
      password: --password-file=
      webhook: --webhook=@
      heartbeat: --heartbeat=@
