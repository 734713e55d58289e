# Renews all certificates, without a restart: ansible-playbook -i hosts certificates.yml
# It needs no live member, so it also replaces certificates that have expired.
- name: Renew the certificates
  hosts: kontiki
  become: true
  gather_facts: false
  vars:
    kontiki_playbook: certificates
  tasks:
    - name: Check
      ansible.builtin.import_role: {name: kontiki, tasks_from: plan}

    - name: Issue a new one
      ansible.builtin.import_role: {name: kontiki, tasks_from: certificate}
      vars: {renew: true}

    - name: See that it serves
      ansible.builtin.import_role: {name: kontiki, tasks_from: serving}
