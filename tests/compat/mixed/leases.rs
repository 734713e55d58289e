//! Tests with real processes that Kontiki's lease checkpoints don't shorten leases on etcd. etcd renews a lease only up
//! to its checkpointed TTL, so no checkpoint may stay in effect after a backup, an export or a join.

use kontiki::{
    raft::{Entry, Payload},
    state::{Command, Request},
    storage::{
        OsDisk, Paths,
        wal::{self, Wal, WalOptions},
    },
    types::LeaseId,
    wire::command,
};
use support::process::{etcd, kontiki};

use super::cluster::{Cluster, eventually};

const TTL: i64 = 1_000;
const LEFT: i64 = 130;

/// Returns a cluster of one stopped member whose WAL ends with a lease checkpoint, and the lease's id in hexadecimal.
/// The entry is written directly, because a leader would take five minutes.
fn checkpointed() -> (Cluster, String) {
    let cluster = Cluster::start(&[kontiki()], &[]);
    let granted = cluster.ctl(0, &["lease", "grant", &TTL.to_string()]);
    let lease = granted.split_whitespace().nth(1).expect("lease ID granted").to_owned();
    cluster.stop(0);
    let id = LeaseId(i64::from_str_radix(&lease, 16).expect("an id"));
    let command = Command::LeaseCheckpoint(vec![(id, LEFT)]);
    let request = Request { id: 1, user: String::new(), auth_revision: 0, command };
    let paths = Paths::new(cluster.data(0), None);
    let (mut wal, log) = Wal::open(OsDisk, &paths.wal, WalOptions::default()).expect("a sound log");
    let index = log.entries.last().map_or(log.start.last.index, |entry| entry.index).next();
    let entry =
        Entry { term: log.hard_state.term, index, payload: Payload::Command(command::encode(&request)) };
    wal.append(&[entry], None, true).expect("it is written");
    (cluster, lease)
}

/// Returns a cluster of one running Kontiki member that has applied a lease checkpoint, and the lease's id in
/// hexadecimal.
fn running() -> (Cluster, String) {
    let (mut cluster, lease) = checkpointed();
    cluster.resume(0, &kontiki(), &[]);
    assert!(remaining(&cluster, 0, &lease) <= LEFT + 2, "Kontiki goes by the checkpoint");
    (cluster, lease)
}

fn remaining(cluster: &Cluster, n: usize, lease: &str) -> i64 {
    let json = cluster.ctl(n, &["lease", "timetolive", lease, "-w", "json"]);
    serde_json::from_str::<serde_json::Value>(&json).expect("JSON")["ttl"].as_i64().expect("seconds")
}

#[track_caller]
fn assert_renews_in_full(cluster: &Cluster, n: usize, lease: &str) {
    cluster.ctl(n, &["lease", "keep-alive", "--once", lease]);
    let left = remaining(cluster, n, lease);
    assert!((TTL - 100..=TTL + 2).contains(&left), "the lease was renewed, and has {left} s left");
}

#[test]
#[ignore = "needs a real etcd"]
fn etcd_restored_from_a_backup_renews_a_checkpointed_lease_in_full() {
    let (mut cluster, lease) = running();
    cluster.restore_into_etcd();
    assert_renews_in_full(&cluster, 0, &lease);
}

#[test]
#[ignore = "needs a real etcd"]
fn export_drops_an_unapplied_lease_checkpoint_from_the_log() {
    let (mut cluster, lease) = checkpointed();
    cluster.export(0);
    cluster.resume(0, &etcd("etcd"), &[]);
    assert_renews_in_full(&cluster, 0, &lease);
}

#[test]
#[ignore = "needs a real etcd"]
fn etcd_that_joins_after_an_export_renews_a_checkpointed_lease_in_full() {
    let (mut cluster, lease) = running();
    cluster.stop(0);
    cluster.export(0);
    cluster.resume(0, &etcd("etcd"), &[]);
    assert_renews_in_full(&cluster, 0, &lease);
    cluster.join(&etcd("etcd"));
    cluster.lead(1);
    assert_renews_in_full(&cluster, 1, &lease);
}

fn etcd_replays_a_checkpoint_and_leads(gate: bool) {
    let (mut cluster, lease) = running();
    cluster.join_with(&etcd("etcd"), &[&format!("--feature-gates=LeaseCheckpoint={gate}")]);
    cluster.lead(1);
    assert_renews_in_full(&cluster, 0, &lease);
    // etcd's renewal has left no checkpoint for the next leader.
    cluster.lead(0);
    assert!(remaining(&cluster, 1, &lease) > TTL - 100);
}

#[test]
#[ignore = "needs a real etcd"]
fn etcd_leader_that_replayed_a_lease_checkpoint_renews_the_full_ttl() {
    etcd_replays_a_checkpoint_and_leads(false);
}

#[test]
#[ignore = "needs a real etcd"]
fn etcd_leader_with_lease_checkpoints_enabled_renews_the_full_ttl() {
    etcd_replays_a_checkpoint_and_leads(true);
}

#[test]
#[ignore = "needs a real etcd"]
fn kontiki_follower_clears_lease_checkpoints_when_etcd_leads() {
    let (mut cluster, _) = running();
    cluster.join(&kontiki());
    cluster.lead(1);
    cluster.stop(0);
    cluster.stop(1);
    cluster.export(1);
    cluster.spawn(0, &kontiki(), &["--election-timeout=50000"]);
    cluster.resume(1, &etcd("etcd"), &[]);
    assert_eq!(cluster.status(0)["leader"], cluster.id(1));
    let paths = Paths::new(cluster.data(0), None);
    let clears = |entry: &Entry| {
        matches!(&entry.payload, Payload::Command(bytes)
            if matches!(command::decode(bytes).expect("a request").command,
                Command::LeaseCheckpoint(leases) if leases.iter().all(|(_, left)| *left == 0)))
    };
    eventually(|| {
        let log = wal::read(&OsDisk, &paths.wal, None).map_err(|fault| fault.to_string())?;
        log.entries.iter().any(clears).then_some(()).ok_or("no entry clears the checkpoint".into())
    });
}
