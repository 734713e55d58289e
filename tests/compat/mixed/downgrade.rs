//! Tests `downgrade enable` and `downgrade cancel` with real processes, in a cluster that started on etcd 3.7 and has
//! both etcd and Kontiki members.

use support::process::{etcd, kontiki};

use super::cluster::{Cluster, contains, eventually, http};

/// Returns a two-member cluster at version 3.7. Member 0 runs etcd, and member 1 runs Kontiki on a data directory taken
/// over from etcd.
fn from_etcd() -> Cluster {
    let mut cluster = Cluster::start(&[etcd("etcd"), etcd("etcd")], &[]);
    await_version(&cluster, "3.7.0");
    cluster.stop(1);
    cluster.resume(1, &kontiki(), &["--take-over-etcd"]);
    cluster
}

fn await_version(cluster: &Cluster, version: &str) {
    for n in 0..2 {
        eventually(|| contains(cluster.get(n, "/version"), &format!(r#""etcdcluster":"{version}""#)));
    }
}

fn is_enabled(cluster: &Cluster, n: usize) -> bool {
    http(&cluster.members[n].peer_url, "GET /downgrade/enabled", &[]).contains("true")
}

fn downgrade_and_cancel(leader: usize, other: usize) {
    let cluster = from_etcd();
    cluster.lead(leader);
    cluster.ctl(other, &["downgrade", "enable", "3.6"]);
    await_version(&cluster, "3.6.0");
    eventually(|| contains(cluster.get(0, "/version"), r#""storage":"3.6.0""#));
    assert!(is_enabled(&cluster, 0), "member 0 still runs 3.7");
    cluster.ctl(leader, &["downgrade", "cancel"]);
    assert!(!is_enabled(&cluster, 0) && !is_enabled(&cluster, 1));
}

#[test]
#[ignore = "needs a real etcd"]
fn a_downgrade_is_carried_out_and_can_be_cancelled_if_etcd_leads() {
    downgrade_and_cancel(0, 1);
}

#[test]
#[ignore = "needs a real etcd"]
fn a_downgrade_is_carried_out_and_can_be_cancelled_if_kontiki_leads() {
    downgrade_and_cancel(1, 0);
}

#[test]
#[ignore = "needs a real etcd"]
fn downgrade_completes_once_no_member_runs_the_newer_etcd() {
    let mut cluster = from_etcd();
    cluster.ctl(0, &["downgrade", "enable", "3.6"]);
    await_version(&cluster, "3.6.0");
    cluster.stop(0);
    cluster.resume(0, &kontiki(), &["--take-over-etcd"]);
    eventually(|| if is_enabled(&cluster, 0) { Err("it is still enabled".into()) } else { Ok(()) });
    cluster.ctl(0, &["downgrade", "enable", "3.5"]);
    await_version(&cluster, "3.5.0");
}
