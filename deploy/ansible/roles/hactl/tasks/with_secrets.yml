---
# Runs hactl_command with an option for each key of hactl_given. Other users can see arguments, so the value of each key
# in hactl_file_options is passed in a file of that name. /run is in memory.
- name: Pass secrets in files
  check_mode: false
  vars:
    hactl_secrets: "{{ hactl_file_options | select('in', hactl_given) | list }}"
  block:
    - name: Create a directory for secrets
      ansible.builtin.tempfile:
        path: /run
        state: directory
        prefix: hactl-ansible.
      register: hactl_private
      changed_when: false

    - name: Write the secrets
      ansible.builtin.copy:
        content: "{{ hactl_lines | map('regex_replace', '$', hactl_quote) | join(hactl_newline) if item == 'environment' else hactl_given[item] }}"
        dest: "{{ hactl_private.path }}/{{ item }}"
        mode: "0600"
      vars:
        hactl_newline: "\n"
        hactl_quote: "'"
        hactl_lines: "{{ hactl_given.environment.items() | map('join', '=' ~ hactl_quote) | list }}"
      loop: "{{ hactl_secrets }}"
      changed_when: false
      no_log: true
      diff: false

    - name: Apply the {{ hactl_subject }}
      ansible.builtin.command:
        argv: "{{ ['hactl'] + hactl_command + hactl_values + hactl_paths + ['--json'] + hactl_plan }}"
        chdir: "{{ hactl_private.path }}"
      vars:
        hactl_keys: "{{ hactl_plain_options | select('in', hactl_given) | list }}"
        hactl_words: "{{ hactl_keys | map('extract', hactl_given) | list }}"
        hactl_values: "{{ hactl_keys | map('extract', hactl_plain_options) | zip(hactl_words) | map('join') | list }}"
        hactl_paths: "{{ hactl_secrets | map('extract', hactl_file_options) | zip(hactl_secrets) | map('join') | list }}"
      register: hactl_applied
      changed_when: hactl_applied.rc == 0 and (hactl_applied.stdout | from_json)[hactl_verdict]

  always:
    - name: Remove the secrets
      ansible.builtin.file:
        path: "{{ hactl_private.path }}"
        state: absent
      changed_when: false
      when: hactl_private.path is defined
