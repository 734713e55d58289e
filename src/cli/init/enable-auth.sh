#!/bin/sh
# Waits for the cluster, adds the user root, and turns authentication on. It can be run again.
# root has no password, and logs in with the certificate in this folder.
set -eu
# shellcheck source=/dev/null
. "$(dirname "$0")/env"

ctl() {
    if command -v etcdctl >/dev/null; then
        etcdctl "$@"
    elif command -v kontiki >/dev/null; then
        kontiki ctl "$@"
    else
        PROGRAM ctl "$@"
    fi
}

attempts=1
until error="$(ctl member list 2>&1)"; do
    if [ "$attempts" = 10 ]; then
        printf '%s\n' "$error" "Authentication is unchanged. Unless the members are not started yet, kontiki ctl doctor says why." >&2
        exit 1
    fi
    attempts=$((attempts + 1))
    sleep 1
done
users="$(ctl user list)"
echo "$users" | grep -qx root || ctl user add root --no-password
ctl user grant-role root root
ctl auth enable
