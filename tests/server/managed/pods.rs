//! Tests managed membership through the life cycle of a StatefulSet, with real processes as pods: scaling, lost
//! volumes, and requests to force a new cluster (a `force-new-cluster` file in the data directory). The pods have no
//! client credentials.

use std::{fs, os::unix::fs::symlink, path::Path};

use support::{
    process::{Signal, etcd, kontiki, utl},
    wait::{eventually, until},
};
use tokio::net::TcpListener;

use super::set::Set;

async fn write(set: &Set) {
    set.until(1, "put key value", |_| true).await;
}

/// Waits until `pod` logs that a `force-new-cluster` request keeps it from rejoining, and cancels the request with
/// `utl force-new-cluster --cancel`.
async fn cancel_force(set: &Set, pod: usize) {
    set.until_logged(pod, "To let this member rejoin").await;
    utl(["force-new-cluster", "--cancel", "--data-dir"]).arg(set.data(pod)).succeed().await;
}

async fn enable_auth(set: &Set) {
    set.until(1, "user add root:secret", |_| true).await;
    set.until(1, "auth enable", |_| true).await;
}

#[tokio::test]
async fn stateful_set_scales_up_and_down_with_tls_and_auth() {
    let mut set = Set::with_tls(5);
    set.separate_logs = true;
    set.start(1, 1);
    write(&set).await;
    enable_auth(&set).await;
    (2..=3).for_each(|pod| set.start(pod, 3));
    set.converge(3).await;
    (4..=5).for_each(|pod| set.start(pod, 5));
    let five = set.converge(5).await;
    set.roll(3, 5).await;
    assert_eq!(set.converge(5).await, five, "no outdated list has removed a member");

    set.stop(&[4, 5], Signal::TERM).await;
    set.roll(3, 3).await;
    set.converge(3).await;
    set.roll(3, 1).await;
    set.stop(&[2, 3], Signal::TERM).await;
    set.converge(1).await;

    // Scale up again, with the old volumes of the removed pods.
    (2..=3).for_each(|pod| set.start(pod, 3));
    set.converge(3).await;
    for data in [set.data(2), set.data(3)] {
        assert!(data.join("removed-1/member/kontiki").is_dir());
        assert!(data.join("removed-1/member/wal/0000000000000000-0000000000000000.wal").is_file());
    }
}

#[tokio::test]
async fn pod_with_lost_volume_is_replaced_but_a_lost_majority_waits_for_force() {
    let mut set = Set::new(3);
    (1..=3).for_each(|pod| set.start(pod, 3));
    write(&set).await;
    enable_auth(&set).await;
    set.user = Some("root:secret");
    let before = set.converge(3).await;
    set.lose_volume(3).await;
    set.start(3, 3);
    assert_ne!(set.converge(3).await, before);

    set.stop(&[1], Signal::TERM).await;
    for pod in [2, 3] {
        set.lose_volume(pod).await;
    }
    (2..=3).for_each(|pod| set.start(pod, 3));
    set.until_logged(2, "which may hold the data of a cluster").await;
    assert!(set.http(2, 2, "GET /livez", "").await.unwrap().starts_with("HTTP/1.0 200"));
    let ready = set.http(2, 2, "GET /readyz", "").await.unwrap();
    assert!(ready.starts_with("HTTP/1.0 503") && ready.contains("cannot reach"), "{ready}");
    set.start(1, 3);
    for pod in 1..=3 {
        set.until_logged(pod, "with data: m1; data lost: ").await;
    }
    fs::create_dir_all(set.data(2)).unwrap();
    fs::write(set.data(2).join("force-new-cluster"), "").unwrap();
    set.until_logged(2, "because this member has no data").await;
    fs::write(set.data(1).join("force-new-cluster"), "").unwrap();
    set.converge(3).await;
    assert!(!set.data(1).join("force-new-cluster").exists());
}

#[tokio::test]
async fn force_request_is_not_honored_while_peers_have_a_quorum() {
    let mut set = Set::new(3);
    (1..=3).for_each(|pod| set.start(pod, 3));
    write(&set).await;
    let before = set.converge(3).await;
    set.stop(&[3], Signal::TERM).await;
    fs::write(set.data(3).join("force-new-cluster"), "").unwrap();
    set.until(1, "put later write", |_| true).await;
    set.start(3, 3);
    cancel_force(&set, 3).await;
    assert_eq!(set.until(3, "get later", |_| true).await, "later write");
    assert_eq!(set.converge(3).await, before);
    assert!(!set.data(3).join("force-new-cluster").exists());
}

#[tokio::test]
async fn undeletable_force_request_neither_stops_the_pod_nor_applies_later() {
    let mut set = Set::new(3);
    (1..=3).for_each(|pod| set.start(pod, 3));
    write(&set).await;
    let before = set.converge(3).await;
    fs::create_dir_all(set.data(1).join("force-new-cluster/inside")).unwrap();
    set.until_logged(1, "because it can't be deleted").await;
    set.until(1, "put it serves", |_| true).await;
    set.stop(&[1, 2, 3], Signal::KILL).await;
    set.start(1, 3);
    cancel_force(&set, 1).await;
    set.until_logged(1, "1 of 3 voters").await;
    (2..=3).for_each(|pod| set.start(pod, 3));
    assert_eq!(set.converge(3).await, before);
}

#[tokio::test]
async fn unreadable_force_request_does_not_stop_the_pod() {
    let mut set = Set::new(1);
    set.start(1, 1);
    write(&set).await;
    symlink("force-new-cluster", set.data(1).join("force-new-cluster")).unwrap();
    set.until_logged(1, "a request is a plain file").await;
    write(&set).await;
    set.roll(1, 1).await;
}

#[tokio::test]
async fn force_request_is_deleted_even_if_startup_fails_early() {
    let mut set = Set::new(1);
    set.start(1, 1);
    write(&set).await;
    set.stop(&[1], Signal::TERM).await;
    let force = set.data(1).join("force-new-cluster");
    let _taken = take_peer_port(&set, 1).await;
    for flags in [vec![], vec![format!("--log-outputs={}", set.data(1).display())]] {
        fs::write(&force, "").unwrap();
        set.more_flags = flags;
        set.start(1, 1);
        assert_eq!(set.exit_code(1).await, Some(1));
        assert!(!force.exists());
    }
}

async fn take_peer_port(set: &Set, pod: usize) -> TcpListener {
    TcpListener::bind(set.member(pod).peer_url.trim_start_matches("http://")).await.unwrap()
}

/// Returns a four-member set without a quorum, in which only pods 1 and 2 run. Pod 2 has missed the addition of pod 4
/// and a later write.
async fn with_a_lagging_pod() -> Set {
    let mut set = Set::new(4);
    (1..=3).for_each(|pod| set.start(pod, 3));
    write(&set).await;
    set.converge(3).await;
    set.stop(&[2], Signal::TERM).await;
    set.start(4, 4);
    set.until(1, "member list", |list| list.matches(", false").count() == 4).await;
    set.until(1, "put later write", |_| true).await;
    set.stop(&[3, 4], Signal::KILL).await;
    set.stop(&[1], Signal::TERM).await;
    (1..=2).for_each(|pod| set.start(pod, 3));
    set.until_logged(1, "2 of 4 voters").await;
    set
}

#[tokio::test]
async fn lagging_pod_cannot_force_a_new_cluster_or_block_a_current_pod() {
    let set = with_a_lagging_pod().await;
    fs::write(set.data(2).join("force-new-cluster"), "").unwrap();
    set.until_logged(2, "because running peers may have").await;
    fs::write(set.data(1).join("force-new-cluster"), "").unwrap();
    assert_eq!(set.until(1, "get later", |_| true).await, "later write");
}

#[tokio::test]
async fn lagging_pod_does_not_block_a_force_request_at_startup() {
    let mut set = with_a_lagging_pod().await;
    set.stop(&[1], Signal::TERM).await;
    fs::write(set.data(1).join("force-new-cluster"), "").unwrap();
    set.start(1, 3);
    assert_eq!(set.until(1, "get later", |_| true).await, "later write");
}

#[tokio::test]
async fn force_request_is_not_honored_if_a_missed_removal_hides_a_quorum() {
    let mut set = Set::new(4);
    set.more_flags.push("--strict-reconfig-check=false".into());
    (1..=4).for_each(|pod| set.start(pod, 4));
    write(&set).await;
    set.converge(4).await;
    set.stop(&[2], Signal::TERM).await;
    remove(&set, 4).await;
    set.until(1, "put later write", |_| true).await;
    set.stop(&[1, 3, 4], Signal::KILL).await;
    set.start(1, 4);
    set.until_logged(1, "1 of 3 voters").await;
    fs::write(set.data(2).join("force-new-cluster"), "").unwrap();
    set.start(2, 4);
    cancel_force(&set, 2).await;
    assert_eq!(set.until(2, "get later", |_| true).await, "later write");
}

#[tokio::test]
async fn pod_awaiting_repair_honors_a_force_request_only_without_running_peers() {
    let mut set = Set::new(3);
    (1..=3).for_each(|pod| set.start(pod, 3));
    write(&set).await;
    set.converge(3).await;
    set.stop(&[1, 3], Signal::TERM).await;
    let marker = format!(
        r#"{{"cause":"entries are lost","contacts":[["{}"]],"can_run":false,"moved":false}}"#,
        set.member(2).peer_url
    );
    fs::write(set.data(1).join("member/repairing.json"), marker).unwrap();
    set.start(1, 3);
    set.until_logged(1, "repairing it from the other members").await;
    let force = set.data(1).join("force-new-cluster");
    fs::write(&force, "").unwrap();
    set.until_logged(1, "this member needs a repair").await;
    until("the request is withdrawn", async || !force.exists()).await;
    set.lose_volume(2).await;
    fs::write(&force, "").unwrap();
    assert_eq!(set.until(1, "get key", |_| true).await, "key value");
}

async fn remove(set: &Set, pod: usize) {
    let members = set.until(1, "member list", |_| true).await;
    let id = members.split_once(&format!(", started, m{pod},")).unwrap().0.rsplit(' ').next().unwrap();
    set.until(1, &format!("--command-timeout=30s member remove {id}"), |_| true).await;
}

#[tokio::test]
async fn rejected_force_request_is_deleted() {
    let mut set = with_a_removed_pod().await;
    set.stop(&[1, 2], Signal::TERM).await;
    set.start_unmanaged(&kontiki(), 1, 3);
    eventually("pod 1 responds", async || set.http(1, 1, "GET /members", "").await).await;
    set.start(3, 3);
    set.until_logged(3, "has removed this member").await;
    assert_eq!(set.exit_code(3).await, Some(1));
    assert!(!set.data(3).join("force-new-cluster").exists());
}

/// Returns a three-pod set in which pod 3 is stopped, has been removed from the cluster, and has a `force-new-cluster`
/// file for its next start.
async fn with_a_removed_pod() -> Set {
    let mut set = Set::new(3);
    set.more_flags.push("--strict-reconfig-check=false".into());
    (1..=3).for_each(|pod| set.start(pod, 3));
    write(&set).await;
    set.converge(3).await;
    set.stop(&[3], Signal::TERM).await;
    remove(&set, 3).await;
    set.until(2, "get key", |_| true).await;
    fs::write(set.data(3).join("force-new-cluster"), "").unwrap();
    set
}

/// Starts `pod` twice, and asserts that each time it exits because it belongs to another history, and that its data is
/// not moved aside.
async fn stays_down(set: &mut Set, pod: usize) {
    for _ in 0..2 {
        set.start(pod, 3);
        set.until_logged(pod, "another history").await;
        assert_eq!(set.exit_code(pod).await, Some(1));
    }
    assert!(!set.data(pod).join("removed-1").exists());
}

#[tokio::test]
async fn removed_pod_does_not_honor_a_force_request_while_a_peer_runs() {
    let mut set = with_a_removed_pod().await;
    set.until(1, "put later write", |_| true).await;
    // Restart pod 1 alone, so that it is not the leader.
    set.stop(&[1, 2], Signal::TERM).await;
    set.start(1, 3);
    set.until_logged(1, "the cluster has no quorum").await;
    set.start(3, 3);
    cancel_force(&set, 3).await;
    set.start(2, 3);
    set.converge(3).await;
    assert!(!set.data(3).join("force-new-cluster").exists());
    assert!(set.data(3).join("removed-1/member/wal").is_dir());
    set.until(3, "get later", |found| found == "later write").await;
}

#[tokio::test]
async fn old_members_exit_and_keep_their_data_after_a_removed_pod_is_forced() {
    let mut set = with_a_removed_pod().await;
    set.stop(&[1, 2], Signal::TERM).await;
    set.start(3, 3);
    set.until(3, "put later write", |_| true).await;
    for pod in [1, 2] {
        stays_down(&mut set, pod).await;
    }
    set.until(3, "get later", |found| found == "later write").await;

    // The operator chooses pod 1, which takes effect only once pod 3 is stopped.
    let force = set.data(1).join("force-new-cluster");
    fs::write(&force, "").unwrap();
    set.start(1, 3);
    set.until_logged(1, "no new cluster is forced").await;
    set.lose_volume(3).await;
    fs::write(&force, "").unwrap();
    assert_eq!(set.until(1, "get k --from-key", |_| true).await, "key value");
}

#[tokio::test]
async fn pods_without_data_never_bootstrap_a_second_cluster() {
    let mut set = Set::new(3);
    set.start(1, 1);
    write(&set).await;
    set.stop(&[1], Signal::TERM).await;
    (2..=3).for_each(|pod| set.start(pod, 3));
    set.until_logged(3, "which may hold the data of a cluster").await;
    for (body, status) in [("{", "400"), (r#"{"peer_urls":[],"id":1}"#, "200")] {
        let response = set.http(3, 1, "POST /kontiki/membership", body).await.unwrap();
        assert!(response.starts_with(&format!("HTTP/1.0 {status}")), "{response}");
    }
    set.start(1, 1);
    set.converge(3).await;
    // Pod 1's list contains no other member to query.
    set.lose_volume(1).await;
    set.start(1, 1);
    set.converge(3).await;
}

/// Runs four members of the binary `server` without managed membership, and replaces the third with a managed pod that
/// has no data. Then scales down to three, and asserts that the fourth member is removed.
async fn among_unmanaged(server: &Path) {
    let mut set = Set::new(4);
    (1..=4).for_each(|pod| set.start_unmanaged(server, pod, 4));
    write(&set).await;
    set.converge(4).await;
    let response = set.http(1, 1, "POST /kontiki/membership", "{}").await.unwrap();
    assert!(response.starts_with("HTTP/1.0 404"), "{response}");
    set.lose_volume(3).await;
    set.start(3, 4);
    set.converge(4).await;
    set.stop(&[4], Signal::TERM).await;
    set.stop(&[3], Signal::TERM).await;
    set.start(3, 3);
    set.converge(3).await;
}

#[tokio::test]
async fn managed_pod_joins_and_scales_down_among_unmanaged_members() {
    among_unmanaged(&kontiki()).await;
}

#[tokio::test]
#[ignore = "needs etcd (ETCD_BIN)"]
async fn managed_pod_joins_and_scales_down_among_etcd_members() {
    among_unmanaged(&etcd("etcd")).await;
}
