- name: Write the settings
  ansible.builtin.template: {src: etcd.j2, dest: /etc/default/etcd, mode: "0644", backup: true}
