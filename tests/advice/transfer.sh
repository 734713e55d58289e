#!/usr/bin/env bash
# ctl export and ctl import.
# shellcheck source=tests/advice/library
source "$ADVICE/library"

contents() { ctl "$1" get --prefix '' -w json | jq -c '[.kvs[] | select(.lease == null) | [.key, .value]]'; }

test_every_byte_reaches_etcd_within_its_limits() {
    local lease number
    start_cluster 1
    for number in $(seq 40); do ctl 1 put "many/$number" "value $number" >/dev/null; done
    head -c 30000 /dev/urandom | ctl 1 put $'\xff\xfe\n"'
    ctl 1 put empty ''
    lease="$(ctl 1 lease grant 600 | cut -d ' ' -f 2)"
    ctl 1 put --lease "$lease" lock mine
    (umask 0 && ctl 1 export '' all.json)
    [ "$(stat -c %a all.json)" = 600 ]
    diff <(jq -S .kvs all.json) <(ctl 1 get --prefix '' -w json | jq -S .kvs)
    ctl 1 export many/ - --rev 4 | jq -e '.count == 2 and .header.revision == 4'
    ctl 1 compact 5
    refused ctl 1 export '' all.json --rev 4
    refused ctl 1 export '' /dev/null

    members=2 server="$ETCD/etcd" start 2 --max-txn-ops 7
    eventually ctl 2 get key
    refused ctl 2 import all.json --prefix many/ --yes
    refused ctl 2 import all.json --yes
    advised said 'or these bytes are meant, add --base64'
    ctl 2 import all.json --base64 --dry-run >said
    has_text said '43 new, 0 changed, 0 the same'
    refused ctl 2 import all.json --base64
    advised said 'no terminal to ask at: add --yes'
    [ "$(revision 2)" = 1 ]
    ctl 2 import - --base64 --yes <all.json
    [ "$(contents 2)" = "$(contents 1)" ]
    ctl 2 import all.json --with-leased --yes >said
    has_text said '1 new, 0 changed, 43 the same'

    # A changed key keeps its lease.
    ctl 1 put --ignore-lease lock other
    ctl 1 import all.json --yes
    ctl 1 get lock -w json | jq -e '.kvs[0] | .lease != null and (.value | @base64d) == "mine"'
}

test_import_names_the_keys_that_it_leaves_alone() {
    start_cluster 1 --max-request-bytes 20000
    jq -n '{ kvs: [["a", "file"], ["b", "file"], ["large", "x" * 30000], ["z", "file"]] | map({ key: .[0] | @base64, value: .[1] | @base64 }) }' >keys.json
    mkfifo answer
    script -qec 'kontiki ctl import keys.json' /dev/null <answer >said &
    importer=$!
    exec 3>answer
    eventually has_text said 'Really write 4 keys?'
    ctl 1 put b meanwhile
    echo y >&3
    not wait "$importer"
    has_text said 'changed since the plan: "b"'
    has_text said 'above --max-request-bytes: "large"'
    has_text said 'Wrote 2 of 4 keys'
    [ "$(ctl 1 get b --print-value-only)" = meanwhile ]

    # Without the permission for one key, not even a dry run passes.
    for step in 'role add app' 'role grant-permission app read a zz' 'role grant-permission app readwrite a c' 'user add app:app' \
        'user grant-role app app' 'user add root:root' 'auth enable'; do
        # shellcheck disable=SC2086
        ctl 1 $step
    done
    refused ctl 1 --user app:app import keys.json --dry-run
    has_text said 'permission denied*Nothing was changed'
}
