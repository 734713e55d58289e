# Saves a backup in the vault: ansible-playbook -i hosts backup.yml
- name: Back up
  hosts: kontiki
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    kontiki_playbook: backup
    saved: /var/backups/kontiki.db
    # A copy in memory. The member's own key changes only with a restart.
    key: /run/kontiki-backup.key
    key_flag: "{{ '--backup-key-file=' + key if kontiki_backup_key else '' }}"
  tasks:
    - name: Run the preflight checks
      ansible.builtin.import_role: {name: kontiki, tasks_from: plan}

    - name: Back up one member
      run_once: true
      block:
        - name: Warn of a backup without a quorum
          ansible.builtin.debug:
            msg: No member has a quorum. The backup is taken from {{ kontiki_plan.source }}, and may lack the latest writes.
          when: not kontiki_plan.current

        - name: Warn of a plain backup
          ansible.builtin.debug:
            msg: The continuous backup is encrypted, but this backup is not, because backup_key is not set.
          when: kontiki_plan.hosts[kontiki_plan.source].backup_keys | length > 0 and kontiki_backup_key | length == 0

        - name: Choose the backup file name
          ansible.builtin.set_fact:
            fetched: "{{ kontiki_vault }}/{{ now().strftime('%Y-%m-%dT%H-%M-%S') }}.db"

        - name: Create the vault directory
          ansible.builtin.file: {path: "{{ kontiki_vault }}", state: directory, mode: "0700"}
          delegate_to: localhost
          become: false

        - name: Copy the key
          ansible.builtin.copy: {src: "{{ kontiki_backup_key }}", dest: "{{ key }}", owner: root, mode: "0400"}
          delegate_to: "{{ kontiki_plan.source }}"
          when: kontiki_backup_key | length > 0
          no_log: true
          diff: false

        - name: Save and verify a snapshot
          ansible.builtin.shell: |
            set -eu
            umask 077
            trap 'rm -f {{ key }}' EXIT
            etcdctl snapshot save {{ key_flag }} {{ saved | quote }}
            # An encrypted snapshot is decrypted into TMPDIR, and /tmp may be too small for that.
            TMPDIR={{ saved | dirname | quote }} etcdutl verify {{ key_flag }} {{ saved | quote }}
            chown "${SUDO_USER:-$(id -u)}" {{ saved | quote }}
          delegate_to: "{{ kontiki_plan.source }}"
          environment: "{{ hostvars[kontiki_plan.source].etcdctl }}"

        # Without `become`, which would hold the whole file in memory.
        - name: Fetch the snapshot
          ansible.builtin.fetch: {src: "{{ saved }}", dest: "{{ fetched }}.part", flat: true}
          delegate_to: "{{ kontiki_plan.source }}"
          become: false

        - name: Rename the completed backup
          ansible.builtin.shell: |
            set -eu
            chmod 600 {{ (fetched + '.part') | quote }}
            sync {{ (fetched + '.part') | quote }}
            mv --backup=numbered {{ (fetched + '.part') | quote }} {{ fetched | quote }}
          delegate_to: localhost
          become: false

        - name: Delete the member's copy
          ansible.builtin.file: {path: "{{ saved }}", state: absent}
          delegate_to: "{{ kontiki_plan.source }}"
