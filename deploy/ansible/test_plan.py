"""The playbooks' decisions, for states that would take long to set up on machines. `test` runs this."""

import hashlib
import itertools
import os
import sys
import unittest

sys.path.insert(0, os.path.join(os.path.dirname(__file__), "roles", "kontiki", "filter_plugins"))
from kontiki_plan import plan

# What each word says of a host: its data, its setting of the state, and how the cluster lists it.
HOSTS = {
    "live": ("member", "existing", "started"),
    "cut-off": ("member", "existing", "started"),
    "down": ("member", "existing", "started"),
    "unreachable": (None, None, "started"),
    "wiped": ("none", "existing", "started"),
    "reinstalled": ("none", "", "started"),
    "unstarted": ("none", "new", "unstarted"),
    "bootstrapping": ("bootstrap", "new", "unstarted"),
    "blank": ("none", "", None),
    "removed": ("member", "existing", None),
    "foreign": ("member", "existing", None),
    "renamed": ("member", "existing", "renamed"),
}
STAGES = ("shared", "trusting", "presenting", "separate")
OLD_KEY = "AGE-SECRET-KEY-1" + "Q" * 58
NEW_KEY = "AGE-SECRET-KEY-1" + "P" * 58


def decide(playbook, words, limit="", facts=None, **local):
    """Each word is a host: KIND, or KIND:STAGE. `facts` replaces facts of some hosts, and `local` what the controller has."""
    kinds = {}
    stages = {}
    for number, word in enumerate(words.split(), 1):
        kind, _, stage = word.partition(":")
        kinds[f"m{number}"] = kind
        stages[f"m{number}"] = stage or ("separate" if HOSTS[kind][1] else "")
    urls = {name: f"https://{name}:2380" for name in kinds}
    members = [
        {
            "id": f"id-{name}",
            "name": name if listed == "started" else "",
            "peer_urls": ["https://elsewhere:2380" if listed == "renamed" else urls[name]],
            "client_urls": [] if listed == "unstarted" else [f"https://{name}:2379"],
            "learner": False,
        }
        for name, kind in kinds.items()
        if (listed := HOSTS[kind][2])
    ]
    results = []
    for name, kind in kinds.items():
        contents, state, _ = HOSTS[kind]
        status = {"id": f"id-{name}", "cluster": "b" if kind == "foreign" else "a", "leader": "", "learner": False, "index": 1}
        host = {
            "contents": contents,
            "state": state,
            "status": status if kind in ("live", "cut-off", "foreign") else None,
            "members": members if kind in ("live", "foreign") else None,
            **dict.fromkeys(("data", "problem", "error", "ca"), ""),
            **dict.fromkeys(("has_certificate", "has_package", "has_tools", "configured"), kind != "blank"),
            "stage": stages[name],
            "stage_at_start": stages[name],
            "has_peer_certificate": stages[name] in STAGES[1:],
            "peer_ca": "PEER CA" if stages[name] in STAGES[1:] else "",
            "peer_flags_wanted": [],
            "peer_flags_edited": [],
            "backup_keys": [],
            "can_encrypt": True,
            **(facts or {}).get(name, {}),
        }
        results.append({"item": name, "host": host} if contents else {"item": name, "msg": "no route"})
    local = {"ca": "", "peer_ca": "PEER CA", "backup_url": "", "backup_key": "", "has_backup_key": "backup_key" in local, **local}
    return plan(results, playbook, limit.split() or list(kinds), urls, local)


class Plans(unittest.TestCase):
    def test_refusals(self):
        for playbook, hosts, limit, reason in [
            ("create", "blank blank unreachable", "", "m3 could not be inspected"),
            ("create", "blank blank blank", "m1 m2", "leave out --limit"),
            ("create", "live live reinstalled", "", "m3 is a member but has no data"),
            ("create", "down reinstalled reinstalled", "", "run restore.yml"),
            ("create", "down reinstalled reinstalled", "m2 m3", "run restore.yml"),
            ("create", "wiped wiped wiped", "", "belonged to a cluster"),
            ("create", "live live blank", "", "run add.yml --limit m3"),
            ("add", "live live blank", "", "--limit HOST"),
            ("add", "cut-off down blank", "m3", "no other member responds"),
            ("add", "live live wiped", "m3", "m3 is a member but has no data"),
            ("add", "live live removed", "m3", "moves it aside"),
            ("delete", "down live live", "m3", "only 1 of 2 voters"),
            ("delete", "unreachable live live", "m3", "only 1 of 2 voters"),
            ("delete", "live live live live down", "m2 m3 m4", "without m4, only 1 of 2"),
            ("delete", "cut-off unreachable down", "m3", "no other member responds"),
            ("delete", "live live foreign", "m3", "different clusters"),
            ("delete", "live live renamed", "m3", "it may be id-m3"),
            ("restore", "live live unreachable", "", "m3 could not be inspected"),
            ("restore", "live live live", "m1", "leave out --limit"),
            ("backup", "down unreachable down", "", "no member responds"),
            ("upgrade", "live down live", "", "would cause quorum loss"),
            ("upgrade", "live live removed", "", "m3 is not a member"),
            ("restart", "live down live", "m1", "would cause quorum loss"),
            ("restart", "live live wiped", "m3", "m3 has no member's data"),
            ("copy_v2", "cut-off down down", "", "no member responds with a quorum"),
        ]:
            with self.subTest(playbook=playbook, hosts=hosts, limit=limit):
                self.assertIn(reason, decide(playbook, hosts, limit)["refusal"])

    def test_plans(self):
        for playbook, hosts, limit, expected in [
            ("create", "blank blank blank", "", {"state": "new"}),
            ("create", "bootstrapping unstarted blank", "", {"state": "new"}),
            ("create", "live live unstarted", "", {"state": "existing"}),
            ("create", "down down down", "", {"state": "existing"}),
            ("add", "unreachable live live blank", "m4", {"other": "m2"}),
            ("add", "live live live", "m3", {"other": "m1"}),
            ("delete", "down live live live live", "m5", {"other": "m2", "ids": {"m5": "id-m5"}}),
            ("delete", "live live unreachable", "m3", {"ids": {"m3": "id-m3"}}),
            ("delete", "live live removed", "m3", {"ids": {"m3": ""}}),
            ("restore", "cut-off wiped blank", "", {"blank": ["m3"]}),
            ("backup", "cut-off live live", "", {"source": "m2", "current": True}),
            ("backup", "down cut-off down", "", {"source": "m2", "current": False}),
            ("upgrade", "live down live", "m2", {}),
            ("upgrade", "live", "", {}),
            ("restart", "live down live", "m2", {}),
            ("copy_v2", "down live live", "", {"source": "m2"}),
        ]:
            with self.subTest(playbook=playbook, hosts=hosts, limit=limit):
                decided = decide(playbook, hosts, limit)
                self.assertEqual(decided["refusal"], "")
                self.assertEqual({name: decided[name] for name in expected}, expected)


def states_of_a_move():
    """Yields the stages of three members at each point where a move can be interrupted, in any order of the hosts."""
    for earlier, later in itertools.pairwise(STAGES):
        yield from itertools.product((earlier, later), repeat=3)


class TwoCas(unittest.TestCase):
    def assert_connected(self, stages):
        positions = [STAGES.index(stage) for stage in stages]
        self.assertLessEqual(max(positions) - min(positions), 1, stages)

    def test_new_cluster_gets_two_cas(self):
        for playbook in ("create", "restore"):
            decided = decide(playbook, "blank blank", peer_ca="")
            self.assertEqual(decided["stages"], {"m1": "separate", "m2": "separate"})
            self.assertEqual(decided["need_peer_files"], ["m1", "m2"])
            self.assertEqual(decided["notice"], "")

    def test_bootstrap_that_began_with_one_ca_ends_with_one(self):
        decided = decide("create", "bootstrapping:shared blank", peer_ca="")
        self.assertEqual(decided["stages"], {"m1": "shared", "m2": "shared"})

    def test_other_playbooks_leave_each_member_at_its_stage(self):
        playbooks = ("create", "restore", "backup", "upgrade", "restart", "copy_v2", "certificates")
        for playbook, stages in itertools.product(playbooks, states_of_a_move()):
            with self.subTest(playbook=playbook, stages=stages):
                decided = decide(playbook, " ".join(f"live:{stage}" for stage in stages))
                self.assertEqual(tuple(decided["stages"].values()), stages)
                self.assertEqual(decided["need_peer_files"], [])
                self.assertEqual("run separate-cas.yml" in decided["notice"], set(stages) != {"separate"})

    def test_one_ca_needs_no_peer_ca_in_the_vault(self):
        for playbook, limit in (("add", "m3"), ("restore", ""), ("certificates", "")):
            decided = decide(playbook, "live:shared live:shared blank", limit, peer_ca="")
            self.assertEqual(decided["stages"]["m3"], "shared")
            self.assertEqual(decided["need_peer_files"], [])

    def test_added_host_fits_all_members_even_an_unreachable_one(self):
        # A host that was deleted earlier still has the settings of that time.
        for stages, former in itertools.product(states_of_a_move(), ("", *STAGES)):
            with self.subTest(stages=stages, former=former):
                decided = decide("add", f"live:{stages[0]} live:{stages[1]} unreachable blank:{former}", "m4")
                self.assert_connected([*stages, decided["stages"]["m4"]])

    def test_restored_hosts_fit_each_other(self):
        for stages, former in itertools.product(states_of_a_move(), ("", *STAGES)):
            with self.subTest(stages=stages, former=former):
                decided = decide("restore", f"down:{stages[0]} down:{stages[1]} wiped:{stages[2]} blank:{former}")
                self.assert_connected(decided["stages"].values())

    def test_restart_repairs_a_member_that_missed_the_move(self):
        hosts = "cut-off:shared live live"
        self.assertIn("run restart.yml --limit m1", decide("separate_cas", hosts)["refusal"])
        decided = decide("restart", hosts, "m1")
        self.assertEqual(decided["stages"]["m1"], "separate")
        self.assertEqual(decided["need_peer_files"], ["m1"])

    def test_running_member_counts_and_not_its_reverted_settings(self):
        facts = {name: {"stage_at_start": "shared"} for name in ("m1", "m2")}
        self.assertIn("run restart.yml --limit m1", decide("separate_cas", "live live", facts=facts)["refusal"])
        self.assertEqual(decide("restart", "live live", facts=facts)["stages"], {"m1": "separate", "m2": "separate"})

    def test_operators_own_peer_files_are_left_alone(self):
        own = {"peer_flags_wanted": ["peer-trusted-ca-file"], "peer_ca": "THEIR CA"}
        facts = {"m1": own, "m2": own}
        for playbook, hosts in (("create", "blank blank"), ("certificates", "live:shared live:shared")):
            decided = decide(playbook, hosts, facts=facts, peer_ca="")
            self.assertEqual(decided["stages"], {"m1": "shared", "m2": "shared"})
            self.assertEqual(decided["notice"], "")
        self.assertIn("its own --peer-trusted-ca-file", decide("separate_cas", "live:shared live:shared", facts=facts)["refusal"])

    def test_move_resumes_at_any_point_with_a_stopped_member(self):
        for stages in states_of_a_move():
            decided = decide("separate_cas", f"live:{stages[0]} down:{stages[1]} live:{stages[2]}")
            self.assertEqual(decided["slowest"], min(stages, key=STAGES.index))

    def test_move_refusals(self):
        for playbook, hosts, limit, reason in [
            ("separate_cas", "live live live", "m1", "leave out --limit"),
            ("separate_cas", "live live unreachable", "", "m3 could not be inspected"),
            ("separate_cas", "live live blank", "", "m3 is not a member"),
            ("separate_cas", "live live removed", "", "m3 is not a member"),
            ("separate_cas_step", "live live down", "m1", "needs all members"),
            ("separate_cas_step", "live live cut-off", "m1", "would cause quorum loss"),
            ("separate_cas_step", "cut-off cut-off cut-off", "m1", "needs all members, and a quorum"),
        ]:
            with self.subTest(playbook=playbook, hosts=hosts):
                self.assertIn(reason, decide(playbook, hosts, limit)["refusal"])

    def test_move_refuses_a_member_outside_the_inventory(self):
        members = [{"id": f"id-{name}", "name": name, "peer_urls": [], "learner": False} for name in ("m1", "other")]
        self.assertIn("id-other is not in the inventory", decide("separate_cas", "live", facts={"m1": {"members": members}})["refusal"])

    def test_lost_peer_ca_is_not_replaced(self):
        for playbook, hosts, limit in [
            ("separate_cas", "live:trusting live:shared", ""),
            ("certificates", "live live", ""),
            ("add", "live live blank", "m3"),
            ("restore", "down down blank", ""),
            ("restart", "live live down:shared", "m3"),
        ]:
            for peer_ca in ("", "ANOTHER CA"):
                with self.subTest(playbook=playbook, peer_ca=peer_ca):
                    self.assertIn("peer CA that m1 trusts is not in the vault", decide(playbook, hosts, limit, peer_ca=peer_ca)["refusal"])


def holding(*keys):
    return {"backup_keys": [hashlib.sha256(key.encode()).hexdigest() for key in keys]}


class BackupKey(unittest.TestCase):
    def refusal(self, playbook, facts, key):
        return decide(playbook, "live live live", facts=facts, backup_url="s3://bucket", backup_key=key)["refusal"]

    def test_file_without_keys_is_refused_and_not_quoted(self):
        for playbook, text in itertools.product(("create", "restart", "backup", "restore"), ("", "# a comment", OLD_KEY[:-1])):
            refusal = self.refusal(playbook, {}, text)
            self.assertIn("not a file of AGE-SECRET-KEY lines", refusal)
            self.assertNotIn("QQQ", refusal)

    def test_all_members_are_upgraded_first(self):
        for playbook in ("create", "restart", "backup", "restore"):
            self.assertIn("first run upgrade.yml", self.refusal(playbook, {"m1": {"can_encrypt": False}}, OLD_KEY))

    def test_rotation_hands_out_a_key_before_it_encrypts(self):
        before = {"m1": holding(OLD_KEY, NEW_KEY), "m2": holding(OLD_KEY)}
        after = {"m1": holding(NEW_KEY, OLD_KEY), "m2": holding(OLD_KEY, NEW_KEY)}
        self.assertEqual(self.refusal("restart", {}, f"# a comment\n{OLD_KEY}\n"), "")
        self.assertEqual(self.refusal("restart", before, f"{OLD_KEY}\n{NEW_KEY}"), "")
        self.assertIn("m2 lacks the first key", self.refusal("restart", before, f"{NEW_KEY}\n{OLD_KEY}"))
        self.assertEqual(self.refusal("restart", after, f"{NEW_KEY}\n{OLD_KEY}"), "")

    def test_new_member_needs_the_key(self):
        decided = decide("add", "live blank", "m2", facts={"m1": holding(OLD_KEY)}, backup_url="s3://bucket")
        self.assertIn("set backup_key", decided["refusal"])
