"""Finds out which CAs a member uses on its peer port. The plan's `Stage` explains the stages."""

import os

from ansible.module_utils import kontiki_dirs as dirs

TRUSTED = "peer-trusted-ca-file"
CERTIFICATE = "peer-cert-file"
# The files that the playbooks put into each flag, at one stage or another.
FILES = {
    TRUSTED: ("ca.crt", "both-cas.crt", "peer-ca.crt"),
    CERTIFICATE: ("member.crt", "peer.crt"),
    "peer-key-file": ("member.key", "peer.key"),
    "peer-client-cert-file": (),
    "peer-client-key-file": (),
}


def running_settings(module):
    """Returns the variables of the running member, or None if no member runs with a CA for peers."""
    systemctl = module.get_bin_path("systemctl")
    if not systemctl:
        return None
    pid = module.run_command([systemctl, "show", "--value", "--property=MainPID", "kontiki"])[1].strip()
    try:
        with open(f"/proc/{int(pid)}/environ", encoding="utf-8", errors="replace") as file:
            settings = dict(variable.split("=", 1) for variable in file.read().split("\0") if "=" in variable)
    except (OSError, ValueError):
        return None
    return settings if dirs.option(settings, TRUSTED) else None


def stage_in_transit(tls):
    return "trusting" if os.path.islink(os.path.join(tls, "peer.crt")) else "presenting"


def stage(tls, actual, wanted, has_data):
    """Returns the host's stage, or "" if it is yet to be set up. `actual` are its settings, and `wanted` the inventory's."""
    if "ETCD_NAME" in actual:
        # An operator's own files may have the same names as ours.
        used = [os.path.basename(dirs.option(actual, flag)) for flag in (TRUSTED, CERTIFICATE) if not dirs.option(wanted, flag)]
    elif has_data:
        # The settings are lost, but the member must get back what it had.
        used = dirs.names(tls)
    else:
        return ""
    if "both-cas.crt" in used:
        return stage_in_transit(tls)
    return "separate" if "peer-ca.crt" in used or "peer.crt" in used else "shared"


def facts(module, tls, actual, wanted, has_data):
    edited = []
    for flag, names in FILES.items():
        path = dirs.option(actual, flag)
        in_arguments = dirs.option({"DAEMON_ARGS": actual.get("DAEMON_ARGS")}, flag)
        if in_arguments or (path and not any(dirs.same(path, os.path.join(tls, name)) for name in names)):
            edited.append(flag)
    return {
        # Release 0.5's create.yml puts the settings back to one CA, and leaves the member running with two.
        "stage": stage(tls, running_settings(module) or actual, wanted, has_data),
        "stage_at_start": stage(tls, actual, wanted, has_data),
        # The flags that the inventory sets, and those that have other files than ours on the host.
        "peer_flags_wanted": [flag for flag in FILES if dirs.option(wanted, flag)],
        "peer_flags_edited": edited,
        "has_peer_certificate": os.path.exists(os.path.join(tls, "peer.crt")),
    }
