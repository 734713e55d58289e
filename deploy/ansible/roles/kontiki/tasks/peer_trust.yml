# Installs the CA files for `kontiki_stage`. At the stage `trusting`, the peer certificate is a link to the client port's: it is
# renewed with that, and can later be replaced without a restart.
- name: Create the peer CA
  ansible.builtin.import_tasks: ca.yml
  vars: {kontiki_ca: peer-ca}

- name: Install the peer CA's certificate
  ansible.builtin.shell:
    cmd: |
      set -eu
      umask 077
      cd {{ tls | quote }}
      replace() { cat >"$1.new" && chown etcd "$1.new" && sync "$1.new" && mv "$1.new" "$1"; }
      replace peer-ca.crt
      {% if kontiki_stage != 'separate' %}
      clients="$(cat ca.crt)"
      printf '%s\n' "$clients" "$(cat peer-ca.crt)" | replace both-cas.crt
      {% endif %}
      {% if kontiki_stage == 'trusting' %}
      for kind in key crt; do
        ln -sf member.$kind peer.$kind.new
        mv peer.$kind.new peer.$kind
      done
      {% endif %}
      sync .
    stdin: "{{ lookup('file', kontiki_vault + '/peer-ca.crt') }}"
