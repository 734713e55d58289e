//! Writes that only look expensive share their fsyncs, as small ones do.

use futures_util::future::join_all;
use kontiki::wire::etcdserverpb::{self as pb, kv_client::KvClient, request_op::Request};
use support::{cluster::Cluster, http::metric, process::Signal, wait::until};

use super::clients::fill;

const WRITES: usize = 200;
const STARTED: &str =
    r#"grpc_server_started_total{grpc_method="Txn",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
const FSYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_count";

#[tokio::test]
async fn a_large_deletion_costs_little_if_it_would_not_run_or_its_keys_are_gone() {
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
