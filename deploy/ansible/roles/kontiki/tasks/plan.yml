# Inspects all hosts of the inventory, also those outside --limit. Then sets `kontiki_plan` for the playbook `kontiki_playbook`, or
# ends the play. It changes nothing.
- name: Inspect all hosts
  kontiki_facts:
    data: "{{ hostvars[item].data }}"
    tls: "{{ hostvars[item].tls }}"
    settings: >-
      {{ hostvars[item].settings | dict2items
         | selectattr('key', 'match', '(DAEMON_ARGS|ETCD_(CONFIG_FILE|DATA_DIR|WAL_DIR|PEER_.*_FILE))$') | items2dict }}
    request: "{{ kontiki_playbook not in ['certificates', 'restore'] }}"
    encrypt: "{{ kontiki_backup_key | length > 0 }}"
  environment: "{{ hostvars[item].etcdctl }}"
  delegate_to: "{{ item }}"
  loop: "{{ groups.kontiki }}"
  register: kontiki_inspected
  ignore_errors: true
  ignore_unreachable: true
  run_once: true

- name: Make a plan
  ansible.builtin.set_fact:
    kontiki_plan: "{{ kontiki_inspected.results | kontiki_plan(kontiki_playbook, targets, peer_urls, local) }}"
  vars:
    targets: "{{ kontiki_targets | default(ansible_play_hosts_all) }}"
    addresses: "{{ groups.kontiki | map('extract', hostvars, 'address') | map('kontiki_host') }}"
    peer_urls: "{{ dict(groups.kontiki | zip(addresses | map('regex_replace', '(.+)', 'https://\\1:2380'))) }}"
    # The other playbooks must work without the password of ansible-vault.
    uses_key: "{{ kontiki_playbook in ['backup', 'restore'] + (['add', 'create', 'restart'] if kontiki_backup_url else []) }}"
    local:
      ca: "{{ lookup('file', kontiki_vault + '/ca.crt') if (kontiki_vault + '/ca.crt') is file else '' }}"
      peer_ca: "{{ lookup('file', kontiki_vault + '/peer-ca.crt') if (kontiki_vault + '/peer-ca.crt') is file else '' }}"
      backup_key: "{{ lookup('file', kontiki_backup_key) if uses_key and kontiki_backup_key is file else '' }}"
      has_backup_key: "{{ kontiki_backup_key | length > 0 }}"
      backup_url: "{{ kontiki_backup_url }}"
  run_once: true

- name: Fail if the operation is unsafe
  ansible.builtin.fail:
    msg: "{{ kontiki_plan.refusal }}"
  when: kontiki_plan.refusal | length > 0
  run_once: true

- name: Warn of an open peer port
  ansible.builtin.debug:
    msg: "{{ kontiki_plan.notice }}"
  when: kontiki_plan.notice | length > 0
  run_once: true
