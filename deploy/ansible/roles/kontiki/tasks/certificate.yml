# Issues the member's certificate, which is for clients and peers, if it has none or `renew` is set. The server reads it again
# by itself.
- name: Issue and install a certificate
  when: renew | default(false) | bool or not kontiki_here.has_certificate
  block:
    - name: Generate a private key and a CSR
      ansible.builtin.shell: |
        set -eu
        install -d -o etcd -m 700 {{ tls | quote }}
        cd {{ tls | quote }}
        openssl req -newkey rsa:2048 -nodes -subj /CN=root -keyout new.key \
          -addext {{ ('subjectAltName=DNS:localhost,IP:127.0.0.1,' + address | kontiki_alternative_name) | quote }}
      register: kontiki_request

    # One host at a time, so that only the first one makes the CA.
    - name: Sign the CSR
      ansible.builtin.shell:
        cmd: |
          set -eu
          umask 077
          mkdir -p {{ kontiki_vault | quote }}
          cd {{ kontiki_vault | quote }}
          if [ ! -e ca.crt ]; then
            [ -e ca.key ] || { openssl genrsa -out ca.key.new 2048 && mv ca.key.new ca.key; }
            openssl req -x509 -days 3650 -subj "/CN=kontiki CA" -key ca.key -out ca.crt.new
            mv ca.crt.new ca.crt
          fi
          openssl x509 -req -days 365 -copy_extensions copy -CA ca.crt -CAkey ca.key -out {{ issued | quote }}
          cat {{ issued | quote }}
        stdin: "{{ kontiki_request.stdout }}"
      vars:
        issued: ./{{ inventory_hostname }}.member.crt
      register: kontiki_signed
      delegate_to: localhost
      become: false
      throttle: 1

    # A ca.crt that is there stays: it may hold further CAs, of clients.
    - name: Verify the certificate and install it with its key
      ansible.builtin.shell:
        cmd: |
          set -eu
          umask 077
          cd {{ tls | quote }}
          cat >new.crt
          if [ ! -s ca.crt ]; then
            printf '%s\n' {{ lookup('file', kontiki_vault + '/ca.crt') | quote }} >ca.crt.new
            chown etcd ca.crt.new
            mv ca.crt.new ca.crt
          fi
          # This host's clock may be some seconds behind the signer's.
          openssl verify -attime "$(($(date +%s) + 300))" -CAfile ca.crt new.crt
          [ "$(openssl x509 -in new.crt -noout -pubkey)" = "$(openssl pkey -in new.key -pubout)" ]
          chown etcd new.key new.crt
          sync new.key new.crt ca.crt
          mv new.key member.key
          mv new.crt member.crt
        stdin: "{{ kontiki_signed.stdout }}"
