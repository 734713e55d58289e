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

- name: Install the archive's key
  when: kontiki_backup_url | length > 0 and kontiki_backup_key | length > 0
  block:
    # The plan has checked the members, but not a package that was installed since.
    - name: Check that the release can encrypt
      ansible.builtin.shell: |
        etcdutl verify --help | grep -qe --backup-key-file || { echo "backup_key needs a newer package" >&2; exit 1; }
      changed_when: false
      when: not kontiki_here.can_encrypt or kontiki_here.contents != 'member'

    - name: Create the key's directory
      ansible.builtin.file: {path: "{{ tls }}", state: directory, owner: etcd, mode: "0700"}
      when: not kontiki_here.has_certificate

    - name: Copy the key
      ansible.builtin.copy: {src: "{{ kontiki_backup_key }}", dest: "{{ tls }}/backup.key", owner: etcd, mode: "0400"}
      no_log: true
      diff: false
