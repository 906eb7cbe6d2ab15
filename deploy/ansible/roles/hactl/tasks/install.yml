---
# The modules apt and package_facts need python3-apt, which check mode cannot install.
- name: List the installed packages
  ansible.builtin.command:
    argv: [dpkg-query, --show, "--showformat=${db:Status-Status} ${Package}\n"]
  register: hactl_dpkg
  changed_when: false
  check_mode: false

- name: Determine the missing packages
  ansible.builtin.set_fact:
    hactl_missing: "{{ (['hactl'] + hactl_tools + hactl_extra_packages) | difference(hactl_installed) }}"
  vars:
    hactl_installed: "{{ hactl_dpkg.stdout | regex_findall('(?m)^installed (.+)$') }}"

- name: Report the missing packages
  ansible.builtin.debug:
    msg: Would install {{ hactl_missing | join(', ') }}.
  changed_when: true
  when: hactl_checking and hactl_missing | length > 0

- name: Update the package lists, and install the extra packages
  ansible.builtin.apt:
    name: "{{ hactl_missing | difference(['hactl']) }}"
    update_cache: true
  when: not hactl_checking and hactl_missing | length > 0

# An installed hactl is never replaced here, because an upgrade of all nodes at once would stop every volume.
- name: Install hactl
  when: not hactl_checking and 'hactl' in hactl_missing
  block:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ hactl_package }}"
        dest: /run/hactl.deb
        mode: "0644"

    - name: Install the package
      ansible.builtin.apt:
        deb: /run/hactl.deb

    - name: Remove the copy
      ansible.builtin.file:
        path: /run/hactl.deb
        state: absent
