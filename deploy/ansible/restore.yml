# Puts a backup in the place of all data: ansible-playbook -i hosts restore.yml -e backup=vault/TIME.db
# With -e bump_revision=1000000000, the revision is raised by that much and all older ones are marked as compacted.
# The members stop only when all have restored the backup. What was there is moved aside.
- name: Restore
  hosts: kontiki
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    kontiki_playbook: restore
    state: existing
    cluster: "{{ all_members }}"
    bump: "{{ bump_revision | default(0) }}"
  tasks:
    - name: Check the arguments
      ansible.builtin.assert:
        that:
          - backup is defined
          - bump | string is match('[0-9]{1,18}$')
          - mark_compacted | default(bump | int > 0) | bool == (bump | int > 0)
        fail_msg: pass -e backup=FILE, and optionally -e bump_revision=NUMBER; mark_compacted, if set, must be true exactly when bump_revision is above 0
        quiet: true
      run_once: true

    - name: Run the preflight checks
      ansible.builtin.import_role: {name: kontiki, tasks_from: plan}

    # A member of the old cluster that is not in the inventory must not be taken for one of the new cluster.
    - name: Choose a new cluster ID
      ansible.builtin.set_fact:
        token: restored-{{ now(utc=true).isoformat() }}
      run_once: true

    - name: Prepare new machines
      ansible.builtin.import_role: {name: kontiki, tasks_from: prepare}
      when: inventory_hostname in kontiki_plan.blank

    - name: Install missing files for the peer port
      ansible.builtin.import_role: {name: kontiki, tasks_from: peer_files}
      when: inventory_hostname not in kontiki_plan.blank

    - name: Prepare continuous backup where the settings will be written
      ansible.builtin.import_role: {name: kontiki, tasks_from: archive}
      when: inventory_hostname not in kontiki_plan.blank and kontiki_stage != kontiki_here.stage_at_start

    - name: Restore the backup beside the old data
      block:
        - name: Create a staging directory
          kontiki_data: {state: staging, data: "{{ kontiki_here.data }}", wal: "{{ kontiki_here.wal }}"}
          register: staging

        - name: Copy the backup
          ansible.builtin.copy: {src: "{{ backup }}", dest: "{{ staging.backup }}", mode: "0600"}
          register: copied
          ignore_errors: true

        # If this fails, so does the restore of an encrypted backup.
        - name: Copy the key
          ansible.builtin.copy: {src: "{{ kontiki_backup_key }}", dest: "{{ staging.key_file }}", mode: "0400"}
          when: kontiki_backup_key | length > 0
          ignore_errors: true
          no_log: true
          diff: false

        - name: Restore the snapshot
          kontiki_data:
            state: staged
            data: "{{ kontiki_here.data }}"
            wal: "{{ kontiki_here.wal }}"
            flags:
              - --name={{ inventory_hostname }}
              - --initial-cluster={{ all_members }}
              - --initial-advertise-peer-urls={{ kontiki_peer_url }}
              - --initial-cluster-token={{ token }}
              - --bump-revision={{ bump | int }}
              - --mark-compacted={{ (bump | int > 0) | lower }}
          register: staged
          ignore_errors: true
          when: copied is success

    - name: Abort if the restore failed on any host
      when: ansible_play_hosts | map('extract', hostvars, 'staged') | reject('changed') | list | length > 0
      block:
        - name: Remove the staged files
          kontiki_data: {state: unstaged, data: "{{ kontiki_here.data }}", wal: "{{ kontiki_here.wal }}"}

        - name: End the play
          ansible.builtin.fail:
            msg: "no member was stopped, and no data was changed: {{ staged.msg | default(copied.msg) | default('another host failed') }}"

    - name: Stop all members
      ansible.builtin.systemd: {name: kontiki, state: stopped}

    - name: Write the settings of new machines, and of those that missed the move to two CAs
      ansible.builtin.import_role: {name: kontiki, tasks_from: settings}
      when: inventory_hostname in kontiki_plan.blank or kontiki_stage != kontiki_here.stage_at_start

    - name: Record that the cluster exists
      ansible.builtin.import_role: {name: kontiki, tasks_from: existing}
      when: kontiki_here.state == 'new'

    - name: Move the old data aside, and the restored data in
      kontiki_data: {state: restored, data: "{{ kontiki_here.data }}", wal: "{{ kontiki_here.wal }}"}
      register: restored

    - name: Start all members
      ansible.builtin.systemd: {name: kontiki, enabled: true, state: started, no_block: true}

    - name: Report where the old data is
      ansible.builtin.debug: {var: restored.moved_to}

    - name: Wait until the member is ready
      ansible.builtin.import_role: {name: kontiki, tasks_from: serving}
