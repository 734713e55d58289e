//! Tests `kontiki::embed::sim`, the simulated cluster against which applications can run their own tests. Each test
//! drives three members on madsim through partitions, crashes or membership changes, with several seeds.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::{sync::Arc, time::Duration};

use kontiki::embed::{Client, pb, sim::Cluster};
use madsim::{
    Config,
    runtime::{Handle, Runtime},
    time::{sleep, timeout},
};

const SECOND: Duration = Duration::from_secs(1);

/// Runs `test` on its own madsim node, against a cluster of three members whose short logs make them send snapshots
/// early.
async fn with_cluster<F>(test: impl FnOnce(Arc<Cluster>) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let cluster =
        Cluster::start_with(3, |options| (options.snapshot_entries, options.catchup_entries) = (10, 2));
    let node = Handle::current().create_node().ip([10, 0, 0, 1].into()).build();
    timeout(600 * SECOND, node.spawn(test(Arc::new(cluster)))).await.expect("the test hangs").unwrap();
}

fn each_seed<F: Future<Output = ()> + Send + 'static>(test: fn(Arc<Cluster>) -> F) {
    for seed in 0..10 {
        Runtime::with_seed_and_config(seed, Config::default()).block_on(with_cluster(test));
    }
}

async fn put(client: &Client, key: &str, value: &str) {
    while !matches!(timeout(SECOND, client.put(key, value)).await, Ok(Ok(_))) {
        sleep(SECOND / 10).await;
    }
}

async fn get(client: &Client, key: &str) -> Option<bytes::Bytes> {
    loop {
        if let Ok(Ok(found)) = timeout(SECOND, client.get(key)).await {
            return found.map(|found| found.value);
        }
        sleep(SECOND / 10).await;
    }
}

async fn partition(cluster: Arc<Cluster>) {
    let old = cluster.leader().await;
    let cut_off = cluster.client(old);
    let other = cluster.client((old + 1) % 3);
    put(&cut_off, "a", "old").await;
    cluster.partition(&[old]);
    for n in 0..50 {
        put(&other, "a", &n.to_string()).await;
    }
    assert_ne!(cluster.leader().await, old);
    assert!(cut_off.get("a").await.is_err());
    let stale = pb::RangeRequest { key: "a".into(), serializable: true, ..Default::default() };
    assert_eq!(
        cut_off.kv().range(stale).await.unwrap().into_inner().kvs[0].decode_kv().unwrap().value,
        "old"
    );
    cluster.heal();
    assert_eq!(get(&cut_off, "a").await.unwrap(), "49");
}

#[test]
fn a_leader_that_is_cut_off_serves_no_linearizable_read_and_catches_up_by_snapshot() {
    each_seed(partition);
}

#[test]
fn same_seed_gives_the_same_run() {
    for seed in 0..5 {
        Runtime::check_determinism(seed, Config::default(), || with_cluster(partition));
    }
}

#[test]
fn acknowledged_writes_survive_a_power_loss_of_all_members() {
    each_seed(|cluster| async move {
        for round in 0..5 {
            let client = cluster.client(cluster.leader().await);
            for n in 0..7 {
                put(&client, &format!("{round}/{n}"), "kept").await;
            }
            (0..3).for_each(|member| cluster.crash(member));
            assert!(client.get("0/0").await.is_err());
            (0..3).for_each(|member| cluster.restart(member));
        }
        for (round, n) in (0..5).flat_map(|round| (0..7).map(move |n| (round, n))) {
            assert_eq!(get(&cluster.client(n % 3), &format!("{round}/{n}")).await.unwrap(), "kept");
        }
    });
}

#[test]
fn lease_ttl_request_is_resent_to_a_new_leader_at_once() {
    each_seed(|cluster| async move {
        let old = cluster.leader().await;
        let follower = cluster.client((old + 1) % 3);
        put(&follower, "a", "1").await;
        follower.lease().lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();
        cluster.partition(&[old]);
        let mut lease = follower.lease();
        let asked = madsim::task::spawn(async move {
            lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 7, keys: false }).await
        });
        put(&follower, "a", "2").await;
        let answer = timeout(SECOND / 2, asked).await.expect("it waits for the old leader");
        assert_eq!(answer.unwrap().unwrap().into_inner().granted_ttl, 600);
    });
}

#[test]
fn a_follower_forwards_lease_requests_and_can_be_removed() {
    each_seed(|cluster| async move {
        let leader = cluster.leader().await;
        let follower = cluster.client((leader + 1) % 3);
        put(&follower, "a", "1").await;
        let grant = pb::LeaseGrantRequest { id: 7, ttl: 5 };
        follower.lease().lease_grant(grant).await.unwrap();
        let ttl = async || {
            let request = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
            follower.lease().lease_time_to_live(request).await.unwrap().into_inner().ttl
        };
        assert!((1..=5).contains(&ttl().await));
        sleep(10 * SECOND).await;
        assert_eq!(ttl().await, -1);

        let status = follower.maintenance().status(pb::StatusRequest {}).await.unwrap().into_inner();
        let removal = pb::MemberRemoveRequest { id: status.header.unwrap().member_id };
        cluster.client(leader).cluster().member_remove(removal).await.unwrap();
        sleep(10 * SECOND).await;
        assert!(follower.maintenance().status(pb::StatusRequest {}).await.is_err());
        put(&cluster.client(leader), "a", "2").await;
    });
}
