#!/usr/bin/env bash
# What the thread that appends to the WAL leaves to others.
# shellcheck source=tests/advice/library
source "$ADVICE/library"

test_log_thread_deletes_no_file() {
    server="strace -D -f --seccomp-bpf -e trace=unlink,unlinkat -o deleted kontiki" \
        start_cluster 1 --snapshot-count 5 --max-wals 1 --max-snapshots 1 --snap-db-interval 0
    fill 1 60 1400000
    eventually has_text deleted '.wal"'
    eventually has_text deleted '.snap"'
    local thread
    while read -r thread _; do
        [ "$(<"/proc/$thread/comm")" = keeper ]
    done < <(grep -E '[.](wal|snap)"' deleted)
    serves_all 1
}
