//! Tests with real processes that watches and election observers are closed when their user loses read permission, and
//! not before.

use futures_util::{StreamExt as _, stream};
use kontiki::{
    server::net::Security,
    wire::{
        etcdserverpb::{self as pb, watch_client::WatchClient, watch_request::RequestUnion},
        v3electionpb::{LeaderRequest, election_client::ElectionClient},
    },
};
use support::{
    certs::Authority,
    cluster::Cluster,
    http::request_with,
    ports::free_address,
    process::{Signal, kontiki},
    server::{Member, Server},
    wait::{eventually, until, within},
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};
use tonic::{Code, Streaming};

use super::{
    client::{Client, PASSWORD, client_tls, tls_presenting},
    command, running,
};

/// Runs each of `lines` as a `ctl` command of the user `root`, and asserts that it succeeds.
async fn run(server: &Server, lines: &[&str]) {
    for line in lines {
        server.ctl().arg(format!("--user=root:{PASSWORD}")).line(line).succeed().await;
    }
}

/// Opens a watch stream with one watch for each key, and waits until all are created. The watch ids count from 0.
async fn watch(client: &Client, keys: &'static [&'static str]) -> Streaming<pb::WatchResponse> {
    let create = |key: &&'static str| pb::WatchCreateRequest { key: (*key).into(), ..Default::default() };
    let requests = keys
        .iter()
        .map(|key| pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create(key))) });
    let requests = client.request(stream::iter(requests.collect::<Vec<_>>()).chain(stream::pending()));
    let mut responses =
        WatchClient::new(client.channel.clone()).watch(requests).await.expect("a stream").into_inner();
    for id in 0..keys.len() {
        assert_eq!(next(&mut responses).await, format!("{id} created"));
    }
    responses
}

/// Waits for the next watch response, and returns its watch id followed by `created`, `event` or the cancel reason.
async fn next(responses: &mut Streaming<pb::WatchResponse>) -> String {
    let response = within("a response", responses.message()).await.expect("no error").expect("no end");
    let kind = match &response {
        one if one.canceled => one.cancel_reason.rsplit(": ").next().unwrap_or_default(),
        one if one.created => "created",
        _ => "event",
    };
    format!("{} {kind}", response.watch_id)
}

#[tokio::test]
async fn revoking_access_cancels_only_the_watches_that_lose_permission() {
    let (server, port) = (running(Member::new(), &kontiki()).start().await, free_address());
    let line = format!("grpc-proxy start --endpoints={} --listen-addr={port}", server.url());
    let _proxy = command(&kontiki(), server.member.dir(), &line).spawn();
    let direct = Client::of(server.url(), &Security::default()).await;
    let proxied = Client::of(&port, &Security::default()).await;
    direct.enable_auth().await;
    run(&server, &["role add b", "role grant-permission b read b", "user grant-role alice b", "role add a"])
        .await;
    let (direct, proxied) = (direct.as_user("alice").await, proxied.as_user("alice").await);
    let mut streams = Vec::new();
    for revocation in [
        "role revoke-permission a a/ --prefix",
        "role grant-permission a write a/ --prefix",
        "user revoke-role alice a",
        "role delete a",
    ] {
        run(&server, &["role grant-permission a read a/ --prefix", "user grant-role alice a"]).await;
        streams.clear();
        for client in [&direct, &proxied, &proxied] {
            streams.push(watch(client, &["a/1", "b"]).await);
        }
        run(&server, &["put a/1 open"]).await;
        let mut election = ElectionClient::new(direct.channel.clone());
        let observed = election.observe(direct.request(LeaderRequest { name: "a".into() })).await;
        let mut leaders = observed.expect("a stream").into_inner();
        within("a leader", leaders.message()).await.expect("alice may read it");
        for (lines, expected) in [
            (&[][..], "0 event"),
            (&[revocation], "0 permission denied"),
            (&["put a/1 secret", "put b open"], "1 event"),
        ] {
            run(&server, lines).await;
            for stream in &mut streams {
                assert_eq!(next(stream).await, expected, "{revocation}");
            }
        }
        let ended = within("the end", leaders.message()).await.expect_err(revocation);
        assert_eq!(ended.message(), "etcdserver: permission denied");
    }

    let passwd =
        server.ctl().arg(format!("--user=root:{PASSWORD}")).line("user passwd alice --interactive=false");
    passwd.stdin("other\n").succeed().await;
    assert!(direct.watch().await.is_err_and(|why| why.contains("invalid auth token")));
    for (line, expected) in [("put b open", "1 event"), ("user delete alice", "1 permission denied")] {
        run(&server, &[line]).await;
        for stream in &mut streams {
            assert_eq!(next(stream).await, expected, "{line}");
        }
    }
}

#[tokio::test]
async fn watch_is_closed_when_a_snapshot_replaces_its_user() {
    let flags = "--snapshot-count=3 --experimental-snapshot-catchup-entries=1";
    let mut cluster = Cluster::new(3, |_, member| running(member, &kontiki()).line(flags)).start().await;
    let client = Client::of(cluster[2].url(), &Security::default()).await;
    client.enable_auth().await;
    run(&cluster[2], &["role add a", "role grant-permission a read a", "user grant-role alice a"]).await;
    let mut stream = watch(&client.as_user("alice").await, &["a"]).await;
    // Restart the other members to drop their connections, so that no entry waits in a socket buffer for the frozen
    // member.
    cluster[2].signal(Signal::STOP);
    (0..2).for_each(|n| cluster[n].kill());
    cluster.spawn(1);
    cluster.spawn(0).ready().await;
    run(&cluster[0], &["user delete alice", "user add alice:other", "user grant-role alice a"]).await;
    run(&cluster[0], &["put a secret"; 12]).await;
    cluster[2].signal(Signal::CONT);
    cluster[2].logged("applied snapshot").await;
    let ended = within("the end", stream.message()).await.expect_err("no event");
    assert_eq!(ended.code(), Code::Unavailable);
}

#[tokio::test]
async fn enabling_auth_keeps_only_watches_of_permitted_certificate_users() {
    let ca = Authority::new();
    let member = running(Member::new().client_scheme("https"), &kontiki());
    let server = member.line(&client_tls(&ca)).start().await;
    let root = Client::of(server.url(), &tls_presenting(&ca, "root")).await;
    let alice = Client::of(server.url(), &tls_presenting(&ca, "alice")).await;
    let (mut permitted, mut forbidden) = (watch(&root, &["a"]).await, watch(&alice, &["a"]).await);
    root.enable_auth().await;
    root.put("a", "secret").await.expect("root may");
    assert_eq!(next(&mut permitted).await, "0 event");
    let ended = within("the end", forbidden.message()).await.expect_err("alice may not");
    assert_eq!(ended.code(), Code::Unavailable);
}

#[tokio::test]
async fn ctl_watch_with_a_password_resumes_after_auth_is_enabled() {
    let server = running(Member::new(), &kontiki()).start().await;
    let watchers = [format!("--user=root:{PASSWORD}"), String::new()];
    let [root, nobody] = watchers.map(|user| server.ctl().line(&user).line("watch a --rev=1").spawn());
    let client = Client::of(server.url(), &Security::default()).await;
    eventually("a put", async || client.put("a", "open").await).await;
    until("both watch", async || [&root, &nobody].iter().all(|one| one.stdout().contains("open"))).await;
    client.enable_auth().await;
    run(&server, &["put a secret"]).await;
    until("root resumes", async || root.stdout().contains("secret")).await;
    assert!(!nobody.exited().await.success() && !nobody.stdout().contains("secret"));
}

#[tokio::test]
async fn v2_watch_is_closed_instead_of_delivering_a_forbidden_event() {
    let server = running(Member::new(), &kontiki()).flag("--enable-v2").start().await;
    let put = async |path: &str, body: &str| {
        // root:pw
        let headers = [("Authorization", "Basic cm9vdDpwdw=="), ("Content-Type", "application/json")];
        let response =
            request_with(server.url(), &format!("PUT /v2/{path}"), &headers, body.as_bytes()).await;
        assert!(response.as_ref().is_ok_and(|text| text.starts_with("HTTP/1.0 20")), "{response:?}");
    };
    put("auth/users/root", r#"{"user":"root","password":"pw"}"#).await;
    put("auth/roles/guest", r#"{"role":"guest"}"#).await;
    put("auth/roles/r", r#"{"role":"r","permissions":{"kv":{"read":["/a"]}}}"#).await;
    put("auth/enable", "").await;
    put("auth/users/u", r#"{"user":"u","password":"p"}"#).await;
    // A changed password may mean that the user was deleted and recreated.
    for change in [r#"{"user":"u","revoke":["r"]}"#, r#"{"user":"u","password":"other"}"#] {
        put("auth/users/u", r#"{"user":"u","grant":["r"]}"#).await;
        let mut watch = BufReader::new(TcpStream::connect(server.address()).await.expect("a connection"));
        // u:p
        let request = "GET /v2/keys/a?wait=true&stream=true HTTP/1.0\r\nAuthorization: Basic dTpw\r\n\r\n";
        watch.write_all(request.as_bytes()).await.expect("it is sent");
        let mut text = String::new();
        within("the head", watch.read_line(&mut text)).await.expect("a line");
        put("keys/a?value=open", "").await;
        while !text.contains("open") {
            assert_ne!(within("an event", watch.read_line(&mut text)).await.expect("a line"), 0, "{text}");
        }
        text.clear();
        put("auth/users/u", change).await;
        put("keys/a?value=secret", "").await;
        within("the end", watch.read_to_string(&mut text)).await.expect("the rest");
        assert!(!text.contains("secret"), "{text}");
    }
}
