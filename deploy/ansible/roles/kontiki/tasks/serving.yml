- name: Wait until the member is ready
  kontiki_member: {state: serving, timeout: "{{ serving_timeout | default(600) }}"}
  environment: "{{ etcdctl }}"
