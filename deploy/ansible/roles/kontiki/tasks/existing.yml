# With the state `existing`, members that have lost their disks bootstrap no second cluster.
- name: Record that the cluster exists
  ansible.builtin.replace:
    path: /etc/default/etcd
    regexp: ^ETCD_INITIAL_CLUSTER_STATE=.*$
    replace: ETCD_INITIAL_CLUSTER_STATE=existing
