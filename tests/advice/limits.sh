#!/usr/bin/env bash
# The advice of a member that reaches one of its limits.
# shellcheck disable=SC2317 # Nested functions are called through `eventually` and the like.
# shellcheck source=tests/advice/conditions
source "$ADVICE/conditions"

SMALL=--memory-budget-bytes=67108864

times_reached() { metric 1 "kontiki_limit_reached_total{limit=\"$1\"}"; }

# within_limit LIMIT COMMAND...: the command succeeds, and does not reach the limit.
within_limit() {
    local before
    before="$(times_reached "$1")"
    "${@:2}"
    [ "$(times_reached "$1")" = "$before" ]
}

# at_once COUNT COMMAND...
at_once() {
    local job all=() status=0
    for _ in $(seq "$1"); do "${@:2}" & all+=($!); done
    for job in "${all[@]}"; do wait "$job" || status=1; done
    return "$status"
}

# connect COUNT [TEXT]: opens connections, sends the text on each, and leaves them open.
connect() {
    local socket
    for _ in $(seq "$1"); do
        exec {socket}<>/dev/tcp/127.0.0.1/2379
        printf %b "${2:-}" >&"$socket"
    done
}

test_connections() {
    server='prlimit --nofile=256 kontiki' start_cluster 1
    connect 200
    advised m1.log 'raise the hard open-file limit, and restart'
    server='prlimit --nofile=256:1024 kontiki' roll
    within_limit connections connect 200
    serves_all 1
}

test_streams() {
    start_cluster 1 --max-concurrent-streams 4
    eventually not puts 1 50
    advised m1.log 'raise --max-concurrent-streams, whose default'
    roll --max-concurrent-streams 100
    within_limit streams puts 1 50
    serves_all 1
}

test_headers() {
    start_cluster 1
    call() {
        printf '\0\0\0\0\0' | http --http2-prior-knowledge -H 'content-type: application/grpc' -H "note: $(printf "%0$1d" 0)" \
            --data-binary @- -o response 127.0.0.1:2379/etcdserverpb.Maintenance/Status
    }
    refused call 17000
    advised m1.log 'send less metadata, or a shorter token'
    within_limit headers call 15000
    [ -s response ]
}

test_memory_for_slow_clients() {
    load() {
        connect 4 "POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2700000\r\n\r\n{$(printf %20000s '')"
        ETCDCTL_COMMAND_TIMEOUT=60s fill 1 1 1000000
    }
    start_cluster 1 "$SMALL"
    load
    advised m1.log 'their share of memory is in use; raise --memory-budget-bytes'
    advised m1.log 'if it is healthy, raise --memory-budget-bytes'
    crash 1
    start_cluster 1 --memory-budget-bytes 536870912
    within_limit memory within_limit stalled_client load
    serves_all 1
}

test_budget_and_memory_limit() {
    start 1 --memory-budget-bytes 1000
    advised m1.log 'give at least * (64 MiB), or 0 for the default'
    exits 1
    start_cluster 1 "$SMALL"
    local server='prlimit --data=2000000000 kontiki'
    roll --memory-budget-bytes 2000000000
    advised m1.log 'lower --memory-budget-bytes to half of the limit'
    roll --memory-budget-bytes 1000000000
    has_text m1.log 'set the memory budget'
    serves_all 1
}

test_write_window() {
    export ETCDCTL_COMMAND_TIMEOUT=60s
    start_on_bad_disk data1 1 "$SMALL" --election-timeout 500
    write 1
    fill 1 1 1000000
    # A put with ignore_value is small, and costs as much as the value that it copies.
    rewrite() { calls 1 etcdserverpb.KV/Put "$1" '\n\x08filler/1\x28\x01'; }
    touch frozen
    refused rewrite 30
    advised m1.log 'until its timeout; repair the stalled disk or link'
    rm frozen
    write 1
    within_limit write_window rewrite 30
    serves_all 1
}

test_requests() {
    start_on_bad_disk data1 1 --election-timeout 50000
    write 1
    touch frozen
    puts 1 2060 &
    advised m1.log 'so its next ones wait; use more connections'
    rm frozen
    wait $!
    within_limit requests at_once 2 puts 1 1030
    serves_all 1
}

test_password_checks() {
    start_cluster 1
    ctl 1 user add root:secret
    ctl 1 auth enable
    local method=etcdserverpb.Auth/Authenticate clients=()
    # With wrong passwords: a right one is hashed only once.
    for _ in 1 2 3; do python3 "$ADVICE/calls.py" 127.0.0.1 $method 1500 '\n\x04root\x12\x06no{}' & clients+=($!); done
    advised m1.log 'password checks are queued; send fewer at once'
    kill "${clients[@]}"
    eventually calls 1 $method 3 '\n\x04root\x12\x06secret'
    ETCDCTL_USER=root:secret serves_all 1
}

test_transaction_is_nested_too_deeply() {
    start_cluster 1
    local flat='\x12\x05\x12\x03\n\x01k' nested length=7 tag
    nested="$flat"
    # The fields request_txn and success, each with a length of two bytes.
    for tag in $(printf '22 12 %.0s' {1..140}); do
        printf -v nested '\\x%s\\x%02x\\x%02x%s' "$tag" $((length % 128 + 128)) $((length / 128)) "$nested"
        length=$((length + 3))
    done
    refused calls 1 etcdserverpb.KV/Txn 1 "$nested"
    advised m1.log 'nested too deeply; flatten it'
    calls 1 etcdserverpb.KV/Txn 1 "$flat"
    [ "$(ctl 1 get k)" = k ]
}
