# Creates the CA `kontiki_ca` in the vault, unless it is there. Its key never leaves the vault.
- name: Create the CA
  ansible.builtin.shell: |
    set -eu
    umask 077
    mkdir -p {{ kontiki_vault | quote }}
    cd {{ kontiki_vault | quote }}
    ca={{ kontiki_ca }}
    if [ ! -e $ca.crt ]; then
      [ -e $ca.key ] || { openssl genrsa -out $ca.key.new 2048 && sync $ca.key.new && mv $ca.key.new $ca.key; }
      openssl req -x509 -days 3650 -subj "/CN=kontiki {{ 'peer CA' if kontiki_ca == 'peer-ca' else 'CA' }}" -key $ca.key -out $ca.crt.new
      sync $ca.crt.new
      mv $ca.crt.new $ca.crt
      sync .
    fi
  when: (kontiki_vault + '/' + kontiki_ca + '.crt') is not file
  delegate_to: localhost
  become: false
  # One host at a time, so that only the first one creates it.
  throttle: 1
