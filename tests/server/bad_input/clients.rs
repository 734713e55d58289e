//! Tests that a greedy or misbehaving client does not starve the other clients of a real server. The tests count
//! completed requests, because timings are unreliable on a busy machine.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use kontiki::{
    server::ports::listen::{ServeOptions, serve},
    wire::etcdserverpb::{auth_client::AuthClient, request_op::Request as Asked},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use super::*;

fn get(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), ..Default::default() }
}

/// The server runs with one Tokio worker thread, so a long read on that thread would delay all other requests.
#[tokio::test]
async fn small_reads_do_not_wait_for_long_ones() {
    const READS: usize = 30;
    let fixture = Fixture::new();
    let running = fixture.member.clone().env("TOKIO_WORKER_THREADS", "1").start().await;
    let mut kv = fixture.kv();
    for part in 0..160 {
        let put = |n: usize| {
            let key = format!("key-{part:03}-{n:03}");
            pb::PutRequest {
                value: format!("{}-{key}", n * 7 % 128).into(),
                key: key.into(),
                ..Default::default()
            }
        };
        let success = (0..128).map(|n| pb::RequestOp { request: Some(Asked::RequestPut(put(n))) }).collect();
        kv.txn(pb::TxnRequest { success, ..Default::default() }).await.expect("it is written");
    }
    let done = Arc::new(AtomicUsize::new(0));
    let mut readers = JoinSet::new();
    for _ in 0..4 {
        let (mut kv, done) = (fixture.kv(), done.clone());
        readers.spawn(async move {
            let by_value = pb::RangeRequest {
                range_end: "key.".into(),
                limit: 1,
                sort_target: pb::range_request::SortTarget::Value.into(),
                sort_order: pb::range_request::SortOrder::Descend.into(),
                ..get("key-")
            };
            while kv.range(by_value.clone()).await.is_ok() {
                done.fetch_add(1, Relaxed);
            }
        });
    }
    while done.load(Relaxed) == 0 {
        tokio::task::yield_now().await;
    }
    let before = done.load(Relaxed);
    for _ in 0..READS {
        kv.range(get("key-001-001")).await.expect("it is read");
    }
    let long = done.load(Relaxed) - before;
    assert!(long < READS, "{long} long reads were over before {READS} small ones");
    readers.shutdown().await;
    running.kill();
}

/// Checking a password is slow by design. A client that sends many wrong passwords must not hold up another client's
/// correct login.
#[tokio::test]
async fn correct_login_is_not_starved_by_a_flood_of_wrong_passwords() {
    const WRONG: usize = 60;
    let fixture = Fixture::with(&["--bcrypt-cost", "8"]);
    let running = fixture.start().await;
    let client = || AuthClient::new(fixture.member.channel());
    let mut auth = client();
    let root = pb::AuthUserAddRequest { name: "root".into(), password: "right".into(), ..Default::default() };
    auth.user_add(root).await.expect("it is added");
    auth.role_add(pb::AuthRoleAddRequest { name: "root".into() }).await.expect("it is added");
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    auth.user_grant_role(grant).await.expect("it is granted");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("it is enabled");

    let login = |password: &str| pb::AuthenticateRequest { name: "root".into(), password: password.into() };
    let refused = Arc::new(AtomicUsize::new(0));
    let mut wrong = JoinSet::new();
    let greedy = client();
    for _ in 0..WRONG {
        let (mut greedy, refused, login) = (greedy.clone(), refused.clone(), login("wrong"));
        wrong.spawn(async move {
            greedy.authenticate(login).await.expect_err("it is wrong");
            refused.fetch_add(1, Relaxed);
        });
    }
    while refused.load(Relaxed) == 0 {
        tokio::task::yield_now().await;
    }
    auth.authenticate(login("right")).await.expect("it is right");
    let before = refused.load(Relaxed);
    assert!(before < WRONG / 2, "{before} of {WRONG} wrong ones were answered first");
    wrong.shutdown().await;
    running.kill();
}

/// However many connections are opened, enough file descriptors must remain for the WAL, the backend and the peers.
#[tokio::test]
async fn idle_connections_cannot_exhaust_the_members_file_descriptors() {
    let fixture = Fixture::with(&["--snapshot-count", "10"]);
    let running =
        fixture.member.clone().prefix(["sh", "-c", "ulimit -n 200 && exec \"$0\" \"$@\""]).start().await;
    let mut kv = fixture.kv();
    kv.range(get("key-")).await.expect("it is read");
    let mut idle = Vec::new();
    let ports = [fixture.member.port(), port_of(fixture.peer_url())];
    for number in 0..400 {
        // A refused connection is fine too: it uses no file descriptor.
        idle.extend(TcpStream::connect(("127.0.0.1", ports[number % 2])).await.ok());
    }
    for number in 0..KEYS {
        let key = format!("key-{number:03}");
        let put = pb::PutRequest { key: key.into(), value: "x".into(), ..Default::default() };
        let written = timeout(HANG_TIMEOUT, kv.put(put)).await.expect("it goes on");
        written.expect("it is written, and a table with it now and then");
    }
    assert_eq!(running.status(), None);
    drop(idle);
    running.kill();
}

#[tokio::test]
async fn client_that_never_finishes_its_request_headers_is_disconnected() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("it is bound");
    let options = ServeOptions { head_max: Duration::from_millis(100), ..ServeOptions::default() };
    tokio::spawn(serve(listener, axum::Router::new(), options, std::future::pending()));
    let mut client = TcpStream::connect(address).await.expect("it listens");
    client.write_all(b"GET /health HTTP/1.1\r\nx: ").await.expect("it takes a few bytes");
    let read = timeout(HANG_TIMEOUT, client.read(&mut [0; 1]))
        .await
        .expect("the head of a request has a time limit");
    assert_eq!(read.unwrap_or_default(), 0);
}

/// The HTTP/2 client connection preface, including an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Encodes an HTTP/2 frame whose payload is shorter than 256 bytes. Stream 0 is the connection itself.
fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream], payload].concat()
}

#[tokio::test]
async fn client_that_pings_too_often_is_disconnected_with_too_many_pings() {
    let fixture = Fixture::new();
    let running = fixture.start().await;
    let mut client = TcpStream::connect(running.address()).await.expect("it listens");
    client.write_all(PREFACE).await.expect("it is taken");
    for _ in 0..4 {
        client.write_all(&frame(6, 0, 0, &[0; 8])).await.expect("it is taken");
    }
    let mut told = Vec::new();
    // It does not matter whether the connection is then closed or reset.
    let _ = timeout(HANG_TIMEOUT, client.read_to_end(&mut told)).await.expect("it is cut off");
    assert!(told.windows(14).any(|words| words == b"too_many_pings"), "{told:?}");
    running.kill();
}

/// Left to itself, the `h2` crate would close a connection on which about 2,000 small frames are still unread.
#[tokio::test]
async fn a_client_may_renew_thousands_of_leases_at_once() {
    const RENEWALS: usize = 9_000;
    let fixture = Fixture::new();
    let running = fixture.start().await;
    let mut client = TcpStream::connect(running.address()).await.expect("it listens");
    // POST, http, and literals for the path and the content type.
    let mut head = b"\x83\x86\x04\x22/etcdserverpb.Lease/LeaseKeepAlive".to_vec();
    head.extend_from_slice(b"\x0f\x10\x10application/grpc\0\x02te\x08trailers");
    let renewal = frame(0, 0, 1, b"\0\0\0\0\x02\x08\x07");
    let window = frame(8, 0, 0, &[0x3f, 0, 0, 0]);
    let wide = frame(4, 0, 0, &[0, 4, 0x3f, 0, 0, 0]);
    let all =
        [PREFACE, &wide, &window, &frame(1, 4, 1, &head), &renewal.repeat(RENEWALS), &frame(0, 1, 1, b"")]
            .concat();
    client.write_all(&all).await.expect("it is taken");
    let mut answers = Vec::new();
    loop {
        let mut header = [0; 9];
        client.read_exact(&mut header).await.expect("the connection stays");
        let [a, b, c, kind, flags, ..] = header;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        client.read_exact(&mut payload).await.expect("a whole frame");
        match kind {
            0 => answers.extend(payload),
            1 if flags & 1 != 0 => break,
            7 => panic!("it says {:?}", String::from_utf8_lossy(&payload)),
            _ => {}
        }
    }
    // All responses are equal, and each has a five-byte gRPC prefix whose last byte is its length.
    assert_eq!(answers.len(), RENEWALS * (5 + usize::from(answers[4])));
    running.kill();
}
