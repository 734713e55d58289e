//! Tests the HTTP/2 layer of a real member and of a `grpc-proxy`, mostly with hand-built frames. It covers client
//! behaviour that the `h2` crate alone would reject, as well as flow control, pings, deadlines and limits.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use kontiki::{
    server::net::{Security, Stream},
    wire::etcdserverpb::{
        WatchCancelRequest, WatchCreateRequest, WatchRequest, watch_client::WatchClient,
        watch_request::RequestUnion,
    },
};
use prost::Message;
use support::{
    certs::Authority,
    http::metric,
    process::Signal,
    server::{Member, Server},
    wait::{until, within},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::proxy::{channel, proxy};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

/// Encodes the HEADERS frame of a gRPC call to `path`. `authority` holds the HPACK encoding of the `:authority` field
/// or of any other extra field, and may be empty.
fn call(stream: u8, path: &str, authority: &[u8]) -> Vec<u8> {
    let path = [&[0x04, path.len() as u8], path.as_bytes()].concat();
    let block = [&b"\x83\x86"[..], &path, authority, b"\x0f\x10\x10application/grpc"].concat();
    frame(HEADERS, END_HEADERS, stream, &block)
}

fn message(stream: u8, flags: u8, message: &[u8]) -> Vec<u8> {
    frame(DATA, flags, stream, &[&[0, 0, 0, 0, message.len() as u8], message].concat())
}

/// A raw HTTP/2 client connection that counts the gRPC messages and PING frames it receives.
struct Client {
    connection: Stream,
    /// For each stream id: the bytes of a partly received gRPC message, and the number of complete messages.
    responses: BTreeMap<u8, (Vec<u8>, usize)>,
    pongs: usize,
}

impl Client {
    async fn connect(security: &Security, url: &str) -> Self {
        let connection = security.open(url).await.expect("it listens");
        let mut client = Self { connection, responses: BTreeMap::new(), pongs: 0 };
        client.send(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(SETTINGS, 0, 0, &[])]).await;
        client
    }

    async fn send(&mut self, frames: &[Vec<u8>]) {
        self.connection.write_all(&frames.concat()).await.expect("the connection stays");
        self.connection.flush().await.expect("the connection stays");
    }

    fn messages(&self, stream: u8) -> usize {
        self.responses.get(&stream).map_or(0, |(_, count)| *count)
    }

    async fn read_until(&mut self, done: impl Fn(&Self) -> bool) {
        while !done(self) {
            let mut header = [0; 9];
            within("a frame", self.connection.read_exact(&mut header)).await.expect("the connection stays");
            let [a, b, c, kind, .., stream] = header;
            let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            self.connection.read_exact(&mut payload).await.expect("a whole frame");
            assert!(!matches!(kind, GOAWAY | RST_STREAM), "{kind}: {}", payload.escape_ascii());
            self.pongs += usize::from(kind == PING);
            if kind == DATA {
                let (bytes, count) = self.responses.entry(stream).or_default();
                bytes.extend(payload);
                // All response messages are shorter than 256 bytes.
                while let Some(end) = bytes.get(4).map(|length| 5 + usize::from(*length))
                    && end <= bytes.len()
                {
                    bytes.drain(..end);
                    *count += 1;
                }
            }
        }
    }
}

#[tokio::test]
async fn any_authority_header_is_accepted_on_every_kind_of_listener() {
    let ca = Authority::new();
    ca.issue("server", &["127.0.0.1"]);
    let member = Member::new();
    let unix = format!("unix://{}", member.dir().join("socket").display());
    let tls = support::ports::free_url("https");
    let member = member.clone().flags([
        format!("--listen-client-urls={},{unix},{tls}", member.client_url),
        ca.flag("cert-file", "server.pem"),
        ca.flag("key-file", "server.key"),
    ]);
    let member = member.start().await;
    let proxy = proxy(&member, "grpc-proxy start", member.url()).await;
    let trusting = Security::new(["", "", ""], true, true).expect("no files are read");
    let plain = Security::default();
    for (security, url) in [(&plain, member.url()), (&plain, &unix), (&trusting, &tls), (&plain, &proxy.url)]
    {
        let mut client = Client::connect(security, url).await;
        // Literals that enter the HPACK table, references to the first two of them, and no field at all.
        let authorities: [&[u8]; 7] = [
            b"\x41\x17#initially=[http://a:1]",
            b"\x41\x00",
            b"\x41\x06/a b\xff%",
            b"\x41\x01a",
            b"\xc1",
            b"\xc0",
            b"",
        ];
        for (stream, authority) in (1..).step_by(2).zip(authorities) {
            let range =
                [call(stream, "/etcdserverpb.KV/Range", authority), message(stream, END_STREAM, b"\n\x01a")];
            client.send(&range).await;
            client.read_until(|client| client.messages(stream) == 1).await;
        }
    }
}

/// Builds a request that creates a watch on `key` with the fixed id 1. Repeating it on a stream gets a duplicate-id
/// error, which makes the server respond without keeping another watch.
fn create(key: Vec<u8>) -> WatchRequest {
    let create = WatchCreateRequest { key: key.into(), watch_id: 1, ..WatchCreateRequest::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// The client starts with a flow-control window of zero, so the server's handlers block on their responses and stop
/// reading requests.
#[tokio::test]
async fn connection_survives_thousands_of_small_unread_messages() {
    const MESSAGES: usize = 8_000;
    let member = Server::start().await;
    let proxy = proxy(&member, "grpc-proxy start", member.url()).await;
    let window = |bytes: u32| frame(SETTINGS, 0, 0, &[&[0, 4][..], &bytes.to_be_bytes()].concat());
    let both = [message(1, 0, b"\x08\x07"), message(3, 0, &create(b"k".into()).encode_to_vec())].concat();
    for url in [member.url(), &proxy.url] {
        let mut client = Client::connect(&Security::default(), url).await;
        let calls =
            [call(1, "/etcdserverpb.Lease/LeaseKeepAlive", b""), call(3, "/etcdserverpb.Watch/Watch", b"")];
        // The server's flow-control windows apply once its settings are acknowledged.
        client.send(&[window(0), frame(PING, 0, 0, &[0; 8])]).await;
        client.read_until(|client| client.pongs == 1).await;
        let acknowledged = frame(SETTINGS, ACK, 0, &[]);
        client.send(&[acknowledged, calls.concat(), both.repeat(MESSAGES), frame(PING, 0, 0, &[0; 8])]).await;
        client.read_until(|client| client.pongs == 2).await;
        client.send(&[window(1 << 30), frame(WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes())]).await;
        client.read_until(|client| client.messages(1) == MESSAGES && client.messages(3) == MESSAGES).await;
    }
}

#[tokio::test]
async fn request_stream_may_exceed_the_flow_control_windows() {
    const REQUESTS: usize = 40;
    let member = Server::start().await;
    let proxy = proxy(&member, "grpc-proxy start", member.url()).await;
    for url in [member.url(), &proxy.url] {
        let requests = stream::repeat(create(vec![b'k'; 100_000])).take(REQUESTS).chain(stream::pending());
        let responses = WatchClient::new(channel(url).await).watch(requests).await.expect("a stream");
        let responses =
            responses.into_inner().take(REQUESTS).map(|response| response.expect("a response").created);
        assert_eq!(within("all responses", responses.collect::<Vec<_>>()).await, [true; REQUESTS]);
    }
}

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const WATCH_KEY_A: &[u8] = b"\n\x03\n\x01a";

async fn until_canceled(server: &Server, count: f64) {
    let series = r#"grpc_server_handled_total{grpc_code="Canceled",grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#;
    until("the watches count as canceled", async || metric(server.url(), series).await == Some(count)).await;
}

#[tokio::test]
async fn watch_stream_counts_as_canceled_after_a_reset_or_its_deadline() {
    let server = Server::start().await;
    let mut client = Client::connect(&Security::default(), server.url()).await;
    client.send(&[call(1, WATCH, b""), frame(DATA, 0, 1, b"").repeat(200), message(1, 0, WATCH_KEY_A)]).await;
    client.read_until(|client| client.messages(1) == 1).await;
    client.send(&[frame(RST_STREAM, 0, 1, b"\0\0\0\x08")]).await;
    until_canceled(&server, 1.0).await;
    client.send(&[call(3, WATCH, b"\0\x0cgrpc-timeout\x04200m"), message(3, 0, WATCH_KEY_A)]).await;
    until_canceled(&server, 2.0).await;
}

#[tokio::test]
async fn a_write_whose_deadline_has_passed_is_not_applied() {
    let server = Server::start().await;
    let mut client = Client::connect(&Security::default(), server.url()).await;
    let put = "/etcdserverpb.KV/Put";
    client.send(&[call(1, put, b"\0\x0cgrpc-timeout\x020n"), message(1, END_STREAM, b"\n\x01a")]).await;
    client.send(&[call(3, put, b""), message(3, END_STREAM, b"\n\x01b")]).await;
    client.read_until(|client| client.messages(3) == 1).await;
    assert_eq!(server.ctl().line("get a c --keys-only").succeed().await.trim(), "b");
}

#[tokio::test]
async fn keepalive_counts_any_frame_as_activity_and_closes_a_stalled_socket() {
    let server = Server::start_with(&["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=3s"]).await;
    for _ in 0..16 {
        server.ctl().line("put a").stdin(vec![b'v'; 1 << 20]).succeed().await;
    }
    let mut client = Client::connect(&Security::default(), server.url()).await;
    client.send(&[frame(SETTINGS, 0, 0, b"\0\x04\x10\0\0\0"), call(1, WATCH, b"")]).await;
    // The client never responds to the server's ping.
    client.read_until(|client| client.pongs == 1).await;
    for _ in 0..16 {
        client.send(&[frame(WINDOW_UPDATE, 0, 0, b"\x01\0\0\0")]).await;
        tokio::time::sleep(std::time::Duration::from_millis(250)).await;
    }
    until_canceled(&server, 0.0).await;
    client.send(&[message(1, 0, b"\n\x05\n\x01a\x18\x01")]).await;
    until_canceled(&server, 1.0).await;
}

#[tokio::test]
async fn ping_is_acknowledged_while_a_request_is_still_incomplete() {
    let member = Server::start().await;
    let mut client = Client::connect(&Security::default(), member.url()).await;
    for (stream, pongs) in [(1, 1), (3, 2)] {
        // The request's body never comes.
        client.send(&[call(stream, "/etcdserverpb.KV/Put", b""), frame(PING, 0, 0, &[0; 8])]).await;
        client.read_until(|client| client.pongs == pongs).await;
    }
}

#[tokio::test]
async fn pings_are_not_rate_limited_on_a_tls_port_serving_grpc_and_http() {
    let server = Member::new().client_scheme("https").flag("--auto-tls").start().await;
    let trusting = Security::new(["", "", ""], true, true).expect("no files are read");
    let mut client = Client::connect(&trusting, server.url()).await;
    for sent in 1..10 {
        client.send(&[frame(PING, 0, 0, &[0; 8])]).await;
        client.read_until(|client| client.pongs == sent).await;
    }
}

#[tokio::test]
async fn half_closed_watch_stream_ends_after_its_last_watch_is_canceled() {
    let server = Server::start().await;
    let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 1 });
    let requests = stream::iter([create(b"k".to_vec()), WatchRequest { request_union: Some(cancel) }]);
    let responses = WatchClient::new(server.channel()).watch(requests).await.expect("a stream").into_inner();
    let kinds = responses
        .map(|response| response.map(|response| (response.created, response.canceled)).expect("no error"));
    assert_eq!(within("the end", kinds.collect::<Vec<_>>()).await, [(true, false), (false, true)]);
}

#[tokio::test]
async fn headers_above_their_limit_are_logged_and_counted() {
    let server = Server::start().await;
    for (bytes, count) in [(15 << 10, 0.0), (17 << 10, 1.0)] {
        let mut request = tonic::Request::new(stream::iter([create(b"k".to_vec())]));
        request.metadata_mut().insert("padding", "a".repeat(bytes).try_into().expect("text"));
        let response = WatchClient::new(server.channel()).watch(request).await;
        assert_eq!(
            async { response?.into_inner().message().await }.await.is_ok_and(|created| created.is_some()),
            count == 0.0
        );
        assert_eq!(
            metric(server.url(), r#"kontiki_limit_reached_total{limit="headers"}"#).await,
            Some(count)
        );
    }
    server.logged("whose headers have more than").await;
}

#[tokio::test]
async fn a_connection_at_its_limit_of_streams_is_logged_and_counted() {
    let server = Server::start_with(&["--max-concurrent-streams=2"]).await;
    let (mut watches, reached) =
        (WatchClient::new(server.channel()), r#"kontiki_limit_reached_total{limit="streams"}"#);
    let mut open = Vec::new();
    for count in [0.0, 1.0] {
        open.push(watches.watch(stream::iter([create(b"k".to_vec())])).await.expect("a stream"));
        assert_eq!(metric(server.url(), reached).await, Some(count));
    }
    server.logged("raise --max-concurrent-streams").await;
}

#[tokio::test]
async fn stopping_member_waits_for_the_client_to_close_the_connection() {
    let server = Server::start().await;
    let mut client = Client::connect(&Security::default(), server.url()).await;
    let status = [call(1, "/etcdserverpb.Maintenance/Status", b"\x01\x01a"), message(1, END_STREAM, &[])];
    client.send(&status).await;
    client.read_until(|client| client.messages(1) == 1).await;
    server.signal(Signal::TERM);
    // The member's GOAWAY comes with a ping, and its side closes after the pong.
    let mut head = [0; 9];
    while client.connection.read_exact(&mut head).await.is_ok() {
        let mut payload = vec![0; usize::from(head[2])];
        client.connection.read_exact(&mut payload).await.expect("a whole frame");
        if head[3] == PING {
            client.send(&[frame(PING, ACK, 0, &payload)]).await;
        }
    }
    // A closed socket would answer the first of these with a reset, which discards what a slow client has not received yet.
    for _ in 0..3 {
        client.send(&[frame(WINDOW_UPDATE, 0, 0, &[0, 0, 0, 1])]).await;
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    drop(client);
    server.exited().await;
}
