# Writes the settings, and restarts one member after the other: ansible-playbook -i hosts restart.yml
- name: Restart with the current settings
  hosts: kontiki
  become: true
  gather_facts: false
  any_errors_fatal: true
  serial: 1
  vars:
    kontiki_playbook: restart
    state: existing
    cluster: "{{ all_members }}"
  tasks:
    # Anew for each host, and for all that are still to come.
    - name: Run the preflight checks
      ansible.builtin.import_role: {name: kontiki, tasks_from: plan}

    - name: Prepare continuous backup
      ansible.builtin.import_role: {name: kontiki, tasks_from: archive}

    - name: Install missing files for the peer port
      ansible.builtin.import_role: {name: kontiki, tasks_from: peer_files}

    - name: Write the settings
      ansible.builtin.import_role: {name: kontiki, tasks_from: settings}

    # Not `restarted`, after which the old process could still answer the check below.
    - name: Stop the member
      ansible.builtin.systemd: {name: kontiki, state: stopped}

    - name: Start the member
      ansible.builtin.systemd: {name: kontiki, state: started, no_block: true}

    - name: Wait until the member is ready
      ansible.builtin.import_role: {name: kontiki, tasks_from: serving}
