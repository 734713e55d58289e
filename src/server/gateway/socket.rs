//! Serves the JSON gateway's methods over WebSockets, for browsers. The client's messages form the request body, and
//! each line of the response is sent as one text message.
//!
//! As with etcd, an auth token arrives as a subprotocol (`Bearer, TOKEN`) or as a cookie (`token=TOKEN`), because
//! browsers can't set other headers on a WebSocket. The request is always treated as a POST.

use std::convert::Infallible;

use axum::body::Body;
use bytes::Bytes;
use futures_util::{
    sink::{Sink, SinkExt},
    stream::{Stream, StreamExt},
};
use http_body_util::BodyExt;
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::Body as _,
    header::{self, HeaderValue},
    http::request::Parts,
    upgrade::{OnUpgrade, Upgraded},
};
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc;
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message,
        handshake::derive_accept_key,
        protocol::{
            Role, WebSocketConfig,
            frame::{
                Frame,
                coding::{Data, OpCode},
            },
        },
    },
};

use crate::server::{api::Connection, net::answers::go_error};

const BEARER: &str = "Bearer";

/// The size, in bytes, of the read buffer that each WebSocket keeps, even while idle.
const READ_BYTES: usize = 4 << 10;

/// Returns whether a request's headers ask for an upgrade to a WebSocket.
pub(super) fn is_upgrade(headers: &HeaderMap) -> bool {
    names(headers, header::CONNECTION, "upgrade") && names(headers, header::UPGRADE, "websocket")
}

fn names(headers: &HeaderMap, name: header::HeaderName, word: &str) -> bool {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|value| value.trim().eq_ignore_ascii_case(word))
}

/// Upgrades the connection to a WebSocket, and returns the handshake response. A spawned task then passes the client's
/// messages, each at most `bytes_max` long, to `answer` as the body of one request.
pub(super) async fn open<F>(
    request: Request<Body>,
    bytes_max: usize,
    answer: impl FnOnce(Request<Body>) -> F + Send + 'static,
) -> Response<Body>
where
    F: Future<Output = Response<Body>> + Send + 'static,
{
    if request.method() != Method::GET {
        return go_error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    }
    let (mut head, _) = request.into_parts();
    let is_known = head.headers.get(header::SEC_WEBSOCKET_VERSION).is_some_and(|version| version == "13");
    let key = head.headers.get(header::SEC_WEBSOCKET_KEY).filter(|_| is_known);
    let Some((key, upgrade)) = key.zip(head.extensions.remove::<OnUpgrade>()) else {
        return go_error(StatusCode::BAD_REQUEST, "Bad Request");
    };
    // The WebSocket holds a request slot, so that its connection counts as open until it closes.
    let connection = head.extensions.get::<Connection>().cloned().unwrap_or_default();
    let Ok(place) = connection.places().clone().acquire_owned().await else {
        return go_error(StatusCode::SERVICE_UNAVAILABLE, "Service Unavailable");
    };
    let mut response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, "upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()));
    if names(&head.headers, header::SEC_WEBSOCKET_PROTOCOL, BEARER) {
        response = response.header(header::SEC_WEBSOCKET_PROTOCOL, BEARER);
    }
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .max_message_size(Some(bytes_max))
        .max_frame_size(Some(bytes_max));
    tokio::spawn(async move {
        let Ok(io) = upgrade.await else { return };
        let socket = WebSocketStream::from_raw_socket(TokioIo::new(io), Role::Server, Some(config)).await;
        tokio::select! { biased; () = run_socket(socket, as_post(head), answer) => {}, () = connection.evicted() => {} }
        drop(place);
    });
    response.body(Body::empty()).expect("invalid header in a websocket's handshake")
}

/// Converts the head of a WebSocket handshake into that of the equivalent POST request, moving any token into the
/// `Authorization` header.
fn as_post(mut head: Parts) -> Parts {
    head.method = Method::POST;
    if let Some(token) = token(&head.headers) {
        head.headers.insert(header::AUTHORIZATION, token);
    }
    head
}

fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let cookies = text(header::COOKIE).unwrap_or_default().split(';');
    let cookie = cookies.filter_map(|cookie| cookie.trim().strip_prefix("token=")).next();
    let protocol =
        || text(header::SEC_WEBSOCKET_PROTOCOL)?.split_once("Bearer,").map(|(_, token)| token.trim());
    HeaderValue::from_str(&format!("{BEARER} {}", cookie.or_else(protocol)?)).ok()
}

async fn run_socket<F: Future<Output = Response<Body>>>(
    socket: WebSocketStream<TokioIo<Upgraded>>,
    head: Parts,
    answer: impl FnOnce(Request<Body>) -> F,
) {
    let (mut to_client, from_client) = socket.split();
    let (sender, received) = mpsc::channel(1);
    let messages = futures_util::stream::unfold(received, async |mut received| {
        Some((Ok::<Bytes, Infallible>(received.recv().await?), received))
    });
    let answered = async {
        let response = answer(Request::from_parts(head, Body::from_stream(messages))).await;
        lines(response.into_body(), &mut to_client).await;
    };
    tokio::select! {
        biased;
        () = answered => {}
        // Once the client has disconnected, it needs no response.
        () = listen(from_client, sender) => {}
    }
    // Closing fails if the client has already disconnected.
    let _ = to_client.close().await;
}

/// Forwards the payload of each WebSocket message from the client to `sender`, until the client closes the socket.
async fn listen<E>(
    mut from_client: impl Stream<Item = Result<Message, E>> + Unpin,
    sender: mpsc::Sender<Bytes>,
) {
    while let Some(Ok(message)) = from_client.next().await {
        let text = match message {
            Message::Text(text) => Bytes::from(text),
            Message::Binary(bytes) => bytes,
            Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => continue,
            Message::Close(_) => return,
        };
        if sender.send(text).await.is_err() {
            // The handler needs no more input. This future is dropped when the response ends.
            return std::future::pending().await;
        }
    }
}

/// Splits a response line into fragments of at most 64 KiB, because the WebSocket keeps a buffer as large as the
/// largest frame that it has sent.
fn fragments(line: &[u8]) -> std::slice::Chunks<'_, u8> {
    line.chunks(64 << 10)
}

/// Sends each line of a response body as one WebSocket message, fragmenting long lines, which axum's WebSockets can't
/// do. Returns `None` if the body fails or the client has disconnected.
async fn lines<S: Sink<Message> + Unpin>(mut answer: Body, to_client: &mut S) -> Option<()> {
    let mut kind = Data::Text;
    loop {
        let (data, is_last) = match answer.frame().await {
            Some(frame) => (frame.ok()?.into_data().unwrap_or_default(), answer.is_end_stream()),
            None if kind == Data::Text => return Some(()),
            None => ("\n".into(), true),
        };
        let parts: Vec<_> = data.split_inclusive(|byte| *byte == b'\n').flat_map(fragments).collect();
        for (number, part) in (1..).zip(&parts) {
            let part = *part;
            let is_last = is_last && number == parts.len();
            let (text, ends) = part.strip_suffix(b"\n").map_or((part, is_last), |text| (text, true));
            to_client
                .send(Message::Frame(Frame::message(data.slice_ref(text), OpCode::Data(kind), ends)))
                .await
                .ok()?;
            kind = if ends { Data::Text } else { Data::Continue };
        }
        if is_last {
            return Some(());
        }
    }
}
