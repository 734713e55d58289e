# Bootstraps a cluster of all hosts: ansible-playbook -i hosts create.yml
# If any host has a cluster's data, it bootstraps nothing: it writes the settings and starts the members of that cluster.
- name: Start the cluster
  hosts: kontiki
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    kontiki_playbook: create
    state: "{{ kontiki_plan.state }}"
    cluster: "{{ all_members }}"
  tasks:
    - name: Run the preflight checks
      ansible.builtin.import_role: {name: kontiki, tasks_from: plan}

    - name: Prepare all hosts
      ansible.builtin.import_role: {name: kontiki, tasks_from: prepare}

    - name: Start all members
      ansible.builtin.import_role: {name: kontiki, tasks_from: start}

# A play of its own, so that one member's failure does not leave the others at the state `new`.
- name: Finish the bootstrap
  hosts: kontiki
  become: true
  gather_facts: false
  tasks:
    - name: Wait until the member is ready
      ansible.builtin.import_role: {name: kontiki, tasks_from: serving}

    - name: Record that the cluster exists
      ansible.builtin.import_role: {name: kontiki, tasks_from: existing}
