#!/usr/bin/env bash
# Encrypted backups: archives through switches of keys, and snapshot files.
# shellcheck disable=SC2317 # Nested functions are called through `eventually` and the like.
# shellcheck source=tests/advice/conditions
source "$ADVICE/conditions"

export ETCD_BACKUP_URL=archive ETCD_BACKUP_MAX_LAG=500ms

new_keys() { for name; do etcdutl archive new-key "$name.key" >"$name.public"; done; }
id_of() { cut -c 1-20 "$1.public"; }
has_snapshot_of() { compgen -G "archive/*/snapshots/*.$(id_of "$1").db.gz.age.verified" >/dev/null; }
plain_objects() { find archive -name '*.delta' -o -name '*.db' | sort; }

# restores_all KEY_FILE: the archive's end has all that `write` has written.
restores_all() {
    rm -f end.db
    etcdutl archive restore archive --output end.db --backup-key-file "$1" &&
        [ "$(etcdutl keys end.db -w json | jq '[.[] | select(.prefix == "acknowledged/") | .keys] | add')" = "$(wc -l <acknowledged)" ]
}

test_archive_hides_all_data_through_a_rolling_rotation() {
    local member
    new_keys old new
    cp old.key keys
    start_cluster 3 --backup-key-file keys
    ctl 1 put secret-name secret-value
    ctl 1 user add secret-user:password
    eventually has_snapshot_of old
    for order in 'old.key new.key' 'new.key old.key'; do
        # shellcheck disable=SC2086
        cat $order >keys
        for member in $members; do
            restart "$member" --backup-key-file keys
            write "$member"
        done
    done
    eventually has_snapshot_of new
    write 1
    eventually restores_all new.key
    stop 1 2 3
    [ "$(cd archive/timelines && echo key_*)" = "key_0001_$(id_of old) key_0002_$(id_of new)" ]
    [ -z "$(plain_objects)" ]
    not grep -raqE "secret-|acknowledged|\\\$2a\\\$|$(cat old.public)" archive
    etcdutl archive verify archive --replay --backup-key-file keys >said
    has_text said "key, $(id_of old) is needed"
    has_text said "key, $(id_of new) is needed*encrypts the new ones"
    etcdutl log archive --backup-key-file keys >said
    has_text said acknowledged/5

    refused etcdutl archive restore archive --dry-run
    advised said ': give its file with --backup-key-file'
    refused etcdutl archive restore archive --dry-run --revision 5 --backup-key-file new.key
    advised said ': add that key to the file'
    etcdutl archive restore archive --dry-run --revision 5 --backup-key-file keys
    refused etcdutl archive verify archive --backup-key-file new.key
    has_text said "BAD*can't be read without the key $(id_of old)"
    has_text said 'good, each moment'
    not grep -qE 'damaged|no sound' said

    # The stock tools recover a snapshot, and etcd restores it.
    snapshots=(archive/*/snapshots/*."$(id_of new)".db.gz.age)
    age -d -i new.key "${snapshots[0]}" | gunzip >stock.db
    grep -aq secret-value stock.db
    "$ETCD/etcdutl" snapshot restore stock.db --data-dir stock
    flip_bit "${snapshots[0]}"
    refused etcdutl archive verify archive --backup-key-file keys
    has_text said 'is damaged (it fails to decrypt with its key)'
}

test_member_without_the_key_uploads_and_removes_nothing() {
    new_keys right wrong
    start_cluster 3
    eventually ctl 1 archive snapshot
    restart 1 --backup-key-file right.key
    make_leader 1
    eventually has_snapshot_of right
    restart 3 --backup-key-file wrong.key
    named 2 backup_key_missing
    advised said 'Restart each such member with a --backup-key-file that has this key'
    plain_objects >plain
    # The one member with the key stands in for a leader without it.
    make_leader 2
    write 2
    eventually restores_all right.key
    stop 1
    find archive -name '*.age' | sort >encrypted
    write 3
    refused ctl 2 archive snapshot
    has_text said "lacks the archive's key, $(id_of right)"
    eventually doctor_says 2 'Nothing is backed up'
    stop 2 3
    plain_objects | diff plain -
    find archive -name '*.age' | sort | diff encrypted -
    for member in $members; do start "$member" --backup-key-file right.key; done
    eventually restores_all right.key
    gone 2 backup_key_missing
    etcdutl archive verify archive --backup-key-file right.key >said
    has_text said 'plain, no key protects'

    # A restored cluster begins another timeline, but no plain one.
    stop 1 2 3
    members=1
    etcdutl archive restore archive --backup-key-file right.key --data-dir restored --name m1 \
        --initial-cluster "m1=$(peer_url 1)" --initial-advertise-peer-urls "$(peer_url 1)"
    start 1 --data-dir restored
    serves_all 1
    eventually has_text m1.log 'lacks the key of the continuous backup'
    stop 1
    plain_objects | diff plain -
}

test_older_release_is_named_as_a_plain_uploader() {
    new_keys only
    server="$PREVIOUS" start_cluster 3
    eventually ctl 1 archive snapshot
    restart 1 --backup-key-file only.key
    make_leader 1
    named 1 backup_not_encrypted
    advised said 'Upgrade each such member, or restart it without --backup-url'
    ETCD_BACKUP_URL='' server="$PREVIOUS" restart 2
    restart 3 --backup-key-file only.key
    gone 1 backup_not_encrypted
    write 1
    eventually restores_all only.key
}

test_older_release_does_not_take_the_last_plain_object_for_the_end() {
    # No heartbeat is due by the clock.
    export ETCD_BACKUP_MAX_LAG=1h
    new_keys only
    start_cluster 1
    eventually ctl 1 archive snapshot
    restart 1 --backup-key-file only.key
    write 1
    eventually ctl 1 archive snapshot
    refused "$PREVIOUS" utl archive restore archive --dry-run
    has_text said 'is missing'
    restores_all only.key
}

test_retention_removes_objects_of_a_retired_key() {
    export ETCD_BACKUP_RETENTION=4s ETCD_BACKUP_SNAPSHOT_INTERVAL=1s
    new_keys old new
    start_cluster 1 --backup-key-file old.key
    eventually has_snapshot_of old
    cat new.key old.key >keys
    restart 1 --backup-key-file keys
    eventually has_snapshot_of new
    restart 1 --backup-key-file new.key
    lacks_old_objects() { write 1 && [ -z "$(find archive -name "*.$(id_of old).*")" ]; }
    eventually lacks_old_objects
    eventually restores_all new.key
    not grep -aq damaged m1.log
}

test_key_that_no_member_prefers_is_named() {
    new_keys wanted retired fresh
    rotate_to() { cat "$@" >keys && restart 1 --backup-key-file keys && eventually has_snapshot_of "${1%.key}"; }
    start_cluster 1 --backup-key-file wanted.key
    eventually has_snapshot_of wanted
    rotate_to retired.key wanted.key
    rotate_to wanted.key retired.key
    named 1 backup_key_outdated
    advised said 'rotate to a key that is new'
    rotate_to fresh.key wanted.key retired.key
    gone 1 backup_key_outdated
}

test_key_without_a_value_in_yaml_stops_the_start() {
    { member_flags 1 | sed 's/^--//; s/=/: /'; printf '%s\n' 'backup-url: archive' 'backup-key-file:'; } >etcd.yml
    refused timeout 20 kontiki --config-file etcd.yml
    has_text said 'its value is empty'
}

test_snapshot_file() {
    unset ETCD_BACKUP_URL
    new_keys right wrong
    refused etcdutl archive new-key right.key
    [ "$(age-keygen -y right.key)" = "$(cat right.public)" ] && [ "$(stat -c %a right.key)" = 600 ]
    start_cluster 1
    ctl 1 snapshot save - >plain.db
    "$ETCD/etcdutl" snapshot restore plain.db --data-dir by-etcd
    refused ctl 1 snapshot save unset.db --backup-key-file ''
    refused ctl 1 snapshot save ./right.key --backup-key-file right.key
    has_text said 'is the key file'
    ctl 1 snapshot save - --backup-key-file right.public >piped.age
    ctl 1 snapshot save saved.age --backup-key-file right.key
    not grep -aq acknowledged piped.age saved.age
    age -d -i right.key piped.age | gunzip | grep -a acknowledged >/dev/null
    for command in 'snapshot status' verify keys hashkv; do
        # shellcheck disable=SC2086
        refused etcdutl $command saved.age --backup-key-file wrong.key
        has_text said "is encrypted with the key $(id_of right), but"
        # shellcheck disable=SC2086
        etcdutl $command saved.age --backup-key-file right.key
    done
    refused etcdutl verify saved.age --backup-key-file right.public
    advised said "can't decrypt: give the secret key"
    head -c -1 saved.age >cut.age
    refused etcdutl verify cut.age --backup-key-file right.key
    has_text said 'is damaged or truncated'
    age -R right.public plain.db >foreign.age
    refused etcdutl verify foreign.age --backup-key-file right.key
    advised said 'its header is damaged: try age -d on it'
    age -d -i right.key foreign.age | cmp - plain.db

    ctl 1 del acknowledged/0
    ctl 1 compact 3
    ctl 1 undo acknowledged/0 --rev 2 --snapshot piped.age --backup-key-file right.key --yes
    serves_all 1
    stop 1
    small_disk small 4k
    TMPDIR=small refused etcdutl snapshot restore saved.age --data-dir restored --backup-key-file right.key
    advised said 'set TMPDIR to a directory that can hold it'
    mkdir large
    TMPDIR=large etcdutl snapshot restore saved.age --data-dir restored --backup-key-file right.key
    rmdir large
}
