#!/usr/bin/env bash
# Functions that deb-test and rpm/test both run on their machines.

# start_other_etcd UNIT PROGRAM: sets up an etcd by hand, under a user of its own. The program only stands in for etcd.
start_other_etcd() {
    install -D /bin/sleep "$2"
    install -d -o nobody -m 750 /var/lib/etcd /etc/etcd
    mkdir -p "$(dirname "$1")"
    if [ "$1" = /etc/init.d/etcd ]; then
        printf '%s\n' '#!/bin/sh' '### BEGIN INIT INFO' '# Provides: etcd' '# Default-Start: 2 3 4 5' '### END INIT INFO' \
            "# pidfile: /run/etcd.pid" "start-stop-daemon --\$1 --background --make-pidfile --pidfile /run/etcd.pid --exec $2 1000" |
            install /dev/stdin "$1"
    else
        printf '%s\n' '[Service]' User=nobody EnvironmentFile=-/etc/etcd/etcd.conf "ExecStart=$2 1000" \
            '[Install]' WantedBy=multi-user.target >"$1"
    fi
    systemctl daemon-reload
    [ "$1" = /etc/init.d/etcd ] || systemctl enable etcd
    systemctl start etcd
    other_files=("$@")
}

remove_other_etcd() {
    systemctl stop etcd
    rm -rf "${other_files[@]}" /etc/systemd/system/*.wants/etcd.service /var/lib/etcd /etc/etcd
    systemctl daemon-reload
}

describe_other_etcd() {
    systemctl show --property Id,ActiveState,InvocationID,FragmentPath,DropInPaths,RefuseManualStop etcd
    find /etc/systemd/system -path '*.wants/etcd.service'
    stat --format '%n %U %a %F' "${other_files[@]}" /var/lib/etcd /etc/etcd
    cksum "${other_files[@]}" /etc/etcd/etcd.conf 2>&1 || true
}

# spares_other_etcd COMMAND...
spares_other_etcd() {
    local before
    before="$(describe_other_etcd)"
    "$@"
    diff <(echo "$before") <(describe_other_etcd)
}

# serves_from_folder UNIT SETTINGS: runs a member from a configuration file and certificates in /etc/kontiki, as the guide says.
serves_from_folder() {
    local folder=/etc/kontiki/m1
    mkdir -p $folder
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=m1 -addext subjectAltName=IP:127.0.0.1 \
        -keyout $folder/m1.key -out $folder/m1.pem
    printf '%s\n' 'name: m1' 'data-dir: /var/lib/etcd/m1' {listen,advertise}'-client-urls: https://127.0.0.1:2379' \
        "client-transport-security: {cert-file: $folder/m1.pem, key-file: $folder/m1.key, trusted-ca-file: $folder/m1.pem}" \
        >$folder/etcd.yaml
    chmod -R go= $folder
    chown -R etcd: $folder
    echo ETCD_CONFIG_FILE=$folder/etcd.yaml >>"$2"
    systemctl enable --now "$1"
    etcdctl --cacert $folder/m1.pem --cert $folder/m1.pem --key $folder/m1.key member list | grep ', m1, '
    [ "$(ls /var/lib/etcd)" = m1 ]
}
