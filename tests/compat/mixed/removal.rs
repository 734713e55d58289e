//! Tests the removal of a Kontiki leader from a cluster of real processes, while etcdctl watches. Leadership must move,
//! and the watches must continue.

use std::path::PathBuf;

use support::{
    process::{Process, Program, etcd, kontiki},
    wait::block_on,
};

use super::cluster::{Cluster, contains, eventually};

/// Starts a cluster of `programs`, and removes its leader, member 0, by a request to member `asked`. Asserts that
/// another member leads when the request returns, and that all watches continue.
fn remove_the_leader(programs: &[PathBuf], asked: usize) {
    let cluster = Cluster::start(programs, &["--strict-reconfig-check=false"]);
    cluster.lead(0);
    let mut watches = Vec::new();
    let output = |watch: &Process| watch.stdout() + &watch.log();
    // Each client picks a random member, so start watches until one is at the leader.
    while contains(cluster.get(0, "/metrics"), "\netcd_debugging_mvcc_watcher_total 0\n").is_ok()
        || watches.is_empty()
    {
        assert!(watches.len() < 100, "no client watches at the leader");
        let watch =
            Program::new(etcd("etcdctl")).args(["--endpoints", &cluster.endpoints(), "watch", "key"]).spawn();
        eventually(|| {
            cluster.try_ctl(1, &["put", "key", "before"]).and_then(|_| contains(output(&watch), "before"))
        });
        watches.push(watch);
    }
    let id = format!("{:x}", cluster.id(0));
    cluster.try_ctl(asked, &["member", "remove", &id]).expect("the first attempt succeeds");
    let leader = cluster.status(1)["leader"].as_u64();
    assert!(leader == Some(cluster.id(1)) || leader == Some(cluster.id(2)), "{leader:?} leads");
    block_on(cluster[0].exited());
    cluster.ctl(2, &["put", "key", "after"]);
    for watch in &watches {
        eventually(|| contains(output(watch), "after"));
    }
}

#[test]
#[ignore = "needs a real etcd"]
fn leader_that_removes_itself_transfers_leadership_and_watches_resume() {
    remove_the_leader(&[kontiki(), kontiki(), kontiki()], 0);
}

#[test]
#[ignore = "needs a real etcd"]
fn leader_removed_via_an_etcd_follower_transfers_leadership_to_etcd() {
    remove_the_leader(&[kontiki(), etcd("etcd"), etcd("etcd")], 2);
}
