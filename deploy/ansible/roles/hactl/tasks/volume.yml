---
- name: List the volumes
  ansible.builtin.command:
    argv: [hactl, volume, list, --json]
  register: hactl_listed
  changed_when: false
  check_mode: false
  when: hactl_running

- name: Look for volume {{ hactl_volume.name }}
  ansible.builtin.set_fact:
    hactl_exists: "{{ hactl_running and hactl_volume.name in hactl_listed.stdout | from_json | map(attribute='name') }}"
    hactl_settings: "{{ ['--address', hactl_volume.address] + hactl_volume.settings | default([]) }}"

- name: Report the creation of volume {{ hactl_volume.name }}
  ansible.builtin.debug:
    msg: Would create the volume on {{ hactl_volume.disks | join(', ') }}{{ '' if hactl_running else ', unless it exists' }}.
  changed_when: true
  when: hactl_checking and not hactl_exists

- name: Create volume {{ hactl_volume.name }}
  when: not hactl_checking and not hactl_exists
  block:
    - name: Format the disks of volume {{ hactl_volume.name }}
      ansible.builtin.command:
        argv: "{{ ['hactl', 'volume', 'add', hactl_volume.name, '--format', '--json'] + hactl_disks + hactl_options }}"
      vars:
        hactl_disks: "{{ hactl_volume.disks + (['--witness', hactl_volume.witness] if 'witness' in hactl_volume else []) }}"
        # A volume that starts without a client that may write lacks the protection of holes until its next move.
        # This rule admits no other host, and the declared exports replace it.
        hactl_clients: "{{ ['--clients=127.0.0.1/32'] if 'exports' in hactl_volume else ['--export=none'] }}"
        hactl_layer: "{{ ['--snapshots'] if 'snapshots' in hactl_volume else [] }}"
        hactl_options: "{{ hactl_clients + hactl_layer + hactl_settings + hactl_volume.add_options | default([]) }}"
      register: hactl_add
      changed_when: hactl_add.rc == 0 and (hactl_add.stdout | from_json).changed

# A volume can be changed only while it is served or stopped.
- name: Wait for volume {{ hactl_volume.name }}
  ansible.builtin.command:
    argv: [hactl, volume, show, "{{ hactl_volume.name }}", --json]
  register: hactl_shown
  until: >-
    hactl_shown.rc == 0
    and (hactl_shown.stdout | from_json).state == ('stopped' if (hactl_shown.stdout | from_json).wanted == 'stopped' else 'serving')
  retries: 60
  delay: 2
  changed_when: false
  when: not hactl_checking

- name: Apply the settings of volume {{ hactl_volume.name }}
  ansible.builtin.command:
    argv: "{{ ['hactl', 'volume', 'set', hactl_volume.name, '--json'] + hactl_settings + hactl_plan }}"
  register: hactl_set
  changed_when: hactl_set.rc == 0 and (hactl_set.stdout | from_json).get(hactl_verdict, true)
  check_mode: false
  when: hactl_exists

- name: Apply the exports of volume {{ hactl_volume.name }}
  ansible.builtin.command:
    argv: "{{ ['hactl', 'export', 'import', hactl_volume.name, '-', '--json'] + hactl_replace + hactl_risk + hactl_plan }}"
    stdin: "{{ hactl_volume.exports | join(hactl_newline) }}"
  vars:
    hactl_newline: "\n"
    hactl_replace: [--replace, --replace-quotas]
    hactl_added: "{{ hactl_volume.add_options | default([]) }}"
    hactl_risk: "{{ ['--accept-risk'] if '--accept-risk' in hactl_added and 'xfs' in hactl_added | join | lower else [] }}"
  register: hactl_import
  changed_when: hactl_import.rc == 0 and (hactl_import.stdout | from_json).get(hactl_verdict, true)
  check_mode: false
  when: "'exports' in hactl_volume and (hactl_exists or not hactl_checking)"

- name: Apply the snapshot schedule of volume {{ hactl_volume.name }}
  ansible.builtin.command:
    argv: "{{ ['hactl', 'volume', 'snapshot', 'schedule', hactl_volume.name, hactl_volume.snapshots, '--json'] + hactl_plan }}"
  register: hactl_schedule
  changed_when: hactl_schedule.rc == 0 and (hactl_schedule.stdout | from_json)[hactl_verdict]
  check_mode: false
  when: "'snapshots' in hactl_volume and (hactl_exists or not hactl_checking)"

- name: Apply the protection of volume {{ hactl_volume.name }}
  ansible.builtin.command:
    argv: "{{ ['hactl', 'volume', 'snapshot', 'protect', hactl_volume.name, hactl_how, '--json'] + hactl_plan }}"
  vars:
    hactl_how: "{{ '--adaptive' if hactl_volume.protection == 'adaptive' else '--days=' ~ hactl_volume.protection }}"
  register: hactl_protect
  changed_when: hactl_protect.rc == 0 and (hactl_protect.stdout | from_json)[hactl_verdict]
  check_mode: false
  when: "'protection' in hactl_volume and (hactl_exists or not hactl_checking)"

- name: Declare the backups of volume {{ hactl_volume.name }}
  ansible.builtin.include_tasks: backup.yml
  loop: [restic, offsite]
  loop_control:
    loop_var: hactl_kind
  when: "'backups' in hactl_volume and (hactl_exists or not hactl_checking)"
