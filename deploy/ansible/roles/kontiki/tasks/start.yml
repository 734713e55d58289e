- name: Write the settings
  ansible.builtin.import_tasks: settings.yml

- name: Start the member
  ansible.builtin.systemd: {name: kontiki, enabled: true, state: started, no_block: true}
