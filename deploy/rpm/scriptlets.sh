#!/bin/sh
# The RPM's scriptlets. Each gets a copy of ../other-etcd.sh and of this text, which must have no percent sign either.
#
# An upgrade runs before_install and after_install, then the erase scriptlets of the old package, then after_transaction.
# The argument is the number of Kontiki's packages that will be installed after the step.

unit=/usr/lib/systemd/system/etcd.service
shared_paths="/usr/bin/etcd /usr/bin/etcdctl /usr/bin/etcdutl $unit"
settings=/etc/etcd/etcd.conf
directories="/etc/etcd /var/lib/etcd"
# Each file here is a fact that one scriptlet leaves for a later one.
notes=/run/kontiki-rpm
guard=/run/systemd/system/etcd.service.d/kontiki-rpm.conf

has_systemd() { [ -d /run/systemd/system ]; }
reload_units() { if has_systemd; then systemctl daemon-reload || true; fi; }
is_enabled() { [ -L /etc/systemd/system/multi-user.target.wants/etcd.service ]; }
belongs_to_etcds_package() { rpm --query --list etcd 2>/dev/null | grep -qx "$1"; }

# rpm overwrites and erases files that belong to no package. It also replaces settings that nobody has edited, although ours may
# name another data directory. So these files are copied before rpm's step, and put back after it.
save_files() {
    for path in $shared_paths; do
        if exists "$path" && ! is_ours "$path" && ! belongs_to_etcds_package "$path"; then save "$path" || return; fi
    done
    if exists $settings; then save $settings; fi
}

save() { cp --archive --remove-destination "$1" "$1.kontiki-saved"; }

put_files_back() {
    for path in $shared_paths $settings; do
        exists "$path.kontiki-saved" || continue
        mv --force "$path.kontiki-saved" "$path"
        [ "$path" = $settings ] || echo "kontiki: $path is left to the etcd that was installed by hand."
    done
}

# An erasure deletes these directories if they are empty, and also if they are links to another disk.
save_directories() {
    for path in $directories; do
        if [ -L "$path" ] || { [ -d "$path" ] && [ -z "$(ls -A "$path")" ]; }; then
            cp --archive --no-target-directory "$path" "$path.kontiki-saved" || return
        fi
    done
}

put_directories_back() {
    for path in $directories; do
        exists "$path.kontiki-saved" || continue
        if exists "$path"; then rm -r "$path.kontiki-saved"; else mv "$path.kontiki-saved" "$path"; fi
    done
}

before_install() {
    set -e
    getent group etcd >/dev/null || groupadd --system etcd
    getent passwd etcd >/dev/null || useradd --system --gid etcd --home-dir /var/lib/etcd --shell /sbin/nologin etcd
    rm -rf $notes
    mkdir -p $notes /etc/etcd
    exists $settings || touch $notes/had-no-settings
    if belongs_to_etcds_package /usr/bin/etcd; then touch $notes/replaces-etcd; fi
    if is_enabled; then touch $notes/was-enabled; fi
    if ! exists $unit && [ -x /etc/init.d/etcd ] && [ ! -e $notes/replaces-etcd ]; then touch $notes/had-init-script; fi
    save_files
}

# Decides whether the default settings stay on a machine that had none. They would override a unit's own variables.
choose_settings() {
    if [ "$1" -gt 1 ] || [ -e $notes/replaces-etcd ] || [ -n "$(running_program)" ]; then
        rm -f $settings
    elif [ -f $settings.rpmsave ]; then
        # Erasing etcd or an older Kontiki renames edited settings. With the defaults, a start could serve an empty store beside the data.
        mv $settings.rpmsave $settings
        echo "kontiki: using the settings that were saved as $settings.rpmsave"
    elif has_other_unit || grep -qs 'ETCD_\|^EnvironmentFile=\|^ExecStart=' /etc/systemd/system/etcd.service.d/*.conf; then
        rm -f $settings
    fi
}

# Whether the scriptlets of the package that is being replaced would hit a service that is not theirs. Those of release 0.5 restart
# any etcd.service, and those of etcd stop it. That stop is right if the service runs etcd's packaged program, which is gone.
needs_guard() {
    has_systemd && has_other_unit || return 1
    [ "$1" -le 1 ] || return 0
    [ -e $notes/replaces-etcd ] && ! running_program | grep -q '^/usr/bin/etcd'
}

after_install() {
    put_files_back
    # A unit file would hide an init script of the same name.
    if [ -e $notes/had-init-script ]; then rm -f $unit; fi
    exists /var/lib/etcd || install -d -o etcd -g etcd -m 700 /var/lib/etcd
    if [ -e $notes/had-no-settings ]; then choose_settings "$1"; fi
    if needs_guard "$1"; then
        mkdir -p "$(dirname $guard)"
        printf '[Unit]\nRefuseManualStop=yes\n' >$guard
        echo "kontiki: keeping the old package from stopping etcd.service; an error about that is harmless."
    fi
    reload_units
}

before_erase() {
    [ "$1" = 0 ] || return 0
    save_files && save_directories || return
    if has_other_unit; then return 0; fi
    systemctl --no-reload disable etcd.service >/dev/null 2>&1 || true
    if has_systemd; then systemctl stop etcd.service || true; fi
}

after_erase() {
    if [ "$1" = 0 ]; then
        put_directories_back
        put_files_back
        # rpm's own copy is not needed, and would be outdated by the time that an installation finds it.
        if [ -f $settings.rpmsave ] && [ "$(cat $settings.rpmsave)" = "$(cat $settings 2>/dev/null)" ]; then rm $settings.rpmsave; fi
    fi
    reload_units
    if [ "$1" = 0 ] || ! has_systemd || has_other_unit || ! is_ours /usr/bin/etcd; then return 0; fi
    # After an upgrade, the restart ends when the member serves, which takes a quorum. It goes on after the timeout.
    timeout 60 systemctl try-restart etcd.service || echo "kontiki: the member is not ready yet; see journalctl -u etcd" >&2
}

after_transaction() {
    if rm $guard 2>/dev/null; then
        rmdir --ignore-fail-on-non-empty "$(dirname $guard)"
        reload_units
    fi
    # When etcd's package is replaced, it disables the service.
    if [ -e $notes/was-enabled ] && ! is_enabled; then systemctl --quiet enable etcd.service || true; fi
    if has_other_unit; then report_other_unit; fi
    rm -rf $notes
}
