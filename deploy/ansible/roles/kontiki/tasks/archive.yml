# Makes sure that the member can reach the archive of its continuous backup.
- name: Prepare the archive's directory
  kontiki_data: {state: archive, data: "{{ kontiki_here.data }}", wal: "{{ kontiki_here.wal }}", url: "{{ kontiki_backup_url }}"}
  when: kontiki_backup_url | length > 0

- name: Install the archive's credentials
  when: backup_credentials | default('', true) | length > 0
  vars:
    file: "{{ [playbook_dir, backup_credentials | expanduser] | path_join }}"
  block:
    # The next task can't say why it fails.
    - name: Check that the credentials exist
      ansible.builtin.assert:
        that: file is file
        fail_msg: "backup_credentials: {{ file }} is not a file on the machine that runs Ansible"
        quiet: true

    - name: Copy the credentials
      ansible.builtin.copy: {src: "{{ file }}", dest: /etc/default/etcd-backup, owner: root, group: root, mode: "0600"}
      no_log: true
      diff: false
