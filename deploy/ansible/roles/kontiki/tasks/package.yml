# Installs the package, unless it is there. A member that runs starts anew.
- name: Copy and check the package
  ansible.builtin.import_tasks: package_check.yml

- name: Install the package
  ansible.builtin.import_tasks: package_install.yml
