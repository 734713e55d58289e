# Issues the certificate `kontiki_certificate`, with a new key, from the CA `kontiki_ca`. The server reads it again by itself.
# On the client port, the common name makes the playbooks the user root. A peer certificate has the same name, so that it still
# matches a --peer-cert-allowed-cn after the move to two CAs.
- name: Generate a private key and a CSR
  ansible.builtin.shell: |
    set -eu
    install -d -o etcd -m 700 {{ tls | quote }}
    cd {{ tls | quote }}
    openssl req -newkey rsa:2048 -nodes -subj /CN=root -keyout new.key \
      -addext {{ ('subjectAltName=DNS:localhost,IP:127.0.0.1,' + address | kontiki_alternative_name) | quote }}
  register: kontiki_request

- name: Sign the CSR
  ansible.builtin.shell:
    cmd: |
      set -eu
      umask 077
      cd {{ kontiki_vault | quote }}
      openssl x509 -req -days 365 -copy_extensions copy -CA {{ kontiki_ca }}.crt -CAkey {{ kontiki_ca }}.key -out {{ issued | quote }}
      cat {{ issued | quote }}
    stdin: "{{ kontiki_request.stdout }}"
  vars:
    issued: ./{{ inventory_hostname }}.{{ kontiki_certificate }}.crt
  register: kontiki_signed
  delegate_to: localhost
  become: false

# A CA file that is there stays: it may hold further CAs.
- name: Verify the certificate and install it with its key
  ansible.builtin.shell:
    cmd: |
      set -eu
      umask 077
      cd {{ tls | quote }}
      ca={{ kontiki_ca }}.crt
      cat >new.crt
      if [ ! -s $ca ]; then
        printf '%s\n' {{ lookup('file', kontiki_vault + '/' + kontiki_ca + '.crt') | quote }} >$ca.new
        chown etcd $ca.new
        mv $ca.new $ca
      fi
      # This host's clock may be some seconds behind the signer's.
      openssl verify -attime "$(($(date +%s) + 300))" -CAfile $ca new.crt
      [ "$(openssl x509 -in new.crt -noout -pubkey)" = "$(openssl pkey -in new.key -pubout)" ]
      chown etcd new.key new.crt
      sync new.key new.crt $ca
      mv new.key {{ kontiki_certificate }}.key
      mv new.crt {{ kontiki_certificate }}.crt
      sync .
    stdin: "{{ kontiki_signed.stdout }}"
