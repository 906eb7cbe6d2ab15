---
- name: Set up hactl
  # A host that dropped out could be the only one that has the cluster's configuration.
  any_errors_fatal: true
  block:
    - name: Read the host name
      ansible.builtin.setup:
        gather_subset: ["!all", "!min", platform]
      when: ansible_facts.hostname is not defined

    - name: Require all nodes, and no other host
      ansible.builtin.assert:
        that: hactl_hosts | sort == hactl_nodes | map(attribute='name') | sort
        fail_msg: The play must run on exactly the hosts of hactl_nodes, but it runs on {{ hactl_hosts | join(', ') }}.
        quiet: true
      vars:
        hactl_hosts: "{{ ansible_play_batch | map('extract', hostvars, ['ansible_facts', 'hostname']) | list }}"
      run_once: true

    - name: Require distinct names of volumes
      ansible.builtin.assert:
        that: hactl_names | unique | list == hactl_names
        fail_msg: A name occurs twice in hactl_volumes.
        quiet: true
      run_once: true

    - name: Refuse options that overwrite data or exports
      ansible.builtin.assert:
        that: (hactl_volume.settings | default([]) + hactl_volume.add_options | default([])) | select('match', '--(force|clients)') | list == []
        fail_msg: Volume {{ hactl_name }} must not have --force or --clients. Erase disks yourself, and list clients in exports.
        quiet: true
      loop: "{{ hactl_names }}"
      loop_control:
        loop_var: hactl_name
      run_once: true

    # The variable ansible_check_mode does not reflect the keyword check_mode of a play.
    - name: Detect check mode
      ansible.builtin.command:
        argv: ["true"]
      register: hactl_trial
      changed_when: false
      run_once: true

    - name: Install the packages
      ansible.builtin.import_tasks: install.yml

    - name: Form the cluster
      ansible.builtin.import_tasks: cluster.yml

    - name: Declare the notifications
      ansible.builtin.include_tasks: notifications.yml
      when: hactl_notifications is defined and hactl_running and hactl_me == hactl_nodes[0].name

    - name: Declare the volumes
      ansible.builtin.include_tasks: volume.yml
      loop: "{{ hactl_names }}"
      loop_control:
        loop_var: hactl_name
      # Only the two servers can use local disks.
      when: hactl_me == (hactl_volume.disks[0].split(':')[0] if hactl_volume.disks[0] is match(hactl_local_disk) else hactl_nodes[0].name)

    - name: Check the hosts
      ansible.builtin.import_tasks: doctor.yml
      when: hactl_running and hactl_me == hactl_nodes[0].name
