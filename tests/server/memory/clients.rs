//! Client helpers for the memory tests. They build gRPC and HTTP requests, send each on its own connection, and let the
//! test decide how much of the response to read.

use std::sync::LazyLock;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, body::Incoming, client::conn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kontiki::wire::etcdserverpb::{PutRequest, RequestOp, TxnRequest, kv_client::KvClient, request_op};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage};
use serde_json::{Value, json};
use support::{
    server::{Member, Server},
    wait::within,
};
use tokio::net::TcpStream;

pub const BUDGET: usize = 64 << 20;
pub const MB: usize = 1_000_000;

static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(&include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"))[..])
        .expect("descriptors")
});

/// Configures `member` with the minimum memory budget and the v2 API. It also clears `MALLOC_CONF`, so that the
/// allocator runs with the binary's built-in options.
pub fn small(member: Member) -> Member {
    member.line(&format!("--memory-budget-bytes={BUDGET} --enable-v2")).env("MALLOC_CONF", "")
}

pub fn base64(text: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(text)
}

/// Returns the JSON request `more` with `key` and `range_end` set to select all keys under `name/`.
pub fn under(name: &str, mut more: Value) -> Value {
    (more["key"], more["range_end"]) = (json!(base64(format!("{name}/"))), json!(base64(format!("{name}0"))));
    more
}

/// Puts `keys` keys, named `prefix` plus a five-digit number and attached to `lease` (0 for none). Each value has
/// `bytes` bytes, all equal to the low byte of the key's number.
pub async fn fill(server: &Server, prefix: &str, keys: usize, bytes: usize, lease: i64) {
    let mut kv = KvClient::new(server.channel());
    let put = |n: &usize| {
        let put = PutRequest {
            key: format!("{prefix}{n:05}").into(),
            value: vec![*n as u8; bytes].into(),
            lease,
            ..Default::default()
        };
        RequestOp { request: Some(request_op::Request::RequestPut(put)) }
    };
    for some in Vec::from_iter(0..keys).chunks((MB / (prefix.len() + bytes)).clamp(1, 128)) {
        kv.txn(TxnRequest { success: some.iter().map(put).collect(), ..Default::default() })
            .await
            .expect("puts");
    }
}

pub type Call = Request<Full<Bytes>>;

/// Builds a gRPC request from the JSON form of its message. `method` is a full name such as `etcdserverpb.KV/Range`.
pub fn grpc(method: &str, request: &Value) -> Call {
    let (service, name) = method.split_once('/').expect("a method");
    let found = DESCRIPTORS
        .get_service_by_name(service)
        .and_then(|service| service.methods().find(|one| one.name() == name));
    let message = DynamicMessage::deserialize(found.expect("a method").input(), request)
        .expect("a request")
        .encode_to_vec();
    let body = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    Request::post(format!("http://localhost/{method}"))
        .header("content-type", "application/grpc")
        .body(body.into())
        .expect("a request")
}

pub fn http(method: &str, path: &str, body: String) -> Call {
    let head = Request::builder().method(method).uri(path).header("host", "localhost");
    head.header("content-type", "application/x-www-form-urlencoded").body(body.into()).expect("a request")
}

/// Sends `call` on a new connection, asserts that the response headers report no error, and returns the unread body.
pub async fn send(address: String, call: Call) -> Incoming {
    let io = TokioIo::new(TcpStream::connect(address).await.expect("a connection"));
    let response = if call.uri().scheme().is_some() {
        let mut builder = conn::http2::Builder::new(TokioExecutor::new());
        let (mut sender, connection) =
            builder.initial_stream_window_size(65_535).handshake(io).await.expect("HTTP/2");
        tokio::spawn(connection);
        sender.send_request(call).await
    } else {
        let (mut sender, connection) = conn::http1::handshake(io).await.expect("HTTP/1");
        tokio::spawn(connection);
        sender.send_request(call).await
    };
    let response = response.expect("a response");
    assert!(
        response.status().is_success() && !response.headers().contains_key("grpc-status"),
        "{response:?}"
    );
    response.into_body()
}

/// Reads and discards at least `bytes` bytes of a response body.
pub async fn read(body: &mut Incoming, mut bytes: usize) {
    while bytes > 0 {
        let frame = within("a frame", body.frame()).await.expect("more").expect("no error");
        bytes = bytes.saturating_sub(frame.into_data().expect("data").len());
    }
}
