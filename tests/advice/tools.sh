#!/usr/bin/env bash
# The command line beside that of etcd 3.7, and what its client does with a learner.
# shellcheck source=tests/advice/library
source "$ADVICE/library"

# code_at_learner METHOD VERSION: the gRPC code of an empty request to member 2.
code_at_learner() {
    printf '\0\0\0\0\0' | curl -s --http2-prior-knowledge -D - --data-binary @- -H 'content-type: application/grpc' \
        -H "client-api-version: $2" "http://127.0.0.2:2379/etcdserverpb.$1" | grep -aoP 'grpc-status: \K\d+'
}
has_code() { [ "$(code_at_learner "$1" "$2")" = "$3" ]; }

# uses_cluster CTL...: writes, reads, renews a lease and watches.
uses_cluster() {
    local lease
    "$@" put key value
    "$@" get key | grep value
    lease="$("$@" lease grant 600 | cut -d ' ' -f 2)"
    : >events
    "$@" lease keep-alive "$lease" >events &
    eventually has_text events keepalived
    kill $!
    "$@" watch key --rev 1 >events &
    eventually has_text events value
    kill $!
}

test_learner_among_the_endpoints() {
    local version both=127.0.0.2:2379,127.0.0.1:2379
    export ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s
    start_cluster 1
    ctl 1 member add m2 --learner --peer-urls "$(peer_url 2)"
    members="1 2" start 2 --initial-cluster-state existing
    for version in 3.6 3.7 3.10 4.0; do eventually has_code KV/Put "$version" 9; done
    for version in "" 3.4 3.5 unknown; do eventually has_code KV/Put "$version" 14; done
    eventually has_code Watch/Watch 3.7 14
    eventually has_code Lease/LeaseKeepAlive 3.7 14
    kontiki grpc-proxy start --endpoints "$both" 2>proxy.log &
    for _ in 1 2; do
        uses_cluster "$ETCD/etcdctl" --endpoints "$both"
        uses_cluster etcdctl --endpoints "$both"
        uses_cluster "$ETCD/etcdctl" --endpoints 127.0.0.1:23790
    done
}

# flags_of PROGRAM [COMMAND...]: the flags that the program offers a shell.
flags_of() { "$1" __completeNoDesc "${@:2}" -- 2>/dev/null | grep -e ^-- | grep -vx -e --help | sort -u || true; }

# has_flags_of_etcd TOOL [COMMAND...]: compares a command and all below it.
has_flags_of_etcd() {
    local child missing
    missing="$(comm -23 <(flags_of "$ETCD/$1" "${@:2}") <(flags_of "$@"))"
    [ -z "$missing" ] || fail "$* lacks $missing"
    for child in $("$ETCD/$1" __complete "${@:2}" "" 2>/dev/null | grep -oP '^(?!help)\w\S*(?=\t)' || true); do
        "$1" __completeNoDesc "${@:2}" "" | grep -x "$child"
        has_flags_of_etcd "$@" "$child"
    done
}

test_commands_and_flags_of_etcd() {
    has_flags_of_etcd etcdctl | grep -x promote
    has_flags_of_etcd etcdutl | grep -x restore
}

# values FORMAT COMMAND...: each value that a command prints, on a line with its name.
values() { "${@:2}" -w "$1" | if [ "$1" = json ]; then jq -c 'tostream | select(length == 2)'; else cat; fi | sort -u; }

# prints_values_of_etcd FORMAT TOOL ARGUMENT...: etcdutl 3.7 counts a snapshot's keys, and 3.5 its rows.
prints_values_of_etcd() {
    values "$1" "$ETCD/$2" "${@:3}" | grep -vE '"(totalKey|Keys)"' >theirs && values "$@" >ours && ! comm -23 theirs ours | grep .
}

test_fields_of_etcd() {
    local format
    server="$ETCD/etcd" start_cluster 1
    ctl 1 snapshot save backup.db
    for format in json fields; do
        eventually prints_values_of_etcd "$format" etcdctl endpoint status
        eventually prints_values_of_etcd "$format" etcdctl endpoint hashkv
        prints_values_of_etcd "$format" etcdutl --timeout 5s snapshot status backup.db
    done
    eventually prints_values_of_etcd json etcdctl member list --hex
}

test_timeout_of_defrag() {
    start_cluster 1
    refused etcdutl --timeout 100ms defrag --data-dir data1
    has_text said "timeout: data1 is still in use"
    etcdutl defrag --data-dir data1 --timeout 5m 2>defrag.log &
    eventually has_text defrag.log "waiting for etcd"
    stop 1
    wait $!
}

# hold_lock FILE: starts a process that keeps a write lock of the file.
hold_lock() {
    python3 -uc 'import fcntl, signal; fcntl.lockf(0, fcntl.LOCK_EX); print("locked"); signal.pause()' <>"$1" >holder.log &
    eventually has_text holder.log locked
}

# A member that stops releases its WAL before its backend.
test_defrag_waits_for_the_lock_of_the_backend() {
    local holder
    start_cluster 1
    stop 1
    hold_lock data1/member/kontiki/LOCK
    holder=$!
    etcdutl defrag --data-dir data1 --timeout 5m 2>defrag.log &
    eventually has_text defrag.log "waiting for etcd"
    kill "$holder"
    wait $!
}

test_defrags_take_turns() {
    local run runs=()
    start_cluster 1
    ctl 1 put key value
    for run in 1 2 3 4 5 6; do
        etcdutl defrag --data-dir data1 2>"defrag$run.log" &
        runs+=($!)
        eventually has_text "defrag$run.log" "waiting for etcd"
    done
    stop 1
    for run in "${runs[@]}"; do wait "$run"; done
    hold_lock data1/member/handover.lock
    refused etcdutl --timeout 100ms defrag --data-dir data1
    has_text said "in use by a server or another defrag"
    kill $!
    start_cluster 1
    [ "$(ctl 1 get key --print-value-only)" = value ]
}

test_restore_leaves_a_running_restore_alone() {
    start_cluster 1
    ctl 1 snapshot save backup.db
    mkdir -p restored/restore.part/member
    hold_lock restored/restore.lock
    refused etcdutl snapshot restore backup.db --data-dir restored
    has_text said "another command is creating a member"
    [ -d restored/restore.part/member ]
    kill $!
    eventually etcdutl snapshot restore backup.db --data-dir restored
    [ "$(ls restored)" = member ]
}

test_salvage_leaves_a_running_salvage_alone() {
    start_cluster 1
    stop 1
    mkdir saved.db.salvage.part
    hold_lock saved.db.salvage.lock
    refused etcdutl salvage --data-dir data1 --output saved.db
    has_text said "another command is writing saved.db"
    [ -d saved.db.salvage.part ]
    kill $!
    eventually etcdutl salvage --data-dir data1 --output saved.db
    [ "$(echo saved.db*)" = saved.db ]
}

test_commands_without_their_tool() {
    local word
    start_cluster 1
    refused kontiki put key value
    advised said "is a command of *: run "
    has_text said "kontiki ctl put"
    eventually kontiki ctl put key value
    refused kontiki --endpoints 127.0.0.1:2379 member list && has_text said "kontiki ctl member list"
    refused kontiki archive list url && has_text said "kontiki utl archive list"
    refused kontiki verify data1 && has_text said "kontiki utl verify"
    kontiki -data-dir backup --version
    [ "$(kontiki version)" = "$(kontiki --version)" ]
    [ "$(kontiki help)" = "$(kontiki --help)" ]
    [ "$(kontiki help put)" = "$(kontiki ctl put --help)" ]
    for word in ctl utl bench gateway managed; do [ "$(kontiki help "$word")" = "$(kontiki "$word" --help)" ]; done
    for word in put help version completion; do refused etcd "$word" && has_text said "'$word' is not a valid flag"; done
}

has_quota() { [ "$(ctl 1 endpoint status -w json | jq '.[0].Status.dbSizeQuota')" = "$1" ]; }

test_sizes_with_units() {
    start_cluster 1 --quota-backend-bytes 8GiB --{memory-budget-bytes,backup-max-wal-bytes,scrub-bytes-per-second}=1Gi --max-request-bytes=2MB
    eventually has_quota $((8 << 30))
    kontiki bench put --total 1 --key-space-size 1 --val-size 4KiB
    refused ctl 1 get "" --prefix --max-recv-bytes 4KiB && has_text said 4096
    kontiki grpc-proxy start --max-send-bytes 2MiB --max-recv-bytes 1GiB --help
    refused kontiki --snapshot-count 1k && has_text said "parse error"
    refused kontiki --quota-backend-bytes 8GiG && has_text said "parse error"
    refused kontiki --quota-backend-bytes 8EiB && has_text said "out of range"
    stop 1
    ETCD_QUOTA_BACKEND_BYTES=1.5GB start 1
    eventually has_quota 1500000000
    stop 1
    printf '%s\n' "data-dir: data1" "quota-backend-bytes: 3 GiB" >config.yaml
    start 1 --config-file config.yaml
    eventually has_quota $((3 << 30))
}

# completed WORD...: what bash offers for the last word.
completed() {
    bash -c 'source script.bash; COMP_WORDS=("$@") COMP_CWORD=$(($# - 1))
        _kontiki kontiki "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo "${COMPREPLY[*]}"' bash kontiki "$@"
}

test_completion() {
    local shell
    for shell in bash zsh fish powershell; do
        kontiki completion "$shell" >"script.$shell"
        has_text "script.$shell" quota-backend-bytes
    done
    refused kontiki completion tcsh
    [ "$(completed ut)" = utl ]
    [ "$(completed --quota)" = --quota-backend-bytes ]
    [ "$(completed managed --initial-cluster-state e)" = existing ]
    [ "$(completed ctl member pro)" = promote ]
    [ "$(completed ctl move-leader --endp)" = --endpoints ]
    [ "$(completed utl snapshot restore --skip)" = --skip-hash-check ]
    [ "$(completed grpc-proxy start --names)" = --namespace ]
    [ "$(completed bench put --val)" = --val-size ]
}
