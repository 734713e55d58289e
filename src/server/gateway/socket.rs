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

use crate::server::{api::Connection, net::responses::go_error};

const BEARER: &str = "Bearer";

/// The size, in bytes, of the read buffer that each WebSocket keeps, even while idle.
const READ_BYTES: usize = 4 << 10;

/// Returns whether a request's headers ask for an upgrade to a WebSocket.
pub(super) fn is_upgrade(headers: &HeaderMap) -> bool {
    has_token(headers, header::CONNECTION, "upgrade") && has_token(headers, header::UPGRADE, "websocket")
}

/// Returns whether the comma-separated values of the header `name` include `word`, in any case.
fn has_token(headers: &HeaderMap, name: header::HeaderName, word: &str) -> bool {
    headers
        .get_all(name)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .any(|value| value.trim().eq_ignore_ascii_case(word))
}

/// Upgrades the connection to a WebSocket, and returns the handshake response. A spawned task then passes the client's
/// messages, each at most `bytes_max` long, to `handler` as the body of one request.
pub(super) async fn open<F>(
    request: Request<Body>,
    bytes_max: usize,
    handler: impl FnOnce(Request<Body>) -> F + Send + 'static,
) -> Response<Body>
where
    F: Future<Output = Response<Body>> + Send + 'static,
{
    if request.method() != Method::GET {
        return go_error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    }
    let (mut head, _) = request.into_parts();
    if head.headers.get(header::SEC_WEBSOCKET_VERSION).is_none_or(|version| version != "13") {
        return bad_request();
    }
    let Some(key) = head.headers.get(header::SEC_WEBSOCKET_KEY) else { return bad_request() };
    let Some(upgrade) = head.extensions.remove::<OnUpgrade>() else { return bad_request() };

    // The WebSocket holds a request slot, so that its connection counts as open until it closes.
    let connection = head.extensions.get::<Connection>().cloned().unwrap_or_default();
    let Ok(slot) = connection.slots().clone().acquire_owned().await else {
        return go_error(StatusCode::SERVICE_UNAVAILABLE, "Service Unavailable");
    };

    let mut response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, "upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()));
    if has_token(&head.headers, header::SEC_WEBSOCKET_PROTOCOL, BEARER) {
        response = response.header(header::SEC_WEBSOCKET_PROTOCOL, BEARER);
    }

    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .max_message_size(Some(bytes_max))
        .max_frame_size(Some(bytes_max));
    tokio::spawn(async move {
        let Ok(io) = upgrade.await else { return };
        let socket = WebSocketStream::from_raw_socket(TokioIo::new(io), Role::Server, Some(config)).await;
        tokio::select! {
            biased;
            () = run_socket(socket, as_post(head), handler) => {}
            () = connection.evicted() => {}
        }
        drop(slot);
    });
    response.body(Body::empty()).expect("invalid header in a websocket's handshake")
}

fn bad_request() -> Response<Body> {
    go_error(StatusCode::BAD_REQUEST, "Bad Request")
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

/// Returns the `Authorization` value for the token in a handshake. A cookie takes precedence over a subprotocol.
fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let token = cookie_token(headers).or_else(|| subprotocol_token(headers))?;
    HeaderValue::from_str(&format!("{BEARER} {token}")).ok()
}

fn cookie_token(headers: &HeaderMap) -> Option<&str> {
    let cookies = headers.get(header::COOKIE)?.to_str().ok()?;
    cookies.split(';').find_map(|cookie| cookie.trim().strip_prefix("token="))
}

fn subprotocol_token(headers: &HeaderMap) -> Option<&str> {
    let protocols = headers.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    let (_, token) = protocols.split_once("Bearer,")?;
    Some(token.trim())
}

async fn run_socket<F: Future<Output = Response<Body>>>(
    socket: WebSocketStream<TokioIo<Upgraded>>,
    head: Parts,
    handler: impl FnOnce(Request<Body>) -> F,
) {
    let (mut to_client, from_client) = socket.split();
    let (sender, received) = mpsc::channel(1);
    let messages = futures_util::stream::unfold(received, async |mut received| {
        let message = received.recv().await?;
        Some((Ok::<Bytes, Infallible>(message), received))
    });
    let responding = async {
        let request = Request::from_parts(head, Body::from_stream(messages));
        let response = handler(request).await;
        send_lines(response.into_body(), &mut to_client).await;
    };
    tokio::select! {
        biased;
        () = responding => {}
        // Once the client has disconnected, it needs no response.
        () = forward_client_messages(from_client, sender) => {}
    }
    // Closing fails if the client has already disconnected.
    let _ = to_client.close().await;
}

/// Forwards the payload of each WebSocket message from the client to `sender`, until the client closes the socket.
async fn forward_client_messages<E>(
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
async fn send_lines<S: Sink<Message> + Unpin>(mut body: Body, to_client: &mut S) -> Option<()> {
    // The next frame is `Text` at the start of a line, and `Continue` within one.
    let mut kind = Data::Text;
    loop {
        let (data, is_last) = match body.frame().await {
            Some(Ok(frame)) => (frame.into_data().unwrap_or_default(), body.is_end_stream()),
            Some(Err(_)) => return None,
            None if kind == Data::Text => return Some(()),
            // The body has ended within a line, whose message still needs a final frame.
            None => ("\n".into(), true),
        };
        let parts: Vec<_> = data.split_inclusive(|byte| *byte == b'\n').flat_map(fragments).collect();
        for (index, &part) in parts.iter().enumerate() {
            let (text, ends_message) = match part.strip_suffix(b"\n") {
                Some(text) => (text, true),
                None => (part, is_last && index + 1 == parts.len()),
            };
            let frame = Frame::message(data.slice_ref(text), OpCode::Data(kind), ends_message);
            to_client.send(Message::Frame(frame)).await.ok()?;
            kind = if ends_message { Data::Text } else { Data::Continue };
        }
        if is_last {
            return Some(());
        }
    }
}
