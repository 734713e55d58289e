# Installs the files that the peer port needs at `kontiki_stage`, if the host lacks them. The stage `shared` needs none.
- name: Trust the peer CA
  ansible.builtin.import_tasks: peer_trust.yml
  when: inventory_hostname in kontiki_plan.need_peer_files

- name: Issue the certificate for the peer port
  ansible.builtin.import_tasks: issue.yml
  vars: {kontiki_ca: peer-ca, kontiki_certificate: peer}
  when:
    - kontiki_stage in ['presenting', 'separate']
    - renew | default(false) | bool or inventory_hostname in kontiki_plan.need_peer_files
