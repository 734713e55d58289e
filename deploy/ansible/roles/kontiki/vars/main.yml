kontiki_peer_url: https://{{ address | kontiki_host }}:2380
kontiki_client_url: https://{{ address | kontiki_host }}:2379
# What plan.yml found on this host.
kontiki_here: "{{ kontiki_plan.hosts[inventory_hostname] }}"
kontiki_vault: "{{ [playbook_dir, vault | expanduser] | path_join }}"
kontiki_backup_url: "{{ settings.ETCD_BACKUP_URL | default(backup_url) | default('', true) }}"
