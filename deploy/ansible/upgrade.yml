# Installs another version, one member after the other: ansible-playbook -i hosts upgrade.yml -e package=kontiki_NEW.deb
# If no member runs, there can be no backup: then add -e backup_first=false.
- name: Check the cluster and the package
  hosts: kontiki
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    kontiki_playbook: upgrade
  tasks:
    - name: Check the cluster
      ansible.builtin.import_role: {name: kontiki, tasks_from: plan}

    - name: Check the package
      ansible.builtin.import_role: {name: kontiki, tasks_from: package_check}

- name: Back up first
  ansible.builtin.import_playbook: backup.yml
  when: backup_first | default(true) | bool

- name: Upgrade
  hosts: kontiki
  become: true
  gather_facts: false
  any_errors_fatal: true
  serial: 1
  vars:
    kontiki_playbook: upgrade
    kontiki_targets: ["{{ inventory_hostname }}"]
  tasks:
    - name: Check that the other members are still healthy
      ansible.builtin.import_role: {name: kontiki, tasks_from: plan}
      when: kontiki_package.stdout != 'installed'

    - name: Record that the cluster exists
      ansible.builtin.import_role: {name: kontiki, tasks_from: existing}
      when: kontiki_here.state == 'new' and kontiki_here.contents == 'member'

    - name: Install the package
      ansible.builtin.import_role: {name: kontiki, tasks_from: package_install}

    - name: Start the member if it was stopped
      ansible.builtin.systemd: {name: kontiki, state: started, no_block: true}
      when: not kontiki_here.status and kontiki_here.contents == 'member'

    - name: Wait until the member is ready
      ansible.builtin.import_role: {name: kontiki, tasks_from: serving}
