//! Tests `grpc-proxy --experimental-leasing-prefix`, with which a proxy takes ownership of keys and serves their reads
//! from its cache. Real proxies run alone, and beside a second Kontiki or etcd proxy with the same prefix.

use std::sync::atomic::{AtomicI64, Ordering::SeqCst};

use kontiki::{
    mvcc::{Compare, CompareResult, CompareTarget, DeleteRequest, Op, PutRequest as Put, TxnRequest},
    types::{KeyRange, KeyValue},
    wire::{
        etcdserverpb::{DeleteRangeRequest, LeaseRevokeRequest},
        kv::{range, txn_to_wire},
    },
};
use support::{
    process::{Signal, etcd},
    wait::within,
};

use super::*;

const LINE: &str = "grpc-proxy start --experimental-leasing-prefix=leasing/ --namespace=app/";

/// A KV client for a member or a proxy, whose methods panic on errors.
#[derive(Clone)]
struct Keys(KvClient<Channel>);

fn read(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }
}

fn put_op(key: &str, value: &'static str) -> Op {
    Op::Put(Put { key: key.to_owned().into(), value: value.into(), ..Put::default() })
}

impl Keys {
    async fn at(url: &str) -> Self {
        Self(KvClient::new(channel(url).await))
    }

    async fn get(&self, key: &str) -> Option<KeyValue> {
        let found = within(key, self.0.clone().range(read(key))).await.expect("it reads").into_inner();
        found.kvs.first().map(|kv| kv.decode_kv().expect("a key-value"))
    }

    async fn value(&self, key: &str) -> String {
        self.get(key).await.map(|kv| kv.value.escape_ascii().to_string()).unwrap_or_default()
    }

    async fn put(&self, key: &str, value: &str, lease: i64) -> i64 {
        let put = PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            lease,
            ..Default::default()
        };
        let response = within(key, self.0.clone().put(put)).await.expect("it writes").into_inner();
        response.header.expect("a header").revision
    }

    async fn txn(&self, success: Vec<Op>) {
        let txn = txn_to_wire(&TxnRequest { compare: Vec::new(), success, failure: Vec::new() });
        assert!(within("a txn", self.0.clone().txn(txn)).await.expect("it commits").into_inner().succeeded);
    }
}

#[tokio::test]
async fn leasing_proxy_serves_owned_keys_while_the_member_is_frozen() {
    let member = Server::start().await;
    let proxy = proxy(&member, LINE, member.url()).await;
    let (direct, through) = (Keys::at(member.url()).await, Keys::at(&proxy.url).await);
    assert_eq!((through.value("a").await, through.value("missing").await), (String::new(), String::new()));
    let revision = through.put("a", "1", 0).await;
    let stored = direct.get("app/a").await.map(|kv| KeyValue { key: "a".into(), ..kv });

    member.signal(Signal::STOP);
    assert_eq!((through.get("a").await, through.get("missing").await), (stored, None));
    for (request, kvs) in [
        (RangeRequest { count_only: true, ..read("a") }, 0),
        (RangeRequest { min_mod_revision: revision + 1, ..read("a") }, 0),
        (RangeRequest { max_create_revision: revision, keys_only: true, ..read("a") }, 1),
    ] {
        let found = within("a read", through.0.clone().range(request)).await.expect("it reads").into_inner();
        assert_eq!((found.count, found.kvs.len()), (1, kvs));
    }
    let target = CompareTarget::Value("2".into());
    let compare = vec![Compare { range: KeyRange::single("a".into()), target, result: CompareResult::Equal }];
    let txn =
        TxnRequest { compare, success: vec![put_op("a", "3")], failure: vec![Op::Range(range(read("a")))] };
    let done =
        within("a txn", through.0.clone().txn(txn_to_wire(&txn))).await.expect("it reads").into_inner();
    assert_eq!((done.succeeded, done.responses.len()), (false, 1));
    member.signal(Signal::CONT);

    let delete = DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() };
    assert_eq!(through.0.clone().delete_range(delete).await.expect("it deletes").into_inner().deleted, 1);
    assert_eq!(through.get("a").await, None);
}

#[tokio::test]
async fn cached_key_is_dropped_when_its_lease_or_the_proxy_session_is_revoked() {
    let member = Server::start().await;
    let proxy = proxy(&member, LINE, member.url()).await;
    let (direct, through) = (Keys::at(member.url()).await, Keys::at(&proxy.url).await);
    let mut leases = LeaseClient::new(member.channel());
    let id = leases.lease_grant(LeaseGrantRequest { ttl: 60, id: 0 }).await.expect("a lease").into_inner().id;
    assert_eq!(through.value("a").await, "");
    through.put("a", "leased", id).await;
    assert_eq!(through.value("a").await, "leased");
    leases.lease_revoke(LeaseRevokeRequest { id }).await.expect("it is revoked");
    assert_eq!(through.value("a").await, "");

    assert_eq!(through.value("b").await, "");
    let session = direct.get("app/leasing/b").await.expect("the key is held").lease;
    leases.lease_revoke(LeaseRevokeRequest { id: session.0 }).await.expect("it is revoked");
    direct.put("app/b", "new", 0).await;
    until("the new value", async || through.value("b").await == "new").await;
    until("a new session", async || {
        through.get("b").await.is_some() && direct.get("app/leasing/b").await.is_some()
    })
    .await;
}

/// Asserts that each kind of write through the proxy `writer` is visible at once through the proxy `holder`, which had
/// the key cached. `direct` connects to the member, and `name` prefixes the keys.
async fn writes_revoke(direct: &Keys, holder: &Keys, writer: &Keys, name: &str) {
    let key = |kind: &str| format!("{name}/{kind}/key");
    for kind in ["put", "delete", "range", "txn", "nested", "many", "all"] {
        writer.put(&key(kind), "old", 0).await;
        assert_eq!(holder.value(&key(kind)).await, "old");
        assert!(direct.get(&format!("app/leasing/{}", key(kind))).await.is_some(), "{kind} is not held");
    }
    let delete = async |key: String, range_end: String| {
        let delete = DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false };
        within("a delete", writer.0.clone().delete_range(delete)).await.expect("it deletes");
    };
    writer.put(&key("put"), "new", 0).await;
    delete(key("delete"), String::new()).await;
    delete(format!("{name}/range/"), format!("{name}/range0")).await;
    writer.txn(vec![put_op(&key("txn"), "new")]).await;
    let range = KeyRange::from_wire(format!("{name}/nested/").into(), format!("{name}/nested0").into());
    let success = vec![Op::Delete(DeleteRequest { range, prev_kv: false })];
    writer.txn(vec![Op::Txn(TxnRequest { compare: Vec::new(), success, failure: Vec::new() })]).await;
    writer.txn((0..20).map(|n| put_op(&format!("{}{}", key("many"), "x".repeat(n)), "new")).collect()).await;
    for (kind, value) in [
        ("put", "new"),
        ("delete", ""),
        ("range", ""),
        ("txn", "new"),
        ("nested", ""),
        ("many", "new"),
        ("all", "old"),
    ] {
        assert_eq!(holder.value(&key(kind)).await, value, "{kind}");
    }
}

/// Reads and writes the same keys concurrently through both proxies, and asserts that no read is older than a write
/// acknowledged before it. One client uses the second proxy, and the others use the first.
async fn reads_are_current(proxies: [&Keys; 2], rounds: usize) {
    // A proxy owns a key only until the other proxy writes it, so each round uses a fresh key.
    for key in (0..rounds).map(|round| format!("contended/{round}")) {
        let (acknowledged, key) = (&AtomicI64::new(0), &key);
        let work = async |client: usize| {
            for step in 0..6 {
                let (proxy, floor) = (proxies[usize::from(client == 0)], acknowledged.load(SeqCst));
                if (client + step) % 5 == 2 {
                    acknowledged.fetch_max(proxy.put(key, "", 0).await, SeqCst);
                } else {
                    let modified = proxy.get(key).await.map_or(0, |kv| kv.modified.0);
                    assert!(modified >= floor, "{key}: read revision {modified} after {floor}");
                }
            }
        };
        join_all((0..4).map(work)).await;
    }
}

async fn check_two_proxies(other: Program, rounds: usize) {
    let member = Server::start().await;
    let proxies =
        [proxy(&member, LINE, member.url()).await, proxy_of(other, &member, LINE, member.url()).await];
    let (first, second) = (Keys::at(&proxies[0].url).await, Keys::at(&proxies[1].url).await);
    let direct = Keys::at(member.url()).await;
    writes_revoke(&direct, &first, &second, "first").await;
    writes_revoke(&direct, &second, &first, "second").await;
    reads_are_current([&first, &second], rounds).await;
}

#[tokio::test]
async fn two_leasing_proxies_with_one_prefix_stay_consistent() {
    check_two_proxies(Program::kontiki(), 10).await;
}

#[tokio::test]
#[ignore = "needs etcd (ETCD_BIN)"]
async fn leasing_proxy_stays_consistent_with_an_etcd_proxy_on_the_same_prefix() {
    check_two_proxies(Program::new(etcd("etcd")), 10).await;
}
