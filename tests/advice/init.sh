#!/usr/bin/env bash
# kontiki init and kontiki cert, and the clusters that run on their files.
# shellcheck source=tests/advice/library
source "$ADVICE/library"

# start_from_folder N: as on a real machine, the member has a copy of its folder, in etc/. $server is the program.
start_from_folder() {
    copy_folder "$1"
    ${server:-kontiki} --config-file "etc/m$1/etcd.yml" >>"m$1.log" 2>&1 &
    pids[$1]=$!
}

copy_folder() { mkdir -p etc && cp -r "cluster/members/m$1" etc/; }
copy_folders() { for member in $members; do copy_folder "$member"; done; }

# The library's `ctl` has its own endpoints.
# shellcheck source=/dev/null
as_root() { (source cluster/admin/env && kontiki ctl "$@"); }

secure_cluster() {
    local member
    members='1 2 3'
    kontiki init m1=127.0.0.1 m2=127.0.0.2 m3=127.0.0.3 --config-dir "$PWD/etc" >said
    advised said '2. Turn authentication on. Until then'
    for member in $members; do start_from_folder "$member"; done
    cluster/admin/enable-auth
}

# admits PORT CERTIFICATE
admits() { curl -sf -m 5 --insecure --cert "$2.pem" --key "$2.key" "https://127.0.0.1:$1/version" >/dev/null; }

keys_digest() { find cluster -name '*.key' -exec sha256sum {} + | sort; }

test_each_certificate_opens_only_its_port() {
    secure_cluster
    # A copy of the folder works by itself.
    cp -r cluster/admin 'my copy' && mv cluster/admin vault
    'my copy/enable-auth'
    bash -c '. my\ copy/env && cd / && kontiki ctl user list'
    mv vault cluster/admin
    kontiki cert client app
    admits 2379 cluster/clients/app/client
    admits 2380 cluster/members/m2/peer
    not admits 2379 cluster/members/m2/peer
    for certificate in clients/app/client admin/client members/m2/server; do not admits 2380 "cluster/$certificate"; done
    # A member's certificate is no user.
    refused kontiki ctl --endpoints https://127.0.0.1:2379 --cacert cluster/admin/ca.pem \
        --cert cluster/members/m2/server.pem --key cluster/members/m2/server.key get key
    has_text said 'user name is empty'
    for key in cluster/ca/*.key; do not grep -rqF "$(sed -n 3p "$key")" cluster/{members,admin,clients}; done
    [ -z "$(find cluster -perm /077)" ]
    openssl verify -x509_strict -purpose sslserver -CAfile cluster/admin/ca.pem cluster/members/m1/server.pem
}

test_no_key_is_overwritten() {
    refused kontiki init m1=https://127.0.0.1:2380
    advised said 'write NAME=HOST with an IP address'
    refused kontiki init m1=127.0.0.1 m2=127.0.0.1
    refused kontiki init m1=127.0.0.1 m2=10.0.0.2 --data-dir relative
    refused kontiki cert client app
    advised said 'give --dir the directory that kontiki init has written'
    kontiki init m1=127.0.0.1
    kontiki cert client app --days 30
    keys_digest >before
    refused kontiki init m1=127.0.0.1
    advised said 'give another --dir for another cluster'
    kontiki init m1=127.0.0.1 --dir other
    refused kontiki cert member m1=127.0.0.2
    refused kontiki cert client root
    refused kontiki cert client app
    advised said 'for new ones, move that folder out of --dir first'
    cp cluster/clients/app/client.pem old.pem
    kontiki cert renew
    keys_digest | diff before -
    # A renewal keeps the lifetime, but not the serial number.
    not openssl x509 -noout -checkend $((31 * 86400)) -in cluster/clients/app/client.pem
    [ "$(openssl x509 -noout -serial -in old.pem)" != "$(openssl x509 -noout -serial -in cluster/clients/app/client.pem)" ]
    mv cluster/clients/app aside
    kontiki cert client app
}

differs_in_trust() {
    as_root doctor >said || true
    grep -q trusted_cas_differ said && advised_to_copy
}

advised_to_copy() {
    advised said 'Copy the same CAs to all members'
}

test_both_cas_rotate_while_members_restart() {
    local side step
    secure_cluster
    cp -r cluster before
    refused kontiki cert rotate-ca peer issue
    advised said ': run kontiki cert rotate-ca * first'
    for side in peer client; do
        for step in trust issue retire; do
            kontiki cert rotate-ca "$side" "$step"
            # A step can be repeated, but none can be left out.
            kontiki cert rotate-ca "$side" "$step"
            [ "$step" != trust ] || refused kontiki cert rotate-ca "$side" retire
            # With only its own files replaced, a member connects anew to peers that have the previous step's.
            stop 2
            start_from_folder 2
            eventually as_root endpoint health
            [ "$step" = issue ] || eventually differs_in_trust
            copy_folders
            eventually not differs_in_trust
        done
    done
    admits 2379 cluster/admin/client
    not admits 2379 before/admin/client
    not admits 2380 before/members/m2/peer
    [ "$(grep -c BEGIN etc/m1/peer-ca.pem)" = 1 ]
    # No old key is in use any more, and none is lost.
    for key in before/{members/*,admin}/*.key; do
        [[ "$(grep -rlF "$(sed -n 3p "$key")" cluster)" = cluster/ca/replaced/*.key ]]
    done
}

test_renewal_completes_an_interrupted_rotation() {
    kontiki init m1=127.0.0.1
    kontiki cert client app
    kontiki cert rotate-ca client trust
    cp -r cluster/clients/app before
    kontiki cert rotate-ca client issue
    cp before/* cluster/clients/app/
    kontiki cert renew app >said
    has_text said app/client.key
    not cmp before/client.key cluster/clients/app/client.key
    openssl pkey -pubout -in cluster/clients/app/client.key | diff - <(openssl x509 -noout -pubkey -in cluster/clients/app/client.pem)
}

add_learner() {
    kontiki cert member m4=127.0.0.4 >said
    advised said 'Announce the member'
    # shellcheck disable=SC2046 # The words of the printed command.
    eventually as_root $(grep -o 'member add.*' said) >added
    start_from_folder 4
}

# promote_at leader|follower: promotes the learner at a member with that role.
promote_at() (
    # shellcheck source=/dev/null
    source cluster/admin/env
    endpoint="$(kontiki ctl endpoint status -w json | jq -er --arg role "$1" \
        'map(select((.Status.isLearner | not) and (.Status.leader == .Status.header.member_id) == ($role == "leader")))[0].Endpoint')" &&
        ETCDCTL_ENDPOINTS="$endpoint" kontiki ctl member promote "$(awk '/^Member/ { print $2 }' added)"
)

test_follower_promotes_a_learner_for_the_user_of_a_certificate() {
    secure_cluster
    add_learner
    eventually promote_at follower
}

test_member_joins_a_cluster_of_etcd() {
    server="$ETCD/etcd" secure_cluster
    add_learner
    # A follower that runs etcd forwards the request without the certificate's user, so the leader refuses it.
    eventually promote_at leader
    eventually as_root endpoint health
    grep -q 127.0.0.4 cluster/admin/env
}

# days_later DAYS ARGUMENT...: runs kontiki with a wall clock that is ahead.
days_later() {
    cc -shared -fPIC -DDAYS="$1" -x c - -o later.so <<'END'
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += DAYS * 86400L;
    return result;
}
END
    LD_PRELOAD="$PWD/later.so" kontiki "${@:2}"
}

test_expired_ca_is_replaced() {
    local step
    kontiki init m1=127.0.0.1
    days_later 3600 cert renew 2>said
    advised said 'no certificate outlives it. Replace it with kontiki cert rotate-ca'
    refused days_later 3700 cert renew
    advised said 'CA has expired: replace it, beginning with'
    for step in trust issue retire; do days_later 3700 cert rotate-ca client "$step"; done
    # The certificate that the old CA had cut short has its whole lifetime again.
    openssl verify -attime $(($(date +%s) + 5400 * 86400)) -CAfile cluster/admin/ca.pem cluster/admin/client.pem
}
