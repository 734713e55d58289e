#!/usr/bin/env bash
# The backup at member/snap/db, and its placeholder.
# shellcheck source=tests/advice/library
source "$ADVICE/library"

db=data1/member/snap/db
is_refreshed() { has_text "$db" "$(tail -n 1 acknowledged)"; }
is_placeholder() { has_text "$db" 'Kontiki placeholder'; }
metric() { curl -s 127.0.0.1:2379/metrics | sed -n "s/^kontiki_snap_db_$1 //p"; }
is_current_after() { (($(metric last_success_timestamp_seconds) > $1)); }

test_only_the_backup_is_left() {
    start_cluster 1 --snap-db-interval 1s
    eventually is_refreshed
    stop 1
    rm -r data1/member/{kontiki*,wal}
    refused etcdutl verify data1
    advised said 'To go back to it, restore it into a new directory'
    bash -c "$(grep -oP '\(\Kkontiki utl [^)]*' said)"
    start 1 --data-dir NEW
    serves_all 1
}

test_default_backup_follows_the_member() {
    start_cluster 1
    [ -f "$db" ]
    eventually is_current_after $((EPOCHSECONDS + 1))
    is_refreshed
    ln "$db" idle.db
    eventually is_current_after $((EPOCHSECONDS + 1))
    [ "$db" -ef idle.db ]
    write 1
    stop 1
    not has_text m1.log '"warn"*snap/db'
    etcdutl snapshot status "$db" 2>said
    has_text said 'is a periodic copy'
    "$ETCD/etcdutl" snapshot restore "$db" --data-dir theirs
    server="$ETCD/etcd" start 1 --data-dir theirs
    serves_all 1
}

test_no_tool_accepts_the_placeholder() {
    start_cluster 1
    stop 1
    start_cluster 1 --snap-db-interval 0
    eventually is_placeholder
    cp "$db" copy.db
    refused "$ETCD/etcdutl" snapshot status copy.db
    refused "$ETCD/etcdutl" snapshot restore copy.db --data-dir theirs --skip-hash-check
    for command in verify hashkv 'snapshot status' 'snapshot restore --data-dir new'{,' --skip-hash-check'}; do
        refused bash -c "etcdutl $command copy.db"
        advised said 'is a placeholder without data: * Take a backup of a running member with'
    done
    ctl 1 snapshot save saved.db
    etcdutl verify saved.db
    stop 1
    server="$ETCD/etcd" start 1
    exits 1
    is_placeholder
    start 1 --take-over-etcd
    serves_all 1
    eventually is_refreshed
}

test_misleading_backup_is_not_left() {
    start_cluster 1 --data-dir other --initial-cluster-token other
    fill 1 15 1
    stop 1
    start_cluster 1
    stop 1
    cp other/member/snap/db "$db"
    start_cluster 1
    eventually is_refreshed
    fill 1 13 1400000
    stop 1
    is_placeholder || has_text "$db" filler/13
}

test_stopped_member_has_no_older_backup() {
    start_cluster 1
    fill 1 13 1400000
    stop 1
    start_cluster 1 --snap-db-interval 1s
    eventually is_refreshed
    stop 1
    start_cluster 1
    stop 1
    # On a slow machine, the stop gives the last backup up.
    is_refreshed || { is_placeholder && has_text m1.log 'would have delayed the stop'; }
}

test_failed_last_backup_leaves_no_older_one() {
    small_disk data1/member/snap 400m
    start_cluster 1
    eventually is_current_after $((EPOCHSECONDS + 1))
    # No further file can be created beside the backup.
    mount -o "remount,nr_inodes=$(find data1/member/snap | wc -l)" data1/member/snap
    etcdctl put later write
    stop 1
    is_placeholder
}

test_default_backup_yields_its_space() {
    small_disk data1 200m
    start_cluster 1 --wal-dir wal
    eventually is_refreshed
    resize_disk data1 100m
    advised m1.log 'Free disk space, or set --snap-db-interval=0 if nothing copies this file'
    is_placeholder
    (($(metric placeholder) == 1 && $(metric failures_total) > 0))
    resize_disk data1 200m
    eventually is_current_after "$EPOCHSECONDS"
    is_refreshed
    (($(metric placeholder) == 0))
}

test_damaged_member_keeps_its_backup() {
    small_disk data1 300m
    export ETCD_WAL_DIR=wal ETCD_CORRUPT_CHECK_TIME=2s
    start_cluster 1
    fill 1 4 20000
    stop 1
    start_cluster 1
    eventually is_refreshed
    flip_bit "$(largest_table 1)"
    eventually has_alarm 1
    resize_disk data1 100m
    eventually has_text m1.log 'failed to refresh the backup'
    stop 1
    is_refreshed
    etcdutl verify "$db"
}

test_other_files_in_its_place() {
    start_cluster 1 --data-dir other --snap-db-interval 1s
    fill 1 15 1
    eventually has_text other/member/snap/db filler/15
    ctl 1 snapshot save saved.db
    stop 1
    : >acknowledged
    start_cluster 1
    stop 1
    cp other/member/snap/db "$db"
    start_cluster 1 --snap-db-interval 1s
    advised m1.log 'so far. If it is from another cluster, move it away'
    mv "$db" away.db
    eventually is_refreshed
    stop 1

    cp saved.db "$db"
    cp away.db "$db.etcd"
    start_cluster 1 --snap-db-interval 1s
    eventually is_refreshed
    cmp away.db "$db.etcd"
    cmp saved.db "$db.etcd.2"
    serves_all 1
}
