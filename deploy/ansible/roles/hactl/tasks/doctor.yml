---
# The exit code 5 means that there are findings.
- name: Run hactl doctor
  ansible.builtin.command:
    argv: [hactl, doctor, --json]
  register: hactl_doctor
  failed_when: hactl_doctor.rc not in [0, 5]
  changed_when: false
  check_mode: false

- name: Report the findings of hactl doctor
  ansible.builtin.debug:
    msg: "{{ item.weight | upper }} {{ item.nodes | join(', ') }}: {{ item.says }}. Do: {{ item.to_do }}"
  failed_when: item.weight in hactl_doctor_fails_on
  loop: "{{ (hactl_doctor.stdout | from_json).findings if 'stdout' in hactl_doctor else [] }}"
  loop_control:
    label: "{{ item.check }}"
