# Takes a host out of the cluster, and moves its data aside: ansible-playbook -i hosts delete.yml --limit m4
# Its machine may be lost already: then only the member is removed.
- name: Delete members one at a time
  hosts: kontiki
  become: true
  gather_facts: false
  any_errors_fatal: true
  serial: 1
  vars:
    kontiki_playbook: delete
  tasks:
    # Anew for each host, and for all that are still to come.
    - name: Run the preflight checks
      ansible.builtin.import_role: {name: kontiki, tasks_from: plan}

    - name: Remove the member
      kontiki_member: {state: removed, id: "{{ kontiki_plan.ids[inventory_hostname] }}"}
      delegate_to: "{{ kontiki_plan.other }}"
      environment: "{{ hostvars[kontiki_plan.other].etcdctl }}"
      when: kontiki_plan.ids[inventory_hostname] | length > 0

    - name: Report a host that could not be inspected
      ansible.builtin.debug:
        msg: >-
          {{ inventory_hostname }} is no longer a member, but its service and its data are unchanged
          ({{ kontiki_plan.unknown[inventory_hostname] }}). If it comes back, run this playbook again.
      when: inventory_hostname in kontiki_plan.unknown

    - name: Clean up the host
      when: inventory_hostname in kontiki_plan.hosts
      block:
        - name: Stop the service
          ansible.builtin.systemd: {name: kontiki, enabled: false, state: stopped}
          when: kontiki_here.has_package or kontiki_here.contents != 'none'

        - name: Move the data directory aside
          kontiki_data: {state: aside, data: "{{ kontiki_here.data }}", wal: "{{ kontiki_here.wal }}"}
          register: aside

        - name: Report where the data is
          ansible.builtin.debug: {var: aside.moved_to}
