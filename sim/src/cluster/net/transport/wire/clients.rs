//! The HTTP/2 connections over which simulated clients call one member process, with the madsim driver.
//!
//! Clients with the same certificate share one connection for unary calls, and one for streams. Some streams get a
//! connection of their own with a small window, which a slow reader soon fills.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use http::{HeaderValue, Method, Request, Response, header};
use kontiki::{
    internals::{
        Body,
        wire::{Http2Connection, remote_api},
    },
    membership::urls::Url,
    server::api::{Api, CommonName},
};
use tonic::Status;

use super::CLIENT_PORT;
use crate::{
    base::{
        lock::lock,
        units::{Address, CLIENTS, peer_url_at},
    },
    cluster::net::Net,
    drivers::host::{Host, Process, connection_reset},
};

/// The path suffixes of the streaming gRPC methods, whose clients may read slowly.
const STREAMS: [&str; 4] = ["/Watch", "/RangeStream", "/Observe", "/Snapshot"];

/// The HTTP/2 window of a connection that several streams share. No run has enough unread responses to fill it.
const LARGE_WINDOW_BYTES: u32 = 1 << 30;

/// A slot for an HTTP/2 connection that clients share. The connection is opened on first use, and reopened after it
/// closes.
type Channel = Arc<tokio::sync::Mutex<Option<Http2Connection>>>;

struct Channels<H: Host> {
    net: Net<H>,
    member: Address,
    process: Process,
    /// The shared connections, keyed by the common name in the client's certificate and by whether the connection is
    /// for streams.
    shared: Mutex<BTreeMap<(Option<String>, bool), Channel>>,
}

/// Returns a gRPC client for the services of one member process, which connects to the member's client port.
pub(super) fn api<H: Host, M>(net: Net<H>, member: Address, process: Process) -> Api<M> {
    let channels = Arc::new(Channels { net, member, process, shared: Mutex::default() });
    remote_api(move |request| channels.clone().send(request))
}

impl<H: Host> Channels<H> {
    async fn send(self: Arc<Self>, mut request: Request<Body>) -> Result<Response<Body>, Status> {
        let name = request.extensions_mut().remove().map(|CommonName(name)| name.to_string());
        let path = request.uri().path();
        let is_stream = STREAMS.iter().any(|method| path.ends_with(method));
        *request.uri_mut() = format!("{}{path}", self.url()).parse().expect("a URL with a path is a URI");
        *request.method_mut() = Method::POST;
        request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        let connection = self.connection(name, is_stream).await.ok_or_else(connection_reset)?;
        connection.send(request, connection_reset).await
    }

    fn url(&self) -> String {
        peer_url_at(self.member, CLIENT_PORT)
    }

    async fn connection(&self, name: Option<String>, is_stream: bool) -> Option<Http2Connection> {
        if is_stream && self.net.rng.chance(500_000) {
            return self.open(name, self.draw_small_window()).await;
        }

        let channel = lock(&self.shared).entry((name.clone(), is_stream)).or_default().clone();
        // The slot stays locked while its connection opens, so that concurrent calls share that connection.
        let mut slot = channel.lock().await;
        let is_open = match slot.clone() {
            Some(connection) => connection.is_open().await,
            None => false,
        };
        if !is_open {
            let window_bytes = if is_stream { LARGE_WINDOW_BYTES } else { self.draw_small_window() };
            *slot = self.open(name, window_bytes).await;
        }
        slot.clone()
    }

    /// Draws the size of an HTTP/2 window that a slow reader soon fills, in bytes.
    fn draw_small_window(&self) -> u32 {
        self.net.rng.log_between(64 << 10, 256 << 10) as u32
    }

    /// Opens an HTTP/2 connection to the member. Returns `None` if that fails or the member has restarted, because the
    /// oracles attribute each response to the process that the call was meant for.
    async fn open(&self, name: Option<String>, window_bytes: u32) -> Option<Http2Connection> {
        let dialer = self.net.dialer_with_certificate(CLIENTS, name);
        let url = Url::parse(&self.url()).ok()?;
        let connection = Http2Connection::open(&dialer, &url, window_bytes).await.ok()?;
        let process = self.net.lock().endpoints.get(&self.member)?.process;
        if process == self.process { Some(connection) } else { None }
    }
}
