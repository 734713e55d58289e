//! Tests how real members estimate the cost of a write for the write window, which limits the writes in flight. Writes
//! that only look expensive must be batched into shared fsyncs like small ones, and expensive writes must be admitted a
//! few at a time.

use futures_util::future::join_all;
use kontiki::wire::etcdserverpb::{self as pb, kv_client::KvClient, request_op::Request};
use support::{cluster::Cluster, http::metric, process::Signal, server::Server, wait::until};

use super::clients::fill;

const WRITES: usize = 200;
const STARTED: &str =
    r#"grpc_server_started_total{grpc_method="Txn",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
const FSYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_count";

#[tokio::test]
async fn large_deletes_share_fsyncs_if_their_branch_is_skipped_or_keys_are_gone() {
    let timeouts = ["--election-timeout=5000", "--election-timeout=50000"];
    let cluster = Cluster::new(2, |n, member| member.flag(timeouts[n])).start().await;
    let (leader, follower) = (&cluster[0], &cluster[1]);
    fill(leader, "a/", 5_000, 0, 0).await;
    let delete = pb::DeleteRangeRequest { key: "a/".into(), range_end: "a0".into(), prev_kv: false };
    let delete = vec![pb::RequestOp { request: Some(Request::RequestDeleteRange(delete)) }];
    let (kv, count) = (KvClient::new(leader.channel()), async |series| {
        metric(leader.url(), series).await.expect(series) as usize
    });
    for (success, failure) in [(Vec::new(), delete.clone()), (delete, Vec::new())] {
        let txn = pb::TxnRequest { compare: Vec::new(), success, failure };
        let (started, fsyncs) = (count(STARTED).await, count(FSYNCS).await);
        follower.signal(Signal::STOP);
        tokio::join!(
            join_all((0..WRITES).map(async |_| kv.clone().txn(txn.clone()).await.expect("a transaction"))),
            async {
                until("all have arrived", async || count(STARTED).await == started + WRITES).await;
                follower.signal(Signal::CONT);
            }
        );
        assert!(count(FSYNCS).await < fsyncs + WRITES, "each has had the window to itself: {txn:?}");
    }
}

#[tokio::test]
async fn long_range_ends_and_role_names_count_against_the_write_window() {
    let timeouts = ["--election-timeout=5000", "--election-timeout=50000"];
    let cluster = Cluster::new(2, |n, member| member.flag(timeouts[n])).start().await;
    let (leader, long) = (&cluster[0], "z".repeat(600 << 10));
    let delete = pb::DeleteRangeRequest { key: "a".into(), range_end: long.clone().into(), prev_kv: false };
    let heavy = async |n: usize| match n % 2 {
        0 => drop(KvClient::new(leader.channel()).delete_range(delete.clone()).await),
        _ => drop(
            pb::auth_client::AuthClient::new(leader.channel())
                .role_get(pb::AuthRoleGetRequest { role: long.clone() })
                .await,
        ),
    };
    cluster[1].signal(Signal::STOP);
    let begun = std::time::Instant::now();
    let proposed = async {
        let pending = async || metric(leader.url(), "etcd_server_proposals_pending").await;
        until("all are proposed", async || pending().await >= Some(60.0)).await;
        // Two writes fit into the write window, and free their slots after 60 ms because they are only waiting.
        assert!(begun.elapsed().as_millis() >= 1_500, "they did not wait for the window");
    };
    tokio::select! { _ = join_all((0..60).map(heavy)) => panic!("writes have ended without a quorum"), () = proposed => {} }
    cluster[1].signal(Signal::CONT);
}

#[tokio::test]
async fn put_overtakes_queued_revocations_of_large_leases() {
    const LEASES: i64 = 12;
    let server = Server::start().await;
    let leases = pb::lease_client::LeaseClient::new(server.channel());
    for id in 1..=LEASES {
        leases.clone().lease_grant(pb::LeaseGrantRequest { id, ttl: 3_600 }).await.expect("a lease");
        fill(&server, &format!("{id}/"), 12_000, 0, id).await;
    }
    let mut kv = KvClient::new(server.channel());
    let mut put = async || {
        let put = kv.put(pb::PutRequest { key: "k".into(), ..Default::default() }).await.expect("a put");
        put.get_ref().header.expect("a header").revision
    };
    let before = put().await;
    let revoke = |id| {
        let mut leases = leases.clone();
        async move { leases.lease_revoke(pb::LeaseRevokeRequest { id }).await }
    };
    let mut flood: tokio::task::JoinSet<_> = (1..=LEASES).map(revoke).collect();
    flood.join_next().await;
    assert!(put().await <= before + LEASES, "it has waited for all");
}
