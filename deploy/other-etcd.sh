#!/bin/sh
# Tells the package's files and service from those of an etcd that an administrator has set up.
# The builds copy this text into the scripts of both packages, so it has no percent sign, which rpm would expand.

# is_ours PATH: whether this program or unit is the one that the package provides.
is_ours() {
    case "$(readlink -m "$1")" in
    /usr/bin/kontiki | */kontiki.service) return 0 ;;
    /lib/systemd/system/etcd.service | /usr/lib/systemd/system/etcd.service) grep -qs '^Description=Kontiki' "$1" ;;
    *) return 1 ;;
    esac
}

exists() { [ -e "$1" ] || [ -L "$1" ]; }

# Whether the name etcd.service stands for a unit that is not the package's. The first file in systemd's order decides.
has_other_unit() {
    for directory in /etc/systemd/system.control /run/systemd/system.control /run/systemd/transient /run/systemd/generator.early \
        /etc/systemd/system /etc/systemd/system.attached /run/systemd/system /run/systemd/system.attached /run/systemd/generator \
        /usr/local/lib/systemd/system /lib/systemd/system /usr/lib/systemd/system /run/systemd/generator.late; do
        [ -e $directory/etcd.service ] || continue
        if is_ours $directory/etcd.service; then return 1; fi
        return 0
    done
    # systemd makes a unit of an init script.
    [ -x /etc/init.d/etcd ]
}

# Prints the path of the program that etcd.service runs, with " (deleted)" if that file has been replaced since.
running_program() {
    readlink "/proc/$(systemctl show --property MainPID etcd.service 2>/dev/null | cut -d= -f2)/exe" || true
}

report_other_unit() {
    echo "kontiki: etcd.service is not this package's unit, and is left alone."
    case "$(running_program)" in
    /usr/bin/kontiki*deleted*) echo "kontiki: It still runs the previous Kontiki. To upgrade it, run: systemctl restart etcd" ;;
    esac
}
