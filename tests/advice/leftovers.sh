#!/usr/bin/env bash
# Settings and inputs that would open a door in silence: what etcd has ignored, piped passwords, and PEM files.
# shellcheck source=tests/advice/library
source "$ADVICE/library"

# start_from_file: starts member 1 on etcd.yml.
start_from_file() {
    : >m1.log
    ${server:-kontiki} --config-file etcd.yml >>m1.log 2>&1 &
    pids[1]=$!
}

enable_auth() { ctl 1 user add root:secret && ctl 1 auth enable; }
logs_in() { curl -sf http://127.0.0.1:2379/v3/auth/authenticate -d "$(jq -n '{ name: $ARGS.positional[0], password: $ARGS.positional[1] }' --args "$@")" >/dev/null; }

# takeover_check_says TEXT: the check of etcd.yml must pass, and its output is left in `said`.
takeover_check_says() {
    kontiki --config-file etcd.yml --check-takeover >said || fail "the check has failed: $(cat said)"
    has_text said "$1"
}

test_takeover_refuses_only_what_would_open_access() {
    local leftover
    member_flags 1 | sed 's/^--//; s/=/: /' >usual.yml
    printf '%s\n' 'enable-v2: true' 'proxy: "off"' 'experimental-compaction-batch-limit: 500' | cat usual.yml - >etcd.yml
    server="$ETCD/etcd" start_from_file
    write 1
    # What etcd ignores depends on the cluster's version, which reaches its backend a moment after it starts to serve.
    eventually takeover_check_says 'etcd has ignored enable-v2, and Kontiki obeys it'
    not has_text said proxy
    enable_auth
    stop 1
    echo 'take-over-etcd: true' >>etcd.yml
    start_from_file
    exits 1
    advised m1.log 'etcd has ignored * but Kontiki would obey it, and then * remove it for the takeover'
    [ ! -e data1/member/kontiki ]
    for leftover in client-cert-auth {experimental-,}peer-skip-client-san-verification; do
        echo "$leftover: true" | cat usual.yml - >other.yml
        refused kontiki --config-file other.yml --check-takeover
        has_text said "problem: etcd has ignored $leftover"
    done
    for leftover in 'listen-client-http-urls: http://127.0.0.1:2399' {force-new-cluster,unsafe-no-fsync}': true'; do
        printf '%s\n' client-transport-security: "  $leftover" | cat usual.yml - >other.yml
        refused kontiki --config-file other.yml --check-takeover
        has_text said "problem: etcd has ignored client-transport-security.${leftover%%:*}"
    done
    mapfile -t flags < <(member_flags 1)
    certificate ca
    printf '\xef\xbb\xbf' | cat ca.crt - ca.crt >marked.crt
    refused kontiki "${flags[@]}" --check-takeover --trusted-ca-file marked.crt
    advised said 'remove that CA, or the mark if the CA is meant'
    kontiki "${flags[@]}" --check-takeover --trusted-ca-file ca.crt
    ETCD_ENABLE_V2=true refused kontiki "${flags[@]}" --check-takeover
    has_text said 'problem: etcd has ignored ETCD_ENABLE_V2'
    # etcd would not have started with the flag, so it is meant.
    kontiki "${flags[@]}" --check-takeover --enable-v2

    sed -i /enable-v2/d etcd.yml
    start_from_file
    ETCDCTL_USER=root:secret serves_all 1
    has_text m1.log '"warn"*obeys experimental-compaction-batch-limit, although etcd ignores it since 3.7'
    # A member that has been taken over keeps starting.
    stop 1
    echo 'enable-v2: true' >>etcd.yml
    start_from_file
    eventually curl -sf http://127.0.0.1:2379/v2/keys
}

test_takeover_keeps_the_v2_api_of_etcd_3_5() {
    export ETCD_ENABLE_V2=true
    server="$ETCD/etcd-3.5.1" start_cluster 1
    enable_auth
    stop 1
    start 1 --take-over-etcd
    eventually curl -sf http://127.0.0.1:2379/v2/keys
}

test_variables_of_other_programs_do_not_stop_a_start() {
    ETCD_BACKUP_RETENTION=5 ETCD_BACKUP_SNAPSHOT_INTERVAL=0 ETCD_PROXY=http://127.0.0.1:3128 start_cluster 1
    has_text m1.log 'no effect without --backup-url'
    has_text m1.log 'ignoring an invalid variable*ETCD_PROXY'
    stop 1
    # With a backup, the default retention would remove what the operator meant to keep.
    ETCD_BACKUP_RETENTION=5 start 1 --backup-url archive
    exits 1
    has_text m1.log 'invalid value*ETCD_BACKUP_RETENTION'
}

# admits NAME: whether member 1 serves a client with that certificate.
admits() { curl -sf -m 5 --cacert server.crt --cert "$1.crt" --key "$1.key" https://127.0.0.1:2379/version >/dev/null; }

# start_with_cas TOP SECTION: the two values of trusted-ca-file.
start_with_cas() {
    member_flags 1 | sed 's/^--//; s/=/: /; /client-urls/s/http/https/' >etcd.yml
    printf '%s\n' "trusted-ca-file: $1" client-transport-security: '  cert-file: server.crt' '  key-file: server.key' \
        "  trusted-ca-file: $2" >>etcd.yml
    start_from_file
}

test_section_wins_unless_it_is_blank() {
    for name in server old new; do certificate "$name"; done
    start_with_cas old.crt new.crt
    eventually admits new
    not admits old
    has_text m1.log '"warn"*ignoring misplaced keys*trusted-ca-file'
    stop 1
    start_with_cas old.crt '""'
    eventually admits old
    not admits new
    has_text m1.log '"warn"*obeys trusted-ca-file, although etcd ignores it at that place'
}

test_ca_after_a_byte_order_mark_counts_and_a_cut_one_is_reported() {
    for name in server first second cut; do certificate "$name"; done
    { printf '\xef\xbb\xbf' && cat first.crt && head -n 4 cut.crt && printf '\xef\xbb\xbf' && cat second.crt; } >cas.crt
    start_with_cas '' cas.crt
    eventually admits first
    admits second
    has_text m1.log '"warn"*PEM block is cut off*cas.crt*"skipped":1'
}

test_piped_password_is_whole_or_refused() {
    start_cluster 1 --bcrypt-cost 4 --backup-url archive
    for input in '' '\n' ' \r\nsecond line\n' '\xff\n'; do
        printf %b "$input" | refused ctl 1 user add empty --interactive=false
    done
    refused ctl 1 user add empty:
    printf '\xef\xbb\xbfsix words, and one  more\r\n' | ctl 1 user add phrase --interactive=false
    refused ctl 1 user passwd phrase --interactive=false </dev/null
    [ "$(ctl 1 user list)" = phrase ]
    enable_auth
    logs_in phrase 'six words, and one  more'
    not logs_in phrase six
    # A remembered login ends with its password.
    echo 'two words' | ctl 1 --user root:secret user passwd phrase --interactive=false
    not logs_in phrase 'six words, and one  more'
    logs_in phrase 'two words'

    printf '\0\0\0\0\0' | curl -s --http2-prior-knowledge -H 'content-type: application/grpc' --data-binary @- -D said -o /dev/null \
        http://127.0.0.1:2379/kontikipb.Archive/Timeline
    has_text said 'grpc-message: *user*name*is*empty'
}
