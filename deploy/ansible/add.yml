# Adds a host that is new in the inventory: ansible-playbook -i hosts add.yml --limit m4
- name: Prepare the hosts
  hosts: kontiki
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    kontiki_playbook: add
  tasks:
    - name: Run the preflight checks
      ansible.builtin.import_role: {name: kontiki, tasks_from: plan}

    - name: Prepare the host
      ansible.builtin.import_role: {name: kontiki, tasks_from: prepare}

- name: Add members one at a time
  hosts: kontiki
  become: true
  gather_facts: false
  any_errors_fatal: true
  serial: 1
  vars:
    state: existing
    cluster: "{{ added.cluster }}"
  tasks:
    - name: Add the member as a learner
      kontiki_member: {state: added, name: "{{ inventory_hostname }}", peer_url: "{{ kontiki_peer_url }}"}
      delegate_to: "{{ kontiki_plan.other }}"
      environment: "{{ hostvars[kontiki_plan.other].etcdctl }}"
      register: added

    - name: Start the member
      ansible.builtin.import_role: {name: kontiki, tasks_from: start}

    - name: Promote the learner once it has caught up
      kontiki_member: {state: voter, id: "{{ added.id }}", timeout: "{{ serving_timeout | default(600) }}"}
      delegate_to: "{{ kontiki_plan.other }}"
      environment: "{{ hostvars[kontiki_plan.other].etcdctl }}"

    - name: Wait until the member is ready
      ansible.builtin.import_role: {name: kontiki, tasks_from: serving}
