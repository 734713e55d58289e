//! Contract tests for the Lease service: grants, revocations, attached keys, keep-alives and expiry, compared with the
//! responses of etcd 3.5.1.

use kontiki::wire::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest};

use super::{
    call::{Call, Rpc},
    kv::{delete, get, put, put_of, range},
    replay,
};

fn grant(id: i64, ttl: i64) -> Rpc {
    Rpc::Grant(LeaseGrantRequest { id, ttl })
}

fn left(id: i64, keys: bool) -> Rpc {
    Rpc::TimeToLive(LeaseTimeToLiveRequest { id, keys })
}

fn put_with(key: &str, lease: i64) -> Rpc {
    Rpc::Put(PutRequest { lease, ..put_of(key, "v") })
}

#[tokio::test]
async fn leases() {
    let calls: Vec<Call> = vec![
        grant(1, 100).into(),
        grant(1, 10).note("an id in use"),
        grant(0, 50).note("the server picks"),
        // These three expire after two seconds, so each is revoked at once.
        grant(2, 0).note("the least"),
        Rpc::Revoke(2).into(),
        grant(3, -1).into(),
        Rpc::Revoke(3).into(),
        grant(4, 1).into(),
        Rpc::Revoke(4).into(),
        grant(5, 9_000_000_000).note("the most"),
        grant(6, 9_000_000_001).into(),
        grant(i64::MIN, 70).note("negative ids are ids"),
        Rpc::Leases.note("the soonest first"),
        left(5, false).into(),
        left(404, false).into(),
        left(404, true).into(),
        left(0, false).into(),
        Rpc::Revoke(404).into(),
        Rpc::Revoke(0).into(),
        put_with("x", 5).into(),
        put_with("y", 5).into(),
        left(5, true).into(),
        put("x", "2").note("without a lease detaches"),
        left(5, true).into(),
        put_with("y", 1).note("moves"),
        left(5, true).into(),
        left(1, true).into(),
        get("y").into(),
        Rpc::Put(PutRequest { ignore_lease: true, ..put_of("y", "kept") }).into(),
        get("y").into(),
        delete("y", "").note("detaches"),
        left(1, true).into(),
        Rpc::Revoke(1).note("without keys"),
        put_with("k2", 5).into(),
        put_with("k1", 5).into(),
        Rpc::Revoke(5).note("with keys"),
        Rpc::Range(range("k", "l")).into(),
        Rpc::HashKv(0).into(),
    ];
    replay("leases", calls).await;
}

#[tokio::test]
async fn keep_alives() {
    let calls: Vec<Call> = vec![
        grant(30, 20).into(),
        grant(-7, 10).into(),
        Rpc::KeepAlive(vec![30]).into(),
        Rpc::KeepAlive(vec![30, 404, 30]).note("an unknown one in the middle"),
        Rpc::KeepAlive(vec![0]).into(),
        Rpc::KeepAlive(vec![-7]).into(),
        Rpc::KeepAlive(vec![]).into(),
        Rpc::KeepAlive((0..200).map(|i| if i % 3 == 0 { 30 } else { i }).collect()).note("many at once"),
        grant(31, 2).into(),
        put_with("exp", 31).into(),
        Rpc::Expired("exp").into(),
        Rpc::KeepAlive(vec![31]).note("an expired one"),
        left(31, true).into(),
        put_with("exp", 31).into(),
    ];
    replay("keep_alives", calls).await;
}
