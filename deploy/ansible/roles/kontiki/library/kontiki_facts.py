"""Reports what a host has on its disks and what its member responds. It changes nothing."""

import hashlib
import os

from ansible.module_utils import kontiki_ctl as ctl
from ansible.module_utils import kontiki_dirs as dirs
from ansible.module_utils import kontiki_peers as peers
from ansible.module_utils.basic import AnsibleModule


def on_disk(data, wanted):
    """`data` and `wanted` are the inventory's data directory and settings."""
    actual = dirs.read_settings()
    data, wal = dirs.directories(wanted, data)
    used_data, used_wal = (data, wal) if actual is None else dirs.directories(actual, dirs.DEFAULT_DATA)
    # The WAL directory may have been given to one run only, with -e.
    inherits_wal = not wal and dirs.same(data, used_data)
    wal = used_wal if inherits_wal else wal
    agree = dirs.same(data, used_data) and (wal == used_wal or bool(wal and used_wal and dirs.same(wal, used_wal)))

    member, mounts = os.path.realpath(os.path.join(data, "member")), dirs.mount_points()
    problem = ""
    if not all(os.path.isabs(path) and os.path.realpath(path) != "/" for path in (data, wal) if path):
        problem = f"the data directory and the WAL directory must be absolute paths other than /, not {data!r} and {wal!r}"
    elif dirs.option(actual or {}, "config-file") or dirs.option(wanted, "config-file"):
        problem = "the member uses a configuration file, but the playbooks only support environment variables"
    elif not agree and dirs.contents(used_data, used_wal) != "none":
        problem = (
            f"{dirs.SETTINGS} sets the data directory {used_data} and the WAL directory {used_wal or '(default)'}, "
            f"but the inventory sets {data} and {wal or '(default)'}: correct `data` and `settings`"
        )
    elif wal and (dirs.within(os.path.realpath(data), os.path.realpath(wal)) or dirs.within(os.path.realpath(wal), member)):
        problem = f"the WAL directory {wal} must not contain the data directory or be inside its `member` directory"
    elif os.path.islink(os.path.join(data, "member")) or any(dirs.within(mount, member) for mount in mounts):
        problem = f"{data}/member is a symlink, or contains a mount point: mount the disk at {data}, or set ETCD_WAL_DIR"
    return {
        "data": data,
        "wal": wal,
        "inherits_wal": bool(wal) and inherits_wal,
        "contents": dirs.contents(data, wal),
        "configured": agree and "ETCD_NAME" in (actual or {}),
        "state": dirs.option(actual or {}, "initial-cluster-state"),
        "problem": problem,
    }


def from_member(module):
    facts = {"status": None, "members": None, "error": ""}
    try:
        facts["status"] = ctl.status(module)
        if not facts["status"]["learner"]:
            facts["members"] = ctl.members(module)
    except ctl.CtlError as error:
        facts["error"] = str(error)
    return facts


def read(path):
    try:
        with open(path, encoding="ascii", errors="replace") as file:
            return file.read()
    except FileNotFoundError:
        return ""


def backup_keys(tls, actual):
    """Returns the SHA-256 of each key that the playbooks gave the member for its continuous backup."""
    path = os.path.join(tls, "backup.key")
    if not dirs.same(dirs.option(actual, "backup-key-file"), path):
        return []
    return [hashlib.sha256(word.encode()).hexdigest() for word in read(path).split() if word.startswith("AGE-SECRET-KEY-")]


def can_encrypt(module):
    program = module.get_bin_path("etcdutl")
    return bool(program) and "--backup-key-file" in module.run_command([program, "verify", "--help"])[1]


def main():
    arguments = {
        "data": {"required": True},
        "settings": {"type": "dict", "default": {}},
        "tls": {"required": True},
        "request": {"type": "bool", "default": True},
        "encrypt": {"type": "bool", "default": False},
    }
    module = AnsibleModule(arguments, supports_check_mode=True)
    tls = module.params["tls"]
    try:
        actual = dirs.read_settings() or {}
        facts = on_disk(module.params["data"], module.params["settings"])
        facts.update(peers.facts(module, tls, actual, module.params["settings"], facts["contents"] == "member"))
        facts["ca"] = read(os.path.join(tls, "ca.crt"))
        facts["peer_ca"] = read(os.path.join(tls, "peer-ca.crt"))
        facts["backup_keys"] = backup_keys(tls, actual)
    except (OSError, ValueError) as error:
        module.fail_json(msg=str(error))
    facts["has_certificate"] = os.path.exists(os.path.join(tls, "member.crt"))
    facts["has_package"] = os.path.exists("/lib/systemd/system/kontiki.service")
    facts["has_tools"] = bool(module.get_bin_path("etcdutl"))
    facts["can_encrypt"] = module.params["encrypt"] and can_encrypt(module)
    facts.update(from_member(module) if module.params["request"] else {"status": None, "members": None, "error": ""})
    module.exit_json(changed=False, host=facts)


if __name__ == "__main__":
    main()
