"""Decides what a playbook does, from what kontiki_facts found on all hosts. It does no I/O.

Each plan either says what to do or raises Refused. A host that could not be inspected is unknown: it is never taken for
empty, for new or for live.
"""

import enum
import hashlib
import re


class Refused(Exception):
    """The message says why, and what to do."""


class Stage(enum.IntEnum):
    """Which CAs a member uses on its peer port. separate-cas.yml takes all members through the stages in order.

                    trusts          its certificate is from
        shared      the client CA   the client CA
        trusting    both CAs        the client CA
        presenting  both CAs        the peer CA
        separate    the peer CA     the peer CA

    Two members can connect only if their stages differ by at most one.
    """

    shared = 0
    trusting = 1
    presenting = 2
    separate = 3


def contains(bundle, certificate):
    return bool(certificate.strip()) and "".join(certificate.split()) in "".join(bundle.split())


def quorum(voters):
    return voters // 2 + 1


class Cluster:
    def __init__(self, results, peer_urls, local):
        self.peer_urls = peer_urls
        self.local = local
        self.hosts = {result["item"]: result["host"] for result in results if "host" in result}
        self.unknown = {result["item"]: result.get("msg", "no result") for result in results if "host" not in result}
        self.running = {name: host["status"] for name, host in self.hosts.items() if host["status"]}
        # Those that served a linearizable read, the leader first.
        self.live = [name for name in self.running if self.hosts[name]["members"] is not None]
        self.live.sort(key=lambda name: self.running[name]["id"] != self.running[name]["leader"])
        self.members = self.hosts[self.live[0]]["members"] if self.live else []
        self.stages = {name: Stage[host["stage"]] for name, host in self.hosts.items() if host["stage"]}

    def require_known(self, names):
        for name in names:
            if name in self.unknown:
                raise Refused(f"{name} could not be inspected: {self.unknown[name]}")

    def require_usable(self, names):
        self.require_known(names)
        for name in names:
            if not re.fullmatch(r"[\w@+:.-]+", name) or name[0] in ".-":
                raise Refused(f"{name!r} is not a valid member name: use letters, digits, dots and hyphens")
            if self.hosts[name]["problem"]:
                raise Refused(f"{name}: {self.hosts[name]['problem']}")

    def require_all(self, targets):
        if set(targets) != set(self.peer_urls):
            raise Refused("this playbook runs on all hosts of the inventory: leave out --limit")

    def require_one_cluster(self):
        clusters = {name: status["cluster"] for name, status in self.running.items()}
        if len(set(clusters.values())) > 1:
            listed = ", ".join(f"{name} in {cluster}" for name, cluster in clusters.items())
            raise Refused(f"the hosts are in different clusters ({listed}): correct the inventory, or stop the stray member")

    def require_ca(self):
        """Refuses to issue certificates that the members would not trust."""
        for name, host in self.hosts.items():
            if host["ca"] and not contains(host["ca"], self.local["ca"]):
                raise Refused(f"the CA that {name} trusts is not in the vault: set `vault` to the one that this cluster was created with")

    def require_peer_ca(self):
        """Refuses to issue peer certificates that the members would not trust, or to replace a lost peer CA with a new one."""
        for name, stage in self.stages.items():
            trusted = self.hosts[name]["peer_ca"]
            if stage != Stage.shared and trusted and not contains(trusted, self.local["peer_ca"]):
                raise Refused(f"the peer CA that {name} trusts is not in the vault: set `vault` to the one that has its peer-ca.crt")

    def require_certificates(self, names):
        if not all(self.hosts[name]["has_certificate"] for name in names):
            self.require_ca()
        if any(self.needs_peer_files(name) for name in names):
            self.require_peer_ca()

    def stage(self):
        """Returns the stage for a host that joins. It fits the unknown hosts too, which are within one stage of any member."""
        with_data = [name for name in self.stages if self.hosts[name]["contents"] == "member"]
        # A host that was deleted keeps its settings, so those count only if nothing better is known.
        for names in (self.live, with_data, self.stages):
            stages = [self.stages[name] for name in names if name in self.stages]
            if stages:
                return max(stages)
        # Peer files in `settings` are made to fit ca.crt and member.crt, or replace them.
        if any(host["peer_flags_wanted"] for host in self.hosts.values()):
            return Stage.shared
        return Stage.separate

    def stage_of(self, name):
        """Returns the stage that a playbook leaves a host at. A member keeps its own, unless that cuts it off from the others."""
        host = self.hosts[name]
        own = self.stages.get(name)
        if own is None:
            return self.stage()
        if host["peer_flags_wanted"] or (host["contents"] == "member" and abs(own - self.stage()) <= 1):
            return own
        return self.stage()

    def needs_peer_files(self, name):
        stage = self.stage_of(name)
        return stage != Stage.shared and (stage != self.stages.get(name) or not self.hosts[name]["has_peer_certificate"])

    def notice(self):
        """Returns the advice for a cluster that admits clients' certificates on its peer port, or else ""."""
        exposed = [
            name
            for name, host in self.hosts.items()
            if self.stage_of(name) != Stage.separate and "peer-trusted-ca-file" not in host["peer_flags_wanted"]
        ]
        if not exposed:
            return ""
        danger = f"The peer port of {', '.join(exposed)} admits any client's certificate, and users and roles do not apply there"
        if self.stage() == Stage.shared:
            return f"This cluster has one CA. {danger}: run separate-cas.yml"
        return f"The move to two CAs is unfinished. {danger}: run separate-cas.yml again"

    def backup_keys(self):
        """Returns the SHA-256 of each key in `backup_key`. The first key encrypts."""
        if not self.local["has_backup_key"]:
            return []
        lines = [line.strip() for line in self.local["backup_key"].splitlines()]
        keys = [line for line in lines if line and not line.startswith("#")]
        if not keys or not all(re.fullmatch(r"AGE-SECRET-KEY-1[0-9A-Z]{58}", key) for key in keys):
            raise Refused("backup_key is not a file of AGE-SECRET-KEY lines on the machine that runs Ansible")
        return [hashlib.sha256(key.encode()).hexdigest() for key in keys]

    def require_encryption(self, names):
        """Refuses `backup_key` for a release that would ignore it, and upload plain copies."""
        if not self.backup_keys():
            return
        for name in names:
            if not self.hosts[name]["can_encrypt"]:
                raise Refused(f"the release on {name} can't encrypt backups: first run upgrade.yml with -e backup_key=")

    def require_archive_key(self):
        """Refuses a key for the continuous backup with which a member would write objects that another can't read."""
        if not self.local["backup_url"]:
            return
        self.require_encryption([name for name, host in self.hosts.items() if host["contents"] == "member"])
        keys = self.backup_keys()
        for name, host in self.hosts.items():
            if keys and host["contents"] == "member" and host["backup_keys"] and keys[0] not in host["backup_keys"]:
                raise Refused(
                    f"{name} lacks the first key of backup_key, which encrypts. Put the key in use first and the new key last, "
                    "and run restart.yml. After that the new key can be first"
                )

    def strangers(self):
        """Returns the IDs of the members that no host of the inventory matches."""
        known = {member["id"] for name in self.peer_urls for member in self.candidates(name)}
        return [member["id"] for member in self.members if member["id"] not in known]

    def other(self, targets):
        """Returns a live host that the play leaves alone."""
        if set(targets) >= set(self.peer_urls):
            raise Refused("specify the target hosts with --limit HOST")
        self.require_one_cluster()
        for name in self.live:
            if name not in targets:
                return name
        raise Refused(f"no other member responds with a quorum ({self.errors()})")

    def errors(self):
        errors = {**self.unknown, **{name: host["error"] for name, host in self.hosts.items() if host["error"]}}
        return "; ".join(f"{name}: {error}" for name, error in errors.items())

    def candidates(self, name):
        own_id = self.running.get(name, {}).get("id")
        return [m for m in self.members if m["id"] == own_id or m["name"] == name or self.peer_urls[name] in m["peer_urls"]]

    def member(self, name):
        """Returns the host's member, or None if the cluster lists none with its ID, its name or its peer URL."""
        found = self.candidates(name)
        if len(found) > 1 or any(member["name"] != name and member["name"] in self.peer_urls for member in found):
            listed = " and ".join(f"{member['id']} ({member['name']}, {','.join(member['peer_urls'])})" for member in found)
            raise Refused(f"{name} at {self.peer_urls[name]} matches the member {listed}: correct the inventory")
        return found[0] if found else None

    def voters(self):
        return {member["id"] for member in self.members if not member["learner"]}

    def live_ids(self):
        return {self.running[name]["id"] for name in self.live}

    def may_join(self, name):
        """Refuses a host without data whose member has run before: it has forgotten its votes."""
        member = self.member(name)
        if member and member["client_urls"] and self.hosts[name]["contents"] != "member":
            raise Refused(
                f"{name} is a member but has no data in {self.hosts[name]['data']}. Mount its disk, or replace it: "
                f"delete.yml --limit {name}, then add.yml --limit {name}"
            )
        if member and self.hosts[name]["contents"] != "member" and self.peer_urls[name] not in member["peer_urls"]:
            raise Refused(f"the cluster expects {name} at {','.join(member['peer_urls'])}: correct the inventory")


def create(cluster, targets):
    cluster.require_usable(cluster.peer_urls)
    cluster.require_one_cluster()
    cluster.require_certificates(targets)
    cluster.require_archive_key()
    with_data = [name for name, host in cluster.hosts.items() if host["contents"] == "member" or name in cluster.running]
    if not with_data:
        cluster.require_all(targets)
        former = [name for name, host in cluster.hosts.items() if host["state"] == "existing"]
        if former:
            raise Refused(
                f"{', '.join(former)} belonged to a cluster, but no host has data. Mount the disks, or run restore.yml. "
                "For a new, empty cluster, delete /etc/default/etcd there first"
            )
        return {"state": "new"}
    for name in targets:
        if cluster.live:
            cluster.may_join(name)
            if not cluster.member(name) or cluster.member(name)["learner"]:
                raise Refused(f"the cluster exists, and {name} is not a voting member: run add.yml --limit {name}")
        elif cluster.hosts[name]["contents"] == "none":
            raise Refused(
                f"a cluster's data is on {', '.join(with_data)}, but none on {name}, and no member responds with a quorum "
                f"({cluster.errors()}). Start the members that have data; if they are too few, run restore.yml"
            )
    return {"state": "existing"}


def add(cluster, targets):
    other = cluster.other(targets)
    cluster.require_usable(targets)
    cluster.require_certificates(targets)
    cluster.require_archive_key()
    if cluster.local["backup_url"] and cluster.hosts[other]["backup_keys"] and not cluster.backup_keys():
        raise Refused(f"{other} encrypts its continuous backup, and a new member needs the key: set backup_key")
    for name in targets:
        cluster.may_join(name)
        member = cluster.member(name)
        if member and cluster.peer_urls[name] not in member["peer_urls"]:
            raise Refused(f"{name} is already a member, at {','.join(member['peer_urls'])}: correct the inventory")
        if not member and cluster.hosts[name]["contents"] != "none":
            raise Refused(
                f"{name} is not a member but has data in {cluster.hosts[name]['data']}: delete.yml --limit {name} moves it aside"
            )
    return {"other": other}


def delete(cluster, targets):
    other = cluster.other(targets)
    cluster.require_usable([name for name in targets if name in cluster.hosts])
    voters, ids = cluster.voters(), {}
    strangers = cluster.strangers()
    for name in targets:
        member = cluster.member(name)
        ids[name] = member["id"] if member else ""
        if not member and strangers and cluster.hosts.get(name, {}).get("contents") != "none":
            raise Refused(
                f"no member has the name or the peer URL of {name}, but it may be {' or '.join(strangers)}, which no host of the "
                "inventory matches: compare the inventory with `etcdctl member list`"
            )
        if ids[name] in voters:
            voters = voters - {ids[name]}
            live = len(voters & cluster.live_ids())
            if live < quorum(len(voters)):
                raise Refused(
                    f"without {name}, only {live} of {len(voters)} voters would be live, leaving no quorum ({cluster.errors()}). "
                    "Repair or delete the members that are down first"
                )
    return {"other": other, "ids": ids}


def restore(cluster, targets):
    cluster.require_all(targets)
    cluster.require_usable(targets)
    # After a disaster, some machines may be new.
    blank = [name for name, host in cluster.hosts.items() if not host["has_tools"] or (host["has_package"] and not host["configured"])]
    cluster.require_certificates(blank)
    cluster.require_encryption([name for name in targets if name not in blank])
    if any(cluster.needs_peer_files(name) for name in targets):
        cluster.require_peer_ca()
    return {"blank": blank}


def backup(cluster, targets):
    cluster.require_one_cluster()
    # Without a quorum a backup is needed most. The member with the longest log has lost the least.
    voters = [name for name, status in cluster.running.items() if not status["learner"]]
    sources = sorted(cluster.live, key=lambda name: name not in targets)
    sources = sources or sorted(voters, key=lambda name: -cluster.running[name]["index"])
    if not sources:
        raise Refused(f"no member responds ({cluster.errors()})")
    cluster.require_encryption(sources[:1])
    return {"source": sources[0], "current": bool(cluster.live)}


def upgrade(cluster, targets):
    cluster.require_known(targets)
    cluster.require_one_cluster()
    voters = cluster.voters()
    for name in targets:
        if cluster.live and not cluster.member(name):
            raise Refused(f"{name} is not a member: run add.yml, or take it out of the inventory")
        if name in cluster.live:
            live = len(voters & cluster.live_ids() - {cluster.running[name]["id"]})
            # One or two voters have no quorum during any restart.
            if live < min(quorum(len(voters)), len(voters) - 1):
                raise Refused(
                    f"restarting {name} would cause quorum loss ({cluster.errors()}). "
                    "Repair the members that are down first, or run this playbook for them alone with --limit"
                )
    return {}


def restart(cluster, targets):
    cluster.require_usable(targets)
    for name in targets:
        if cluster.hosts[name]["contents"] != "member":
            raise Refused(f"{name} has no member's data in {cluster.hosts[name]['data']}: mount its disk, or leave it out with --limit")
        if cluster.needs_peer_files(name):
            cluster.require_peer_ca()
    cluster.require_archive_key()
    return upgrade(cluster, targets)


def copy_v2(cluster, targets):
    cluster.require_one_cluster()
    if not cluster.live:
        raise Refused(f"no member responds with a quorum ({cluster.errors()})")
    return {"source": min(cluster.live, key=lambda name: name not in targets)}


def certificates(cluster, _):
    cluster.require_ca()
    cluster.require_peer_ca()
    return {}


def separate_cas(cluster, targets):
    """Checks that all members can be moved. Some may be stopped, because an earlier run was interrupted."""
    cluster.require_all(targets)
    cluster.require_usable(targets)
    cluster.require_one_cluster()
    for name, host in cluster.hosts.items():
        if host["contents"] != "member" or (cluster.live and not cluster.member(name)):
            raise Refused(f"{name} is not a member with data in {host['data']}: run add.yml, or take it out of the inventory")
        own_flags = host["peer_flags_wanted"] + host["peer_flags_edited"]
        if own_flags:
            raise Refused(f"{name} has its own --{own_flags[0]}, but this playbook moves only the files that the playbooks manage")
        if not host["configured"] or {host["stage"], host["stage_at_start"]} != {cluster.stage_of(name).name}:
            raise Refused(f"the settings of {name} do not fit the other members: run restart.yml --limit {name}")
    if cluster.strangers():
        raise Refused(f"the member {cluster.strangers()[0]} is not in the inventory, and would be cut off: list it there, or remove it")
    cluster.require_ca()
    cluster.require_peer_ca()
    return {"slowest": min(cluster.stages.values()).name}


def separate_cas_step(cluster, targets):
    """Checks the cluster before `targets` go to their next stage."""
    decided = separate_cas(cluster, list(cluster.peer_urls))
    if not cluster.live or set(cluster.running) != set(cluster.peer_urls):
        raise Refused(f"the move needs all members, and a quorum ({cluster.errors()}). Repair them, and run this playbook again")
    upgrade(cluster, targets)
    return decided


RULES = (create, add, delete, restore, backup, upgrade, restart, copy_v2, certificates, separate_cas, separate_cas_step)


def plan(results, playbook, targets, peer_urls, local):
    """Returns the playbook's plan with the facts of each host, or the reason to refuse.

    `local` is what the machine that runs Ansible has: `backup_url`, `has_backup_key`, and the contents of the files `ca`, `peer_ca`
    and `backup_key`, which are empty if a file is missing.
    """
    cluster = Cluster(results, peer_urls, local)
    decide = {rule.__name__: rule for rule in RULES}[playbook]
    try:
        decided = decide(cluster, targets)
    except Refused as refusal:
        return {"refusal": str(refusal)}
    return {
        "refusal": "",
        "notice": "" if decide in (separate_cas, separate_cas_step) else cluster.notice(),
        "hosts": cluster.hosts,
        "unknown": cluster.unknown,
        "stages": {name: cluster.stage_of(name).name for name in cluster.hosts},
        "need_peer_files": [name for name in cluster.hosts if cluster.needs_peer_files(name)],
        **decided,
    }


class FilterModule:
    def filters(self):
        return {"kontiki_plan": plan}
