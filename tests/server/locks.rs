//! Tests, with real processes, concurrent `Lock` and `Campaign` calls that use the same lease and therefore share one
//! key. Canceling one call must not cost the other its position in the queue.

use kontiki::{
    types::KeyValue,
    wire::{
        etcdserverpb::{self as pb, kv_client::KvClient, lease_client::LeaseClient},
        v3electionpb::{CampaignRequest, election_client::ElectionClient},
        v3lockpb::{LockRequest, lock_client::LockClient},
    },
};
use support::{
    cluster::Cluster,
    process::Signal,
    server::Server,
    wait::{eventually, until, within},
};
use tokio::task::JoinHandle;

const HOLDER: i64 = 1;
const WAITER: i64 = 2;
const NAMES: [&str; 2] = ["lock", "election"];

type Call = JoinHandle<Result<(), tonic::Status>>;

fn call(server: &Server, name: &'static str, lease: i64) -> Call {
    let channel = server.channel();
    tokio::spawn(async move {
        if name == "lock" {
            return LockClient::new(channel).lock(LockRequest { name: name.into(), lease }).await.map(drop);
        }
        let request = CampaignRequest { name: name.into(), lease, value: "v".into() };
        ElectionClient::new(channel).campaign(request).await.map(drop)
    })
}

async fn acquired(call: Call) {
    within("the call returns", call).await.expect("no panic").expect("the call succeeds");
}

/// Grants the leases `HOLDER` and `WAITER`, and acquires both the lock and the election with `HOLDER`.
async fn occupy(server: &Server) {
    for id in [HOLDER, WAITER] {
        let request = pb::LeaseGrantRequest { id, ttl: 600 };
        LeaseClient::new(server.channel()).lease_grant(request).await.expect("a lease");
    }
    for name in NAMES {
        acquired(call(server, name, HOLDER)).await;
    }
}

async fn release(server: &Server, name: &str) {
    server.ctl().line(&format!("del {name}/{HOLDER}")).succeed().await;
}

async fn waiters_key(server: &Server, name: &str) -> Option<KeyValue> {
    let request = pb::RangeRequest { key: format!("{name}/{WAITER}").into(), ..Default::default() };
    let found =
        eventually("a read", async || KvClient::new(server.channel()).range(request.clone()).await).await;
    found.get_ref().kvs.first().map(|kv| kv.decode_kv().expect("a key-value"))
}

async fn reaches_version(server: &Server, name: &str, version: i64) {
    until("the key's version", async || {
        waiters_key(server, name).await.is_some_and(|kv| kv.version == version)
    })
    .await;
}

/// Starts two calls that wait for `name` with the lease `WAITER`, one at each server in order. Returns them once both
/// have written the shared key.
async fn wait_twice(servers: [&Server; 2], name: &'static str) -> [Call; 2] {
    let earlier = call(servers[0], name, WAITER);
    reaches_version(servers[0], name, 1).await;
    let later = call(servers[1], name, WAITER);
    reaches_version(servers[1], name, 2).await;
    [earlier, later]
}

#[tokio::test]
async fn later_call_keeps_the_queue_position_when_the_earlier_is_canceled() {
    let server = Server::start().await;
    occupy(&server).await;
    for name in NAMES {
        let [earlier, later] = wait_twice([&server; 2], name).await;
        let before = waiters_key(&server, name).await;
        earlier.abort();
        release(&server, name).await;
        acquired(later).await;
        assert_eq!(waiters_key(&server, name).await.map(|kv| kv.created), before.map(|kv| kv.created));
    }
}

#[tokio::test]
async fn earlier_call_keeps_the_shared_key_until_it_is_canceled_too() {
    let server = Server::start().await;
    occupy(&server).await;
    for name in NAMES {
        let [earlier, later] = wait_twice([&server; 2], name).await;
        later.abort();
        reaches_version(&server, name, 4).await;
        earlier.abort();
        until("the key is deleted", async || waiters_key(&server, name).await.is_none()).await;
    }
}

#[tokio::test]
async fn call_on_a_crashed_member_does_not_keep_the_shared_key_alive() {
    let cluster = Cluster::new(3, |_, member| member).start().await;
    occupy(&cluster[1]).await;
    let [_earlier, later] = wait_twice([&cluster[0], &cluster[1]], "lock").await;
    cluster[0].signal(Signal::KILL);
    cluster[0].exited().await;
    assert!(waiters_key(&cluster[1], "lock").await.is_some());
    later.abort();
    until("the key is deleted", async || waiters_key(&cluster[1], "lock").await.is_none()).await;
}
