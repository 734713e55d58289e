//! Tests, with real processes, what happens to a waiting `Lock` call and its key when the member stops or is removed,
//! or when the user's token expires or permission is revoked.

use kontiki::wire::{
    etcdserverpb::{AuthenticateRequest, auth_client::AuthClient},
    v3lockpb::{LockRequest, lock_client::LockClient},
};
use support::{cluster::Cluster, http, process::Signal, server::Server, wait::until};

async fn three() -> Cluster {
    Cluster::new(3, |_, member| member.flag("--strict-reconfig-check=false")).start().await
}

/// Returns the number of keys of the lock `l`: one for its holder and one for each waiter.
async fn queued(cluster: &Cluster) -> usize {
    cluster[0].ctl().line("get l/ --prefix --keys-only").succeed().await.matches("l/").count()
}

/// Acquires the lock `l` at member 2, queues a second call for it, and runs `end`, which must make that member
/// unavailable. Asserts that the waiting call fails with "server stopped".
async fn wait_for_lock(cluster: &Cluster, end: impl Future<Output = ()>) {
    let url = &cluster.members[2].client_url;
    let lock = async || http::request(url, "POST /v3/lock/lock", br#"{"name":"bA=="}"#).await;
    assert!(lock().await.expect("a response").contains(r#""key""#));
    let end = async {
        until("it waits", async || queued(cluster).await == 2).await;
        end.await;
    };
    let response = tokio::join!(lock(), end).0.expect("a response");
    assert!(response.contains("server stopped") && response.contains(r#""code":14"#), "{response}");
}

#[tokio::test]
async fn waiting_lock_call_fails_when_its_member_is_removed() {
    let cluster = three().await;
    let status = cluster[2].ctl().line("endpoint status").succeed().await;
    let id = status.split(", ").nth(1).expect("an id");
    let remove = cluster[0].ctl().line(&format!("--command-timeout=30s member remove {id}"));
    wait_for_lock(&cluster, async { drop(remove.succeed().await) }).await;
}

#[tokio::test]
async fn waiting_lock_call_at_a_stopping_member_leaves_no_key() {
    let cluster = three().await;
    wait_for_lock(&cluster, async { cluster[2].signal(Signal::TERM) }).await;
    assert_eq!(queued(&cluster).await, 1);
}

#[tokio::test]
async fn shutdown_waits_until_abandoned_lock_calls_have_deleted_their_key() {
    let cluster = three().await;
    let url = &cluster.members[2].client_url;
    let post = async |line, body: &str| http::request(url, line, body.as_bytes()).await.expect("a response");
    post("POST /v3/lock/lock", r#"{"name":"bA=="}"#).await;
    post("POST /v3/lease/grant", r#"{"ID":7,"TTL":600}"#).await;
    // A shared key is deleted only after a pause.
    let wait = || post("POST /v3/lock/lock", r#"{"name":"bA==","lease":7}"#);
    let get = cluster[0].ctl().line("get l/7 -w json");
    tokio::select! {
        responses = async { tokio::join!(wait(), wait()) } => panic!("{responses:?}"),
        () = until("both wait", async || get.succeed().await.contains(r#""version":2"#)) => {}
    }
    cluster[2].stop().await;
    assert_eq!(queued(&cluster).await, 1);
}

#[tokio::test]
async fn stopping_member_deletes_waiter_keys_before_closing_its_peer_port() {
    let cluster = three().await;
    let url = &cluster.members[2].client_url;
    let lock = async |_| http::request(url, "POST /v3/lock/lock", br#"{"name":"bA=="}"#).await;
    lock(0).await.expect("a response");
    let stop = async {
        until("all wait", async || queued(&cluster).await == 201).await;
        cluster[2].signal(Signal::TERM);
        let peer_url = &cluster.members[2].peer_url;
        until("the peer port closes", async || http::request(peer_url, "GET /version", b"").await.is_err())
            .await;
        assert_eq!(queued(&cluster).await, 1);
    };
    tokio::join!(futures_util::future::join_all((0..200).map(lock)), stop);
}

/// Queues a call of the user `alice` for the lock `l`, sleeps for `pause`, and then runs the `ctl` commands in
/// `meanwhile` as root. Returns the call's error message, if any, and the listing of the lock's remaining keys.
async fn wait_as_alice(meanwhile: &[&str], pause: std::time::Duration) -> (Option<String>, String) {
    let server = Server::start_with(&["--auth-token-ttl=3", "--bcrypt-cost=4"]).await;
    for line in [
        "user add root:secret",
        "user add alice:secret",
        "role add locker",
        "role grant-permission locker readwrite l/ --prefix",
        "user grant-role alice locker",
        "put l/holder x",
        "auth enable",
    ] {
        server.ctl().line(line).succeed().await;
    }
    let as_root = async |line: &str| server.ctl().line("--user=root:secret").line(line).succeed().await;
    let lock = async {
        let (channel, login) =
            (server.channel(), AuthenticateRequest { name: "alice".into(), password: "secret".into() });
        let token =
            AuthClient::new(channel.clone()).authenticate(login).await.expect("a token").into_inner().token;
        let mut request = tonic::Request::new(LockRequest { name: "l".into(), lease: 0 });
        request.metadata_mut().insert("token", token.try_into().expect("text"));
        LockClient::new(channel).lock(request).await.err().map(|error| error.message().to_owned())
    };
    let release = async {
        until("she waits", async || as_root("get l/ --prefix --keys-only").await.matches("l/").count() == 2)
            .await;
        tokio::time::sleep(pause).await;
        for line in meanwhile {
            as_root(line).await;
        }
    };
    (tokio::join!(lock, release).0, as_root("get l/ --prefix --keys-only").await)
}

#[tokio::test]
async fn waiting_lock_call_succeeds_after_its_token_expires() {
    let (error, keys) = wait_as_alice(&["del l/holder"], std::time::Duration::from_secs(5)).await;
    assert_eq!((error, keys.matches("l/").count()), (None, 1));
}

#[tokio::test]
async fn lock_waiter_that_loses_its_permission_fails_and_leaves_no_key() {
    for change in ["user revoke-role alice locker", "user delete alice"] {
        let (error, keys) = wait_as_alice(&[change, "del l/holder"], std::time::Duration::ZERO).await;
        assert!(error.is_some() && !keys.contains("l/"), "{change}: {error:?}, {keys}");
    }
}
