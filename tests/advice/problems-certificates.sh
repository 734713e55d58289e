#!/usr/bin/env bash
# The problem list for certificates, and what `ctl doctor` says when it can't get the list.
# shellcheck disable=SC2317 # Nested functions are called through `eventually` and the like.
# shellcheck source=tests/advice/conditions
source "$ADVICE/conditions"

# dated NAME ISSUER FROM UNTIL: makes NAME.crt and NAME.key, with times such as "3 days ago". It is a CA if it is its own issuer,
# or is called intermediate.
dated() {
    local issuer=(-cert "$2.crt") extension=basicConstraints=CA:FALSE
    [ "$1" != "$2" ] || issuer=(-selfsign)
    [[ "$1" != "$2" && "$1" != intermediate ]] || extension=basicConstraints=CA:TRUE
    printf '%s\n' '[own]' database=index serial=serial new_certs_dir=. policy=any copy_extensions=copy '[any]' commonName=supplied >ca.conf
    : >index
    [ -e "$1.key" ] || openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256 -out "$1.key"
    openssl req -new -key "$1.key" -subj "/CN=$1" -addext "$extension" \
        -addext "subjectAltName=$(printf 'IP:127.0.0.%s,' 1 2 3)DNS:localhost" -out request.csr
    openssl ca -batch -notext -config ca.conf -name own -rand_serial -md sha256 "${issuer[@]}" -keyfile "$2.key" -in request.csr \
        -startdate "$(date -ud "$3" +%Y%m%d%H%M%SZ)" -enddate "$(date -ud "$4" +%Y%m%d%H%M%SZ)" -out issued.crt 2>/dev/null
    mv issued.crt "$1.crt"
}

valid() { dated "$1" "$2" '400 days ago' '400 days'; }

# A second client URL, which demands certificates.
SECURE=https://127.0.0.1:2479
TLS=(--listen-client-urls "http://127.0.0.1:2379,$SECURE" --cert-file member.crt --key-file member.key --trusted-ca-file trusted.crt)

as_client() { kontiki ctl --endpoints "$SECURE" --cacert ca.crt --cert "$1.crt" --key "$1.key" "${@:2}"; }

# fails_at STEP [FLAG...]: doctor gets no whole list, and names that step. Its output is left in `said`.
fails_at() {
    status=0
    kontiki ctl doctor "${@:2}" >said 2>&1 || status=$?
    [ "$status" = 2 ] && has_text said "FAILED $1 at "
}

test_members_and_authorities_expire() {
    valid ca ca
    dated member ca '364 days ago' '1 day'
    cp ca.crt trusted.crt
    start_cluster 1 "${TLS[@]}"
    named 1 certificate_expires
    [ "$status" = 1 ]
    (($(metric 1 'kontiki_certificate_expiry_timestamp_seconds{flag="--cert-file",number="0"}') <= $(date -d '1 day' +%s)))
    valid member ca
    dated other other '364 days ago' '2 days'
    cat ca.crt other.crt >bundle && mv bundle trusted.crt
    eventually has_text m1.log 'problem began*The trusted CA*CN=other'
    doctor_lists 1 certificate_expires
    advised said 'If no client or member relies on it, remove it from that file'
    valid other other
    cat trusted.crt other.crt >bundle && mv bundle trusted.crt
    gone 1 certificate_expires

    mv member.key mislaid.key
    named 1 tls_files_invalid
    advised said 'Put complete and valid files in place'
    mv mislaid.key member.key
    gone 1 tls_files_invalid
}

test_incomplete_copies_and_hung_reads_keep_the_earlier_content() {
    valid ca ca
    valid other other
    valid member ca
    valid client other
    # A block that was cut off from the start does not prevent reloads.
    { head -n 4 ca.crt && cat ca.crt; } >trusted.crt
    start_cluster 1 "${TLS[@]}"
    cat trusted.crt other.crt >whole.crt
    cp whole.crt bundle && mv bundle trusted.crt
    as_client client get key

    head -n -3 whole.crt >bundle && mv bundle trusted.crt
    as_client client get key
    named 1 tls_files_invalid
    has_text m1.log 'failed to load TLS files*trusted.crt: the PEM block of a certificate is cut off'
    cp whole.crt bundle && mv bundle trusted.crt
    gone 1 tls_files_invalid

    # A rejected file is read again at each handshake, but logged once.
    logged=$(grep -c 'ignoring certificates' m1.log)
    cp member.crt whole.crt
    head -n 4 whole.crt >bundle && mv bundle member.crt
    for _ in 1 2 3; do as_client client get key; done
    [ "$(grep -c 'ignoring certificates' m1.log)" = "$logged" ]
    [ "$(grep -c 'failed to load TLS files.*member.crt' m1.log)" = 1 ]
    cp whole.crt bundle && mv bundle member.crt
    as_client client get key
    gone 1 tls_files_invalid

    # Opening a pipe without a writer hangs.
    mkfifo pipe
    ln pipe bundle && mv bundle member.crt
    advised m1.log 'the read hangs; check the file system'
    eventually has_text m1.log 'problem began*member.crt or member.key: the read hangs'
    as_client client get key
    mv whole.crt member.crt
    : >pipe
    gone 1 tls_files_invalid
}

test_member_starts_with_a_clock_that_invalidates_certificates() {
    local peer_scheme=https
    export ETCD_PEER_CERT_FILE=peer.crt ETCD_PEER_KEY_FILE=peer.key ETCD_PEER_TRUSTED_CA_FILE=peer.crt
    certificate peer
    start_cluster 3
    stop 3
    echo -9000000 >ahead
    start_with_clock 3
    named 1 clock_difference
    has_text doctor.json 'The clock of member m3 is probably wrong'
    rm ahead
    gone 1 clock_difference
    serves_all 1 2 3
}

test_clients_expire() {
    valid ca ca
    valid member ca
    cp ca.crt trusted.crt
    start_cluster 1 "${TLS[@]}"
    dated brief ca '1 hour ago' '1 hour'
    as_client brief watch key >/dev/null &
    # Anybody can make this one.
    dated forged forged '400 days ago' '1 day ago'
    refused as_client forged put key value
    dated app ca '364 days ago' '1 day'
    kontiki ctl --endpoints "$SECURE" --cacert ca.crt --cert app.crt --key app.key watch key >/dev/null &
    local watcher=$!
    named 1 client_certificate_expires
    advised said 'Give the client a new certificate, and have it connect again'
    not grep -E 'brief|forged' doctor.json
    not grep -F CN= <(http 127.0.0.1:2379/metrics)
    kill "$watcher"

    dated app ca '364 days ago' '1 day ago'
    refused as_client app put key value
    named 1 client_certificate_expired
    dated intermediate ca '364 days ago' '1 day ago'
    valid chained intermediate
    cat intermediate.crt >>chained.crt
    refused as_client chained put key value
    doctor_says 1 'CN=chained (by its intermediate CA)'
    valid app ca
    as_client app put key value
    gone 1 client_certificate_expires
    gone 1 client_certificate_expired
}

test_peer_certificate_is_not_trusted() {
    local member peer_scheme=https
    valid ca ca
    valid foreign foreign
    start_member() { start "$1" --peer-cert-file "peer$1.crt" --peer-key-file "peer$1.key" --peer-trusted-ca-file ca.crt "${@:2}"; }
    members='1 2 3'
    for member in $members; do valid "peer$member" ca && start_member "$member"; done
    serves_all 1 2 3
    eventually ctl 1 top --once >/dev/null
    valid peer3 foreign
    named 1 peer_certificate_rejected
    advised said "Give each member a valid --peer-cert-file for its peer address"
    eventually doctor_says 1 'The open connections still work. Member m3 is part of each such link' 'no_quorum|unreachable'
    serves_all 1 2 3

    # The restart against which the advice warns.
    stop 3
    start_member 3 --listen-metrics-urls http://127.0.0.3:2381
    metrics_port=2381 named 3 peer_certificate_rejected
    eventually doctor_says 3 no_quorum Start
    valid peer3 ca
    gone 1 peer_certificate_rejected
    serves_all 1 2 3
}

test_doctor_names_the_step_that_fails() {
    local client=(--cacert ca.crt --cert app.crt --key app.key)
    valid ca ca
    valid member ca
    valid app ca
    cp ca.crt trusted.crt
    echo 'hosts: files' >nsswitch.conf
    mount --bind nsswitch.conf /etc/nsswitch.conf
    fails_at name --endpoints nowhere.test:2379
    advised said "Correct the name in --endpoints, or this machine's name servers"
    fails_at connection --endpoints localhost:2379
    advised said 'If the member is down, start it'
    server="$ETCD/etcd" start_cluster 1
    fails_at request
    advised said 'Give --endpoints a member that runs a current Kontiki'
    restart 1 --take-over-etcd "${TLS[@]}" --bcrypt-cost 4
    write 1

    fails_at connection --endpoints http://127.0.0.1:2479
    advised said "Use the scheme of the member's --listen-client-urls"
    fails_at connection --endpoints https://127.0.0.1:2379
    has_text said "don't agree on TLS"
    fails_at certificate --endpoints "$SECURE"
    advised said 'Give its CA with --cacert, and an endpoint that it names'
    fails_at certificate --endpoints "$SECURE" --cacert ca.crt
    advised said 'Give --cert and --key of an unexpired certificate'
    dated old ca '9 days ago' '8 days ago'
    fails_at certificate --endpoints "$SECURE" --cacert ca.crt --cert old.crt --key old.key
    has_text said "this client's certificate, old.crt (remote error: tls: expired certificate)"
    kontiki ctl doctor --endpoints "$SECURE" "${client[@]}" -w json >doctor.json || true
    jq -e .complete doctor.json

    ctl 1 user add root:secret
    ctl 1 auth enable
    fails_at login
    advised said 'Give --user or --cert of a user with that role'
    fails_at login --user root:wrong
    advised said 'Correct the name or the password in --user'
    doctor 1 --user root:secret
    jq -e .complete doctor.json
}

test_doctor_without_a_quorum() {
    local member
    valid ca ca
    valid member ca
    valid root ca
    cp ca.crt trusted.crt
    members='1 2'
    start 1 "${TLS[@]}" --client-cert-auth --bcrypt-cost 4
    start 2
    write 1
    ctl 1 user add root:secret
    ctl 1 auth enable
    crash 2
    lacks_quorum() { fails_at login --user root:secret && has_text said 'CRITICAL no_quorum'; }
    eventually lacks_quorum
    has_text said 'No password can be checked without a quorum'

    # A member that starts without a quorum completes a TLS handshake only with doctor and top.
    restart 1 "${TLS[@]}" --client-cert-auth
    has_whole_list() { as_client root doctor -w json >doctor.json || jq -e '.complete and .problems[0].kind == "no_quorum"' doctor.json; }
    eventually has_whole_list
    as_client root top --once >/dev/null
    status=0
    curl -s -m 2 --cacert ca.crt --cert root.crt --key root.key "$SECURE/livez" || status=$?
    [ "$status" = 28 ]
}
