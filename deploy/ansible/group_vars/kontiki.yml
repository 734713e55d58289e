# The package that deploy/deb makes, on the machine that runs Ansible.
package: kontiki.deb
# Where the CAs and the backups are kept, on the same machine. Nobody else should read it.
vault: "{{ playbook_dir }}/vault"
# Further settings: etcd's variables with their values. For example ETCD_WAL_DIR: /mnt/fast/wal, with a disk at /mnt/fast.
settings: {}
# Turns on continuous backup: s3://BUCKET/PREFIX, gs://…, az://…, or a directory that all hosts share.
backup_url: ""
# A file with the store's credentials as NAME=VALUE lines, on the machine that runs Ansible. ansible-vault may have encrypted it.
backup_credentials: ""
# A file from `etcdutl archive new-key`, on the same machine, that encrypts all backups. ansible-vault may have encrypted it.
backup_key: ""
# How many seconds a play waits for a member to serve, or for a learner to catch up.
serving_timeout: 600

address: "{{ ansible_host }}"
data: /var/lib/etcd/{{ inventory_hostname }}
tls: /etc/etcd
# All members with their peer URLs, as a cluster begins.
all_members: >-
  {% for host in groups.kontiki %}{{ host }}=https://{{ hostvars[host].address | kontiki_host }}:2380{{ '' if loop.last else ',' }}{% endfor %}
# What etcdctl needs on a member. The certificate is the user root's, so it works with authentication enabled.
etcdctl:
  ETCDCTL_ENDPOINTS: https://{{ address | kontiki_host }}:2379
  ETCDCTL_CACERT: "{{ tls }}/ca.crt"
  ETCDCTL_CERT: "{{ tls }}/member.crt"
  ETCDCTL_KEY: "{{ tls }}/member.key"
