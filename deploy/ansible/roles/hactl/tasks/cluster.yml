---
- name: Look for a configuration
  ansible.builtin.stat:
    path: /etc/hactl/hactl.toml
    get_checksum: false
    get_mime: false
    get_attributes: false
  register: hactl_config

# If the first host was reinstalled, it must get the files of another node, and not create a second cluster.
- name: Choose the host that provides the configuration
  ansible.builtin.set_fact:
    hactl_source: "{{ (hactl_configured + ansible_play_batch) | first }}"
    hactl_unconfigured: "{{ ansible_play_batch | difference(hactl_configured) }}"
    hactl_usable: "{{ not hactl_checking or (hactl_config.stat.exists and 'hactl' not in hactl_missing) }}"
  vars:
    hactl_found: "{{ ansible_play_batch | map('extract', hostvars, ['hactl_config', 'stat', 'exists']) | list }}"
    hactl_configured: "{{ ansible_play_batch | zip(hactl_found) | selectattr(1) | map('first') | list }}"

- name: Report a missing configuration
  ansible.builtin.debug:
    msg: Would configure and start this node of cluster {{ hactl_cluster }}.
  changed_when: true
  when: not hactl_usable

# With an existing configuration, the command only compares, so check mode can run it too.
- name: Create the cluster, or compare its nodes
  ansible.builtin.command:
    argv: "{{ ['hactl', 'init', hactl_cluster, '--json'] + hactl_node_options + hactl_init_options }}"
  vars:
    hactl_numbered: "{{ hactl_nodes | map(attribute='name') | zip(hactl_nodes | map(attribute='number')) | map('join', '=') }}"
    hactl_links: "{{ hactl_nodes | map(attribute='addresses') | map('join', ',') }}"
    hactl_node_options: "{{ ['--node'] | product(hactl_numbered | zip(hactl_links) | map('join', ',')) | flatten }}"
  register: hactl_init
  changed_when: hactl_init.rc == 0 and (hactl_init.stdout | from_json).changed
  check_mode: false
  when: hactl_usable and inventory_hostname == hactl_source

# The configuration comes last, because its presence marks a node as complete.
- name: Distribute the cluster key and the configuration
  when: not hactl_checking and hactl_unconfigured | length > 0
  block:
    - name: Read the cluster key and the configuration
      ansible.builtin.slurp:
        src: /etc/hactl/{{ item }}
      loop: [cluster.key, hactl.toml]
      register: hactl_files
      no_log: true
      when: inventory_hostname == hactl_source

    - name: Create the configuration directory
      ansible.builtin.file:
        path: /etc/hactl
        state: directory
        mode: "0755"
      when: inventory_hostname in hactl_unconfigured and inventory_hostname != hactl_source

    - name: Write the cluster key and the configuration
      ansible.builtin.copy:
        # The setting `this` names the host that has the file.
        content: "{{ hostvars[hactl_source].hactl_files.results[item].content | b64decode | regex_replace('(?m)^ *this *=.*$', '') }}"
        dest: /etc/hactl/{{ hostvars[hactl_source].hactl_files.results[item].item }}
        owner: root
        group: root
        mode: "{{ ['0600', '0644'][item] }}"
      loop: [0, 1]
      no_log: true
      diff: false
      when: inventory_hostname in hactl_unconfigured and inventory_hostname != hactl_source

- name: Enable and start the daemons
  ansible.builtin.systemd:
    name: "{{ item }}"
    enabled: true
    state: started
  loop: [hactl-nodewatch, hactld]
  register: hactl_daemons
  when: hactl_usable

- name: Determine whether hactld can answer
  ansible.builtin.set_fact:
    hactl_running: "{{ hactl_usable and not (hactl_checking and hactl_daemons is changed) }}"

- name: Wait until all nodes are connected
  ansible.builtin.command:
    argv: [hactl, status, --json]
  register: hactl_status
  until: >-
    hactl_status.rc == 0
    and (hactl_status.stdout | from_json).leader is truthy
    and (hactl_status.stdout | from_json).nodes | rejectattr('state', 'eq', 'alive') | list == []
  retries: 60
  delay: 2
  changed_when: false
  when: not hactl_checking
