//! Tests that a real member's resident memory stays near its budget for each request that can return or buffer much
//! data, over each protocol, with fast, slow and idle clients. The clients request several times the budget, and memory
//! is measured by the kernel's count of anonymous pages (`RssAnon`).

use std::{fs, time::Duration};

use futures_util::{StreamExt as _, future::join_all, stream};
use http_body_util::BodyExt as _;
use kontiki::wire::{
    etcdserverpb::{self as pb, lease_client::LeaseClient},
    v3electionpb::{LeaderRequest, election_client::ElectionClient},
};
use serde_json::{Value, json};
use support::{
    cluster::Cluster,
    server::{Member, Server},
};
use tokio::task::JoinSet;

use super::clients::{BUDGET, Call, MB, base64, fill, grpc, http, read, send, small, under};

const RANGE: (&str, &str) = ("etcdserverpb.KV/Range", "/v3/kv/range");
const PUT: (&str, &str) = ("etcdserverpb.KV/Put", "/v3/kv/put");
const TXN: (&str, &str) = ("etcdserverpb.KV/Txn", "/v3/kv/txn");
const WATCH: (&str, &str) = ("etcdserverpb.Watch/Watch", "/v3/watch");

fn grpc_and_json((method, path): (&str, &str), request: &Value) -> [Call; 2] {
    [grpc(method, request), http("POST", path, request.to_string())]
}

pub(super) fn anonymous(server: &Server) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", server.pid())).expect("the member runs");
    let kib = status
        .split("RssAnon:")
        .nth(1)
        .and_then(|rest| rest.split_whitespace().next()?.parse::<usize>().ok());
    kib.expect("a number") << 10
}

/// A running member and its anonymous memory in bytes before the measured requests, which is the baseline for its
/// memory growth.
struct MemoryMeter<'s>(&'s Server, usize);

impl<'s> MemoryMeter<'s> {
    fn of(server: &'s Server) -> Self {
        Self(server, anonymous(server))
    }

    async fn during<T>(&self, what: &str, work: impl Future<Output = T>) -> T {
        let (mut work, mut peak) = (Box::pin(work), 0);
        loop {
            let done = tokio::time::timeout(Duration::from_millis(10), &mut work).await;
            peak = peak.max(anonymous(self.0).saturating_sub(self.1));
            if let Ok(done) = done {
                println!("{} MiB: {what:.150}", peak >> 20);
                assert!(peak <= BUDGET / 4 * 5, "{what:.150} takes {} MiB", peak >> 20);
                return done;
            }
        }
    }

    /// Sends `call`, whose response has at least `bytes` bytes, from many idle and slow clients and one fast client.
    /// Asserts that the fast client can read that much while `then` runs, and that the member's memory grows by at most
    /// 1.25 times the budget.
    async fn measure_mixed_clients(&self, call: &Call, bytes: usize, then: impl Future<Output = ()>) {
        let (mut tasks, address) = (JoinSet::new(), self.0.address());
        let work = async {
            let mut bodies =
                join_all((0..2 * BUDGET / bytes + 2).map(|_| send(address.into(), call.clone()))).await;
            for mut slow in bodies.drain(..2) {
                tasks.spawn(async move {
                    while let Some(Ok(_)) = slow.frame().await {
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                });
            }
            let mut fast = send(address.into(), call.clone()).await;
            tokio::join!(then, read(&mut fast, bytes));
        };
        self.during(&format!("{} {:?}", call.uri(), call.body()), work).await;
    }
}

#[tokio::test]
async fn large_ranges_keep_memory_bounded() {
    let server = small(Member::new()).start().await;
    let member = MemoryMeter::of(&server);
    fill(&server, "a/", 2_000, 4_000, 0).await;
    fill(&server, "a/large", 8, MB, 0).await;
    fill(&server, &format!("b/{:8000}", ""), 1_000, 0, 0).await;
    let (all, one) =
        (json!({"request_range": under("a", json!({}))}), json!({"key": base64("a/large00000")}));
    for (method, request, megabytes) in [
        (RANGE, under("a", json!({"min_create_revision": 1})), 16),
        (RANGE, under("a", json!({"sort_order": "DESCEND", "sort_target": "VALUE"})), 16),
        (RANGE, under("b", json!({"keys_only": true})), 8),
        (TXN, json!({"success": vec![json!({"request_range": one}); 16]}), 16),
        (
            TXN,
            json!({"success": [{"request_put": {"key": base64("k")}}, {"request_txn": {"success": [all]}}]}),
            16,
        ),
    ] {
        for call in grpc_and_json(method, &request) {
            member.measure_mixed_clients(&call, megabytes * MB, async {}).await;
        }
    }
    let mut zipped = grpc(RANGE.0, &one);
    member.measure_mixed_clients(&zipped, MB, async {}).await;
    for name in ["grpc-encoding", "grpc-accept-encoding"] {
        zipped.headers_mut().insert(name, "gzip".parse().expect("text"));
    }
    member.during("gzip", join_all((0..128).map(|_| send(server.address().into(), zipped.clone())))).await;
    member
        .measure_mixed_clients(&grpc("etcdserverpb.KV/RangeStream", &under("a", json!({}))), MB, async {})
        .await;
    member
        .measure_mixed_clients(&grpc("etcdserverpb.Maintenance/Snapshot", &json!({})), 16 * MB, async {})
        .await;
}

#[tokio::test]
async fn writes_with_prev_kv_keep_memory_bounded_on_both_members() {
    let cluster = Cluster::new(2, |_, member| small(member).flag("--election-timeout=5000")).start().await;
    let [member, other] = [0, 1].map(|n| MemoryMeter::of(&cluster[n]));
    let work = async {
        fill(&cluster[0], "a/", 100, MB, 0).await;
        let put = json!({"key": base64("a/00000"), "value": base64(vec![1; MB]), "prev_kv": true});
        member.measure_mixed_clients(&grpc(PUT.0, &put), MB, async {}).await;
        let watch = grpc(WATCH.0, &json!({"create_request": under("a", json!({"prev_kv": true}))}));
        let mut watcher = send(cluster[1].address().into(), watch).await;
        read(&mut watcher, 1).await;
        let delete = grpc("etcdserverpb.KV/DeleteRange", &under("a", json!({"prev_kv": true})));
        member
            .during("a deletion", async {
                read(&mut send(cluster[0].address().into(), delete).await, 100 * MB).await
            })
            .await;
        read(&mut watcher, 100 * MB).await;
    };
    other.during("the other member", work).await;
}

#[tokio::test]
async fn large_json_and_form_uploads_keep_memory_bounded() {
    let server = small(Member::new()).start().await;
    let member = MemoryMeter::of(&server);
    let json = http("POST", PUT.1, json!({"key": base64("k"), "value": base64(vec![1; MB])}).to_string());
    for call in [json, http("PUT", "/v2/keys/k?noValueOnSuccess=true", format!("value={}", "v".repeat(MB)))] {
        member
            .during(call.uri().path(), join_all((0..40).map(|_| send(server.address().into(), call.clone()))))
            .await;
    }
    // The v2 event history still has the values, although it does not keep them in memory.
    read(
        &mut send(server.address().into(), http("GET", "/v2/keys/k?wait=true&waitIndex=20", String::new()))
            .await,
        2 * MB,
    )
    .await;
}

#[tokio::test]
async fn large_watch_events_keep_memory_bounded() {
    let server = small(Member::new()).start().await;
    let member = MemoryMeter::of(&server);
    member
        .measure_mixed_clients(
            &grpc(WATCH.0, &json!({"create_request": under("a", json!({}))})),
            MB,
            fill(&server, "a/", 8, MB, 0),
        )
        .await;
    for options in [json!({"prev_kv": true, "fragment": true}), json!({"start_revision": 2})] {
        for call in grpc_and_json(WATCH, &json!({"create_request": under("a", options.clone())})) {
            member.measure_mixed_clients(&call, 14 * MB, fill(&server, "a/", 8, MB, 0)).await;
        }
    }
    let observe = grpc("v3electionpb.Election/Observe", &json!({"name": base64("a")}));
    member.measure_mixed_clients(&observe, MB, async {}).await;
}

#[tokio::test]
async fn large_v2_reads_and_watches_keep_memory_bounded() {
    let server = small(Member::new()).start().await;
    let member = MemoryMeter::of(&server);
    let write = async {
        for n in 0..8 {
            let put = http(
                "PUT",
                &format!("/v2/keys/a/{n}?noValueOnSuccess=true"),
                format!("value={}", "v".repeat(MB)),
            );
            drop(send(server.address().into(), put).await);
        }
    };
    member
        .measure_mixed_clients(
            &http("GET", "/v2/keys/a?wait=true&recursive=true&stream=true", String::new()),
            7 * MB,
            write,
        )
        .await;
    member
        .measure_mixed_clients(&http("GET", "/v2/keys/a?recursive=true", String::new()), 8 * MB, async {})
        .await;
}

#[tokio::test]
async fn small_v2_requests_that_return_a_large_value_keep_memory_bounded() {
    let server = small(Member::new()).start().await;
    let member = MemoryMeter::of(&server);
    drop(
        send(server.address().into(), http("PUT", "/v2/keys/k", format!("value={}", "v".repeat(MB / 2))))
            .await,
    );
    for line in [
        "PUT /v2/keys/k?refresh=true&prevExist=true&ttl=900",
        "PUT /v2/keys/k?prevValue=other",
        "GET /v2/keys/k?wait=true&waitIndex=1",
    ] {
        let one = async |_| support::http::request(server.url(), line, b"").await.expect("a response").len();
        assert!(
            member.during(line, join_all((0..100).map(one))).await.iter().all(|bytes| *bytes > MB / 2),
            "{line}"
        );
    }
}

#[tokio::test]
async fn events_arrive_and_memory_stays_bounded_while_the_watch_hub_is_busy() {
    let server = small(Member::new()).start().await;
    fill(&server, "a/", 10_000, 1, 0).await;
    let member = MemoryMeter::of(&server);
    let [many, one] = [("a", 2_000), ("b", 1)].map(|(name, count)| {
        let create = json!({"create_request": under(name, json!({"filters": ["NODELETE"]}))});
        send(server.address().into(), http("POST", WATCH.1, create.to_string().repeat(count)))
    });
    let (mut many, mut one) = (many.await, one.await);
    read(&mut many, 2_000 * 140).await;
    server.ctl().line("del a/ --prefix").succeed().await;
    let work = async { tokio::join!(fill(&server, "b/", 100, MB, 0), read(&mut one, 133 * MB)) };
    member.during("writes", work).await;
}

#[tokio::test]
async fn many_transactions_of_many_gets_keep_memory_bounded() {
    use kontiki::wire::etcdserverpb::{self as pb, kv_client::KvClient, request_op::Request};

    let server = small(Member::new()).start().await;
    let (member, kv) = (MemoryMeter::of(&server), KvClient::new(server.channel()));
    let get = Request::RequestRange(pb::RangeRequest { key: "k".into(), ..Default::default() });
    let txn =
        pb::TxnRequest { success: vec![pb::RequestOp { request: Some(get) }; 128], ..Default::default() };
    let all = (0..1_500).map(async |_| drop(kv.clone().txn(txn.clone()).await.expect("a response")));
    member.during("transactions", join_all(all)).await;
}

#[tokio::test]
async fn transaction_with_too_many_operations_is_rejected_in_bounded_memory() {
    let server = small(Member::new()).start().await;
    let member = MemoryMeter::of(&server);
    let txn = pb::TxnRequest { success: vec![pb::RequestOp::default(); 900_000], ..Default::default() };
    let refused = member.during("gRPC", pb::kv_client::KvClient::new(server.channel()).txn(txn)).await;
    assert_eq!(
        refused.expect_err("128 are allowed").message(),
        "etcdserver: too many operations in txn request"
    );
    let json = json!({"success": vec![json!({"requestPut": {}}); 200_000]}).to_string();
    let refused =
        member.during("JSON", support::http::request(server.url(), "POST /v3/kv/txn", json.as_bytes())).await;
    assert!(refused.expect("a response").contains("too many operations in txn request"));
    let refused = member
        .during("unknown fields", support::http::request(server.url(), "POST /v3/kv/put", json.as_bytes()))
        .await;
    assert!(refused.expect("a response").contains("request is too large"));
}

#[tokio::test]
async fn lease_call_floods_at_a_follower_keep_memory_and_connections_bounded() {
    let cluster = Cluster::new(2, |n, member| {
        small(member).flag(["--election-timeout=5000", "--election-timeout=50000"][n])
    })
    .start()
    .await;
    let (leases, member) = (LeaseClient::new(cluster[1].channel()), MemoryMeter::of(&cluster[1]));
    leases.clone().lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.expect("a lease");
    let renew = async |_| {
        let renewed = leases
            .clone()
            .lease_keep_alive(stream::iter(vec![pb::LeaseKeepAliveRequest { id: 7 }; 1_000]))
            .await;
        let ttls = renewed.expect("a stream").into_inner().map(|renewed| renewed.expect("a renewal").ttl);
        assert_eq!(ttls.collect::<Vec<_>>().await, [600; 1_000]);
    };
    member.during("renewals", join_all((0..60).map(renew))).await;

    // A closed connection stays in `/proc/net/tcp` for a minute.
    let port: u16 =
        cluster.members[0].peer_url.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    let sockets = || {
        fs::read_to_string("/proc/net/tcp").expect("the sockets").matches(&format!(":{port:04X} ")).count()
    };
    let read = async |_| {
        leases
            .clone()
            .lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 7, keys: false })
            .await
            .expect("a TTL")
    };
    let before = sockets();
    member.during("TTLs", join_all((0..500).map(read))).await;
    assert!(sockets() < before + 250, "connections to the leader are not used again");
}

#[tokio::test]
async fn leader_queries_on_a_long_election_queue_keep_memory_bounded() {
    let server = small(Member::new()).start().await;
    fill(&server, "e/", 5_000, 0, 0).await;
    let elections = ElectionClient::new(server.channel());
    let leader =
        async |_| elections.clone().leader(LeaderRequest { name: "e".into() }).await.expect("a leader");
    MemoryMeter::of(&server).during("leaders", join_all((0..1_000).map(leader))).await;
}
