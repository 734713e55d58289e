"""Makes, replaces and moves aside a member's directories. It deletes nothing but its own staging directories.

It moves what a directory holds and never the directory, which may be a mount point or a link. A restore is staged inside each
directory, so that it takes its place by a rename.
"""

import fcntl
import os
import pwd
import re
import shutil
import subprocess
import time
import urllib.parse

from ansible.module_utils import kontiki_dirs as dirs
from ansible.module_utils.basic import AnsibleModule

STAGING = "restore.new"
# The prefix of what was moved aside within a mount point.
ASIDE = "aside."
LOCK_TIMEOUT_SECONDS = 30
# What the sandbox of kontiki.service makes read-only, or hides.
SANDBOXED = ("/usr", "/boot", "/efi", "/etc", "/dev")


class Refused(Exception):
    """The message says why, and what to do."""


def service_user():
    try:
        return pwd.getpwnam("etcd")
    except KeyError:
        return pwd.getpwuid(os.geteuid())


def chown(path):
    user = service_user()
    os.chown(path, user.pw_uid, user.pw_gid)


def sync(directory):
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def make_own(directory, shared=False):
    """Makes a directory for the service's user, or gives it one that is empty. A `shared` one must also be a disk of its own."""
    may_take = not shared or not os.path.exists(directory) or directory in dirs.mount_points()
    os.makedirs(directory, exist_ok=True)
    if may_take and set(dirs.names(directory)) <= {"lost+found"}:
        chown(directory)
        os.chmod(directory, 0o700)
    user = service_user()
    as_user = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": os.getgrouplist(user.pw_name, user.pw_gid)}
    if os.geteuid() == 0 and subprocess.run(["test", "-w", directory], check=False, **as_user).returncode != 0:
        raise Refused(f"the user {user.pw_name} can't write to {directory}: correct its owner, or the modes of its parents")


def prepared(_, data, wal):
    make_own(data)
    if wal and not any(name.endswith(".wal") for name in dirs.names(wal)):
        make_own(wal)
    return {"changed": False}


def archive(module, data, wal):
    """Makes the directory of --backup-url. A bucket needs nothing."""
    url = module.params["url"]
    if re.match(r"(s3|gs|az)://", url, re.IGNORECASE):
        return {"changed": False}
    file_url = re.fullmatch(r"file://(?:localhost)?(/.*)", url, re.IGNORECASE)
    path = urllib.parse.unquote(file_url[1]) if file_url else url
    if not os.path.isabs(path):
        raise Refused("backup_url must be an absolute path, or begin with file:///, s3://, gs:// or az://")
    directory = os.path.realpath(path)
    if any(dirs.within(directory, place) for place in SANDBOXED):
        raise Refused(f"the systemd unit can't write to {directory}: choose a backup_url outside {', '.join(SANDBOXED)}")
    if any(dirs.within(directory, place) for place in (data, wal) if place):
        raise Refused(f"{directory} would be lost with the member's data: choose a backup_url on a disk that all hosts share")
    existed = os.path.isdir(directory)
    make_own(directory, shared=True)
    return {"changed": not existed}


def unstaged(_, data, wal):
    found = [path for path in (os.path.join(place, STAGING) for place in (data, wal) if place) if os.path.isdir(path)]
    for path in found:
        shutil.rmtree(path)
    return {"changed": bool(found)}


def staging(module, data, wal):
    unstaged(module, data, wal)
    for directory in filter(None, (data, wal)):
        make_own(directory)
        os.mkdir(os.path.join(directory, STAGING), 0o700)
    return {"changed": True, "backup": os.path.join(data, STAGING, "backup.db"), "key_file": os.path.join(data, STAGING, "backup.key")}


def staged(module, data, wal):
    backup = os.path.join(data, STAGING, "backup.db")
    command = [module.get_bin_path("etcdutl", required=True), "snapshot", "restore", backup, *module.params["flags"]]
    command += ["--data-dir", os.path.join(data, STAGING, "data")]
    command += ["--wal-dir", os.path.join(wal, STAGING, "wal")] if wal else []
    key = os.path.join(data, STAGING, "backup.key")
    command += ["--backup-key-file", key] if os.path.exists(key) else []
    # An encrypted backup is decrypted into TMPDIR. Here it has the space, and only root can read it.
    environment = {"TMPDIR": os.path.join(data, STAGING)}
    status, _, err = module.run_command(command, environ_update=environment, expand_user_and_vars=False)
    if os.path.exists(key):
        os.remove(key)
    if status != 0:
        raise Refused((err.strip().splitlines() or [f"etcdutl exited with status {status}"])[-1])
    os.remove(backup)
    for directory in filter(None, (data, wal)):
        for parent, _, files in os.walk(os.path.join(directory, STAGING)):
            for path in [parent, *(os.path.join(parent, name) for name in files)]:
                chown(path)
    return {"changed": True}


def wait_until_stopped(data):
    """A server that runs has locked its backend."""
    deadline = time.monotonic() + LOCK_TIMEOUT_SECONDS
    while True:
        try:
            with open(os.path.join(data, "member", "kontiki", "LOCK"), "rb") as file:
                fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            return
        except FileNotFoundError:
            return
        except BlockingIOError:
            if time.monotonic() >= deadline:
                raise Refused(f"a server outside the systemd unit still uses {data}: stop it, and run the playbook again") from None
        time.sleep(0.2)


def move_aside(directory, entries):
    """Moves entries to DIRECTORY.SECONDS, or to DIRECTORY/aside.SECONDS if that would be another file system."""
    prefix = os.path.join(directory, ASIDE) if directory in dirs.mount_points() else directory + "."
    seconds = int(time.time())
    while os.path.lexists(f"{prefix}{seconds}"):
        seconds += 1
    target = f"{prefix}{seconds}"
    os.mkdir(target, 0o700)
    chown(target)
    sync(os.path.dirname(target))
    for name in entries:
        os.rename(os.path.join(directory, name), os.path.join(target, name))
    sync(target)
    sync(directory)
    return target


def set_aside(data, wal):
    """The WAL goes first: if this is interrupted, the server refuses to start on a backend without it."""
    wait_until_stopped(data)
    # Whatever else is there may be somebody else's, such as another member's directory.
    segments = [name for name in dirs.names(wal) if name.endswith((".wal", ".tmp", ".broken"))] if wal else []
    own = [name for name in dirs.names(data) if name in ("etcd.old", "member", "restore.part", "takeover.part")]
    own += [name for name in dirs.names(data) if name.startswith("etcd.old-")]
    return [move_aside(directory, entries) for directory, entries in ((wal, segments), (data, own)) if entries]


def aside(module, data, wal):
    moved = set_aside(data, wal)
    unstaged(module, data, wal)
    for directory, given in ((wal, module.params["wal"]), (data, module.params["data"])):
        if os.path.isdir(directory) and not (dirs.names(directory) or directory in dirs.mount_points() or os.path.islink(given)):
            os.rmdir(directory)
    return {"changed": bool(moved), "moved_to": moved}


def restored(module, data, wal):
    member = os.path.join(data, STAGING, "data", "member")
    if not os.path.isdir(member):
        raise Refused(f"{member} is gone: run the playbook again")
    moved = set_aside(data, wal)
    if wal:
        for name in os.listdir(os.path.join(wal, STAGING, "wal")):
            os.rename(os.path.join(wal, STAGING, "wal", name), os.path.join(wal, name))
        sync(wal)
    os.rename(member, os.path.join(data, "member"))
    sync(data)
    unstaged(module, data, wal)
    return {"changed": True, "moved_to": moved}


def main():
    states = {state.__name__: state for state in (prepared, archive, staging, staged, unstaged, restored, aside)}
    arguments = {
        "state": {"required": True, "choices": list(states)},
        "data": {"required": True},
        "wal": {"default": ""},
        "url": {"default": ""},
        "flags": {"type": "list", "elements": "str", "default": []},
    }
    module = AnsibleModule(arguments)
    os.umask(0o022)
    data, wal = (path and os.path.realpath(path) for path in (module.params["data"], module.params["wal"]))
    try:
        module.exit_json(**states[module.params["state"]](module, data, wal))
    except (OSError, Refused) as error:
        module.fail_json(msg=str(error))


if __name__ == "__main__":
    main()
