kontiki_peer_url: https://{{ address | kontiki_host }}:2380
kontiki_client_url: https://{{ address | kontiki_host }}:2379
# What plan.yml found on this host.
kontiki_here: "{{ kontiki_plan.hosts[inventory_hostname] }}"
kontiki_vault: "{{ [playbook_dir, vault | expanduser] | path_join }}"
kontiki_backup_url: "{{ settings.ETCD_BACKUP_URL | default(backup_url) | default('', true) }}"
# The local file of `backup_key`, or nothing.
kontiki_backup_key: "{{ [playbook_dir, backup_key | expanduser] | path_join if backup_key | default('', true) else '' }}"
# Which CAs this host is to use on its peer port, and the settings for that. See `Stage` in kontiki_plan.py.
kontiki_stage: "{{ kontiki_next_stage | default(kontiki_plan.stages[inventory_hostname]) }}"
kontiki_peer_settings:
  ETCD_PEER_TRUSTED_CA_FILE: "{{ tls }}/{{ {'shared': 'ca', 'separate': 'peer-ca'}.get(kontiki_stage, 'both-cas') }}.crt"
  ETCD_PEER_CERT_FILE: "{{ tls }}/{{ 'member' if kontiki_stage == 'shared' else 'peer' }}.crt"
  ETCD_PEER_KEY_FILE: "{{ tls }}/{{ 'member' if kontiki_stage == 'shared' else 'peer' }}.key"
