# Renews all certificates, without a restart: ansible-playbook -i hosts certificates.yml
# It needs no live member, so it also replaces certificates that have expired.
- name: Renew the certificates
  hosts: kontiki
  become: true
  gather_facts: false
  vars:
    kontiki_playbook: certificates
  tasks:
    - name: Run the preflight checks
      ansible.builtin.import_role: {name: kontiki, tasks_from: plan}

    - name: Issue new certificates
      ansible.builtin.import_role: {name: kontiki, tasks_from: certificate}
      vars: {renew: true}

    - name: Check that the member is ready
      ansible.builtin.import_role: {name: kontiki, tasks_from: serving}
