# Does all that may fail before a member starts. A member that has data keeps its version: upgrade.yml changes that.
- name: Check the settings
  ansible.builtin.assert:
    that: >-
      lookup('template', 'etcd.j2', template_vars={'state': 'existing', 'cluster': all_members}) | length > 0
    quiet: true

- name: Install the package
  ansible.builtin.import_tasks: package.yml
  when: not kontiki_here.has_package or kontiki_here.contents != 'member'

- name: Create the directories
  kontiki_data: {state: prepared, data: "{{ kontiki_here.data }}", wal: "{{ kontiki_here.wal }}"}
  when: kontiki_playbook | default('') != 'restore'

- name: Prepare continuous backup
  ansible.builtin.import_tasks: archive.yml

- name: Issue the member's certificates
  ansible.builtin.import_tasks: certificate.yml
