//! Tests the JSON gateway's streams over websockets, against a real member. etcd 3.5.1 responded to the same requests
//! with the same frames.

use futures_util::{SinkExt, StreamExt};
use kontiki::wire::etcdserverpb::kv_client::KvClient;
use support::wait::until;
use tokio::{net::TcpStream, time::timeout};
use tokio_tungstenite::{
    WebSocketStream, client_async,
    tungstenite::{Error, Message, client::IntoClientRequest, handshake::client::Response},
};

use super::{HANG_TIMEOUT, Server, fetch, put, text};

type Socket = WebSocketStream<TcpStream>;

async fn open(port: u16, path: &str, headers: &[(&'static str, &str)]) -> Result<(Socket, Response), Error> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await.expect("it listens");
    let mut request = format!("ws://127.0.0.1:{port}{path}").into_client_request().expect("a URL");
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse().expect("it is text"));
    }
    timeout(HANG_TIMEOUT, client_async(request, stream)).await.expect("it answers in time")
}

/// Returns the next websocket message as text, or `None` if the server has closed the socket.
async fn next(socket: &mut Socket) -> Option<String> {
    match timeout(HANG_TIMEOUT, socket.next()).await.expect("it answers in time") {
        Some(Ok(Message::Text(text))) => Some(text.to_string()),
        Some(Ok(Message::Close(_))) | None => None,
        other => panic!("{other:?}"),
    }
}

async fn send_text(socket: &mut Socket, text: &str) {
    socket.send(Message::text(text)).await.expect("it listens");
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_can_be_created_and_canceled_over_a_websocket() {
    let server = Server::start().await;
    let (mut socket, _) = open(server.port(), "/v3/watch", &[]).await.expect("a websocket");
    send_text(&mut socket, r#"{"create_request":{"key":"aw=="}}"#).await;
    let created = next(&mut socket).await.expect("an answer");
    assert!(created.starts_with(r#"{"result":{"header":{"#) && created.ends_with(r#""created":true}}"#));
    KvClient::new(server.channel()).put(put("k")).await.expect("a put");
    let event = next(&mut socket).await.expect("an event");
    assert!(event.contains(r#""events":[{"kv":{"key":"aw==","#), "{event}");
    // The same stream takes more requests.
    send_text(&mut socket, r#"{"create_request":{"key":"aw=="}}"#).await;
    send_text(&mut socket, r#"{"cancel_request":{"watch_id":"1"}}"#).await;
    assert!(next(&mut socket).await.is_some_and(|line| line.ends_with(r#""watch_id":"1","created":true}}"#)));
    assert!(
        next(&mut socket).await.is_some_and(|line| line.ends_with(r#""watch_id":"1","canceled":true}}"#))
    );
    let watchers = async || text(&fetch(server.port(), "GET /metrics", "").await).to_owned();
    let left = async |count| {
        let line = format!("\netcd_debugging_mvcc_watcher_total {count}\n");
        until(&line, async || watchers().await.contains(&line)).await;
    };
    left(1).await;
    socket.close(None).await.expect("it closes");
    left(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn websocket_to_an_unknown_or_non_gateway_path_fails() {
    let server = Server::start().await;
    let (mut socket, _) = open(server.port(), "/v3/nosuch", &[]).await.expect("a websocket");
    assert_eq!(next(&mut socket).await.as_deref(), Some("Not Found"));
    assert_eq!(next(&mut socket).await, None);
    let refused = open(server.port(), "/version", &[]).await.expect_err("there is no websocket");
    assert!(matches!(refused, Error::Http(answer) if answer.status() == 200));
}

#[tokio::test(flavor = "multi_thread")]
async fn websocket_accepts_the_auth_token_as_a_subprotocol_or_cookie() {
    let server = Server::start_with(&["--bcrypt-cost=4"]).await;
    let post = async |path: &str, body| {
        let answer = fetch(server.port(), &format!("POST /v3/auth/{path}"), body).await;
        assert_eq!(answer.status(), 200, "{path}: {answer:?}");
        text(&answer).to_owned()
    };
    post("user/add", r#"{"name":"root","password":"r"}"#).await;
    post("user/grant", r#"{"user":"root","role":"root"}"#).await;
    post("enable", "{}").await;
    let answer = post("authenticate", r#"{"name":"root","password":"r"}"#).await;
    let token = answer.split("\"token\":\"").nth(1).and_then(|rest| rest.split('"').next()).expect("a token");
    let (protocol, cookie) = (format!("Bearer, {token}"), format!("a=b; token={token}"));
    for (headers, permitted) in [
        (vec![], false),
        (vec![("sec-websocket-protocol", protocol.as_str())], true),
        (vec![("cookie", cookie.as_str())], true),
    ] {
        let (mut socket, answer) = open(server.port(), "/v3/watch", &headers).await.expect("a websocket");
        let chosen = answer.headers().get("sec-websocket-protocol").map(|chosen| chosen.as_bytes());
        assert_eq!(chosen, headers.iter().any(|(name, _)| *name != "cookie").then_some(&b"Bearer"[..]));
        send_text(&mut socket, r#"{"create_request":{"key":"aw=="}}"#).await;
        let created = next(&mut socket).await.expect("an answer");
        assert_eq!(!created.contains("canceled"), permitted, "{created}");
    }
}
