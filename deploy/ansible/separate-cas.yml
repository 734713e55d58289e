# Moves a cluster with one CA to a separate CA for peers: ansible-playbook -i hosts separate-cas.yml
# The old CA stays that of the clients. All members reach a stage before any goes on; see `Stage` in kontiki_plan.py.
# With --check, it only says whether the cluster can be moved.
- name: Check the cluster, and hand out the peer CA
  hosts: kontiki
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    kontiki_playbook: separate_cas
    kontiki_next_stage: trusting
  tasks:
    - name: Run the preflight checks
      ansible.builtin.import_role: {name: kontiki, tasks_from: plan}

    # At the stage `trusting`, this repairs a key and a certificate of which an interrupted run replaced only one.
    - name: Install the peer CA beside the old one
      ansible.builtin.import_role: {name: kontiki, tasks_from: peer_trust}
      when: kontiki_here.stage in ['shared', 'trusting'] and not ansible_check_mode

    - name: Start a member that an interrupted run has stopped
      ansible.builtin.systemd: {name: kontiki, state: started, no_block: true}
      when: not kontiki_here.status

    - name: Wait until the member is ready
      ansible.builtin.import_role: {name: kontiki, tasks_from: serving}
      when: kontiki_here.members is none

- name: Trust both CAs, one member at a time
  hosts: kontiki
  become: true
  gather_facts: false
  any_errors_fatal: true
  serial: 1
  vars:
    kontiki_playbook: separate_cas_step
    kontiki_targets: ["{{ inventory_hostname }}"]
    kontiki_next_stage: trusting
  tasks:
    - name: Move the member
      when: kontiki_here.stage == 'shared'
      block:
        - name: Check that all members are healthy
          ansible.builtin.import_role: {name: kontiki, tasks_from: plan}

        - name: Restart the member
          ansible.builtin.import_role: {name: kontiki, tasks_from: peer_restart}

- name: Present certificates of the peer CA
  hosts: kontiki
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    kontiki_playbook: separate_cas_step
  tasks:
    - name: Check that all members are healthy
      ansible.builtin.import_role: {name: kontiki, tasks_from: plan}

    - name: Issue the certificate for the peer port
      ansible.builtin.import_role: {name: kontiki, tasks_from: issue}
      vars: {kontiki_ca: peer-ca, kontiki_certificate: peer}
      when: kontiki_here.stage == 'trusting' and kontiki_plan.slowest == 'trusting' and not ansible_check_mode

# A reload would do for new connections. The restart also closes those that were admitted with a client's certificate.
- name: Trust only the peer CA, one member at a time
  hosts: kontiki
  become: true
  gather_facts: false
  any_errors_fatal: true
  serial: 1
  vars:
    kontiki_playbook: separate_cas_step
    kontiki_targets: ["{{ inventory_hostname }}"]
    kontiki_next_stage: separate
  tasks:
    - name: Move the member
      when: kontiki_here.stage != 'separate'
      block:
        - name: Check that all members are healthy
          ansible.builtin.import_role: {name: kontiki, tasks_from: plan}

        - name: Check that all members have a certificate of the peer CA
          ansible.builtin.assert:
            that: kontiki_plan.slowest == 'presenting'
            fail_msg: a member still presents a certificate of the client CA; run this playbook again, from its start
            quiet: true
          when: not ansible_check_mode

        - name: Restart the member
          ansible.builtin.import_role: {name: kontiki, tasks_from: peer_restart}

- name: Clean up
  hosts: kontiki
  become: true
  gather_facts: false
  tasks:
    - name: Delete the file with both CAs, unless the settings name it
      ansible.builtin.shell:
        cmd: grep -qF /both-cas.crt /etc/default/etcd || rm {{ (tls + '/both-cas.crt') | quote }}
        removes: "{{ tls }}/both-cas.crt"
