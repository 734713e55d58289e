# Inspects all hosts of the inventory, also those outside --limit. Then sets `kontiki_plan` for the playbook `kontiki_playbook`, or
# ends the play. It changes nothing.
- name: Inspect all hosts
  kontiki_facts:
    data: "{{ hostvars[item].data }}"
    tls: "{{ hostvars[item].tls }}"
    settings: >-
      {{ hostvars[item].settings | dict2items
         | selectattr('key', 'in', ['DAEMON_ARGS', 'ETCD_CONFIG_FILE', 'ETCD_DATA_DIR', 'ETCD_WAL_DIR']) | items2dict }}
    request: "{{ kontiki_playbook not in ['certificates', 'restore'] }}"
  environment: "{{ hostvars[item].etcdctl }}"
  delegate_to: "{{ item }}"
  loop: "{{ groups.kontiki }}"
  register: kontiki_inspected
  ignore_errors: true
  ignore_unreachable: true
  run_once: true

- name: Make a plan
  ansible.builtin.set_fact:
    kontiki_plan: "{{ kontiki_inspected.results | kontiki_plan(kontiki_playbook, targets, peer_urls, ca) }}"
  vars:
    targets: "{{ kontiki_targets | default(ansible_play_hosts_all) }}"
    addresses: "{{ groups.kontiki | map('extract', hostvars, 'address') | map('kontiki_host') }}"
    peer_urls: "{{ dict(groups.kontiki | zip(addresses | map('regex_replace', '(.+)', 'https://\\1:2380'))) }}"
    ca: "{{ lookup('file', kontiki_vault + '/ca.crt') if (kontiki_vault + '/ca.crt') is file else '' }}"
  run_once: true

- name: Fail if the operation is unsafe
  ansible.builtin.fail:
    msg: "{{ kontiki_plan.refusal }}"
  when: kontiki_plan.refusal | length > 0
  run_once: true
