# Installs the server, its certificates and its settings, and starts it. `state` is new, or existing to join a cluster, and
# `cluster` has its members.
- name: Make a plan, unless the playbook has one
  ansible.builtin.import_tasks: plan.yml
  vars: {kontiki_playbook: certificates}
  when: kontiki_plan is not defined

- name: Prepare the host
  ansible.builtin.import_tasks: prepare.yml

- name: Start the member
  ansible.builtin.import_tasks: start.yml
