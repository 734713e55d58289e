- name: Wait until the member serves
  kontiki_member: {state: serving, timeout: "{{ serving_timeout | default(600) }}"}
  environment: "{{ etcdctl }}"
