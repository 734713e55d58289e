# Issues the member's certificates that are missing, or all of them if `renew` is set.
- name: Issue the certificate for the client port
  when: renew | default(false) | bool or not kontiki_here.has_certificate
  vars: {kontiki_ca: ca, kontiki_certificate: member}
  block:
    - name: Create the client CA
      ansible.builtin.import_tasks: ca.yml

    - name: Issue the certificate
      ansible.builtin.import_tasks: issue.yml

- name: Install the files for the peer port
  ansible.builtin.import_tasks: peer_files.yml
