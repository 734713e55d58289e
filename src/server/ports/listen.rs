//! Accepts connections and serves HTTP/1.1 and HTTP/2 on them, for the client, metrics and peer ports.
//!
//! Each connection has its own task, which also does the TLS handshake. At shutdown, a connection gets a grace period
//! to finish its in-flight requests (HTTP/2 sends GOAWAY), and is then closed.
//!
//! [`ServeOptions`] limits a client's connections and streams, and [`api`](crate::server::api::Connection) limits the
//! memory for its requests and responses.

use std::{
    future::Future,
    io,
    ops::ControlFlow,
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use hyper::{
    Request, Response,
    body::{Body, Incoming},
};
use hyper_util::{server::conn::auto, service::TowerToHyperService};
use tokio::sync::watch;
use tower::{BoxError, Service};

use super::slots::Slots;
use crate::server::{
    api::{CommonName, Connection, Method, PerConnection},
    limits::Limit,
    net::{
        InUse, Listener, Secure, Socket, Stream,
        http2::{self, PENDING_RESETS_MAX, Received, Respond},
        tasks::{Executor, JoinSet, Timer},
        timed_io::TimedIo,
        without_tls,
    },
    startup::{Phase, Startup},
};
use crate::wire::grpc::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES};

pub use crate::server::net::host::OverTls;

/// The limits and timeouts for the connections of one port.
#[derive(Clone, Copy, Debug)]
pub struct ServeOptions {
    /// The maximum number of concurrent requests on one HTTP/2 connection (`--max-concurrent-streams`). 0 and
    /// `u32::MAX`, which mean no limit in etcd, select [`STREAMS_MAX`].
    pub concurrent_streams_max: u32,
    /// How long an HTTP/2 connection may be silent before the server sends a keepalive ping
    /// (`--grpc-keepalive-interval`). `None` disables the pings.
    pub keepalive_interval: Option<Duration>,
    /// How long the server waits for the response to a keepalive ping before it closes the connection
    /// (`--grpc-keepalive-timeout`). Zero selects the default.
    pub keepalive_timeout: Duration,
    /// How long a write to the socket may block when the other end is not reading. `None` means no limit.
    pub write_timeout: Option<Duration>,
    /// How long in-flight requests may continue after a shutdown begins, before their connections are closed.
    pub grace: Duration,
    /// The minimum interval between a client's HTTP/2 pings (`--grpc-keepalive-min-time`). `None` allows pings at any
    /// rate.
    pub ping_time_min: Option<Duration>,
    /// The timeout for receiving the headers of an HTTP/1.1 client's next request. It therefore also limits how long
    /// the connection may be idle.
    pub head_max: Duration,
    /// The maximum number of open connections on the port. Any further connection is closed right after it is accepted.
    pub connections_max: usize,
}

impl Default for ServeOptions {
    fn default() -> Self {
        Self {
            concurrent_streams_max: STREAMS_MAX,
            keepalive_interval: Some(Duration::from_secs(2 * 3600)),
            keepalive_timeout: Duration::from_secs(20),
            write_timeout: None,
            grace: Duration::from_secs(5),
            ping_time_min: None,
            // etcd's limit.
            head_max: Duration::from_secs(300),
            connections_max: 65_536,
        }
    }
}

/// A listening socket, with the TLS settings for the connections that it accepts.
#[derive(Debug)]
pub struct Port {
    /// The listening TCP or Unix socket.
    pub listener: Listener,
    /// The TLS acceptor for the port's connections, or `None` if the port has no TLS.
    pub secure: Option<Arc<Secure>>,
    /// Whether a port with TLS also accepts plaintext connections.
    pub plain: bool,
    /// Whether the common name in a client's certificate identifies its etcd user (`--client-cert-auth`).
    pub names_are_users: bool,
}

impl Port {
    /// Splits the port into the stream of accepted sockets, and the settings with which to serve each of them.
    fn open(self, slots: Slots, options: &ServeOptions) -> (BoxStream<'static, io::Result<Socket>>, Opener) {
        let Self { listener, secure, plain, names_are_users } = self;
        let sockets = stream::unfold(listener, async |listener| {
            let accepted = listener.accept().await;
            Some((accepted, listener))
        });
        let opener = Opener {
            startup: None,
            slots,
            secure,
            plain,
            names_are_users,
            options: *options,
            builder: hyper_builder(options),
        };
        (sockets.boxed(), opener)
    }
}

/// The default limit on concurrent requests on one HTTP/2 connection. The server announces it, so a conforming client
/// queues further requests.
pub const STREAMS_MAX: u32 = 16_384;

/// How long a listener pauses after it has failed to accept a connection, for example because too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Serves HTTP/1.1 and HTTP/2 on `port` until `shutdown` completes. The protocol of each connection is detected from
/// the HTTP/2 preface.
pub async fn serve<S, B>(
    port: impl Into<Port>,
    service: S,
    options: ServeOptions,
    shutdown: impl Future<Output = ()>,
) where
    S: Service<Request<Incoming>, Response = Response<B>> + PerConnection + Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    serve_http(port.into(), Slots::unshared(options.connections_max), service, options, shutdown).await;
}

/// Serves a port like [`serve`], but limits its connections by `slots`, which it may share with other ports.
pub(crate) async fn serve_http(
    port: Port,
    slots: Slots,
    service: impl HyperService,
    options: ServeOptions,
    shutdown: impl Future<Output = ()>,
) {
    let (sockets, opener) = port.open(slots, &options);
    serve_sockets(sockets, opener, service, None, options.grace, shutdown).await;
}

/// Serves a port for gRPC clients until `shutdown` completes. Unlike [`serve`], it handles HTTP/2 with Kontiki's own
/// server, which costs less per request than hyper's.
pub(crate) async fn serve_grpc(
    port: Port,
    slots: Slots,
    service: impl HyperService + Respond,
    options: ServeOptions,
    shutdown: impl Future<Output = ()>,
) {
    let (sockets, opener) = port.open(slots, &options);
    serve_sockets(sockets, opener, service, Some(serve_http2), options.grace, shutdown).await;
}

/// Serves a peer port until `shutdown` completes, with the same HTTP/2 server as [`serve_grpc`].
///
/// At shutdown, HTTP/1.1 connections get only the grace period in `options`, because they carry Raft streams that never
/// finish. Relayed client calls arrive over HTTP/2, and get `relay_grace`.
#[cfg_attr(fuzzing, allow(dead_code))]
pub(super) async fn serve_peers(
    port: Port,
    service: impl HyperService + Respond,
    options: ServeOptions,
    relay_grace: Duration,
    shutdown: impl Future<Output = ()>,
) {
    let (sockets, opener) = port.open(Slots::unshared(options.connections_max), &options);
    serve_sockets(sockets, opener, service, Some(serve_http2), relay_grace, shutdown).await;
}

/// Serves a member's client port until `shutdown` completes, with the same HTTP/2 server as [`serve_grpc`]. The port
/// already accepts connections during `startup`, but makes gRPC clients wait until the member is serving.
#[cfg_attr(fuzzing, allow(dead_code))]
pub(crate) async fn serve_clients(
    port: Port,
    slots: Slots,
    startup: Startup,
    service: impl HyperService + Respond,
    options: ServeOptions,
    shutdown: impl Future<Output = ()>,
) {
    let (sockets, mut opener) = port.open(slots, &options);
    opener.startup = Some(startup);
    serve_sockets(sockets, opener, service, Some(serve_http2), options.grace, shutdown).await;
}

/// Serves connections from within this process, which need neither a listening port nor TLS, until `shutdown`
/// completes. It uses the same HTTP/2 server as [`serve_grpc`].
#[cfg_attr(fuzzing, allow(dead_code))]
pub(crate) async fn serve_in_process(
    sockets: BoxStream<'static, io::Result<Socket>>,
    service: impl HyperService + Respond,
    options: ServeOptions,
    shutdown: impl Future<Output = ()>,
) {
    serve_sockets(sockets, Opener::in_process(&options), service, Some(serve_http2), options.grace, shutdown)
        .await;
}

/// Shorthand for the bounds that a per-connection tower service must meet so that hyper can serve HTTP requests with
/// it.
pub(crate) trait HyperService:
    Service<Request<Incoming>, Response = Response<Self::Sent>, Future: Send + 'static, Error: Into<BoxError>>
    + PerConnection
    + Clone
    + Send
    + Sync
    + 'static
{
    type Sent: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static;
}

impl<S, B> HyperService for S
where
    S: Service<Request<Incoming>, Response = Response<B>, Future: Send + 'static, Error: Into<BoxError>>,
    S: PerConnection + Clone + Send + Sync + 'static,
    B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    type Sent = B;
}

/// A function that serves one HTTP/2 connection in place of hyper. Its last argument becomes `true` when the port shuts
/// down.
type ServeHttp2<S> = fn(
    TimedIo,
    http2::Options,
    WithTlsInfo<S>,
    watch::Receiver<bool>,
) -> BoxFuture<'static, Result<(), h2::Error>>;

fn serve_http2<S: Respond + Clone>(
    io: TimedIo,
    options: http2::Options,
    service: WithTlsInfo<S>,
    mut stopped: watch::Receiver<bool>,
) -> BoxFuture<'static, Result<(), h2::Error>> {
    http2::serve(io, options, service, async move { wait_for_stop(&mut stopped).await }).boxed()
}

/// Serves each of `sockets` in its own task until `shutdown` completes, and closes all connections that are still open
/// `port_grace` later. A connection that hyper serves closes earlier if the grace period in `opener` is shorter.
async fn serve_sockets<S: HyperService>(
    mut sockets: BoxStream<'static, io::Result<Socket>>,
    opener: Opener,
    service: S,
    http2: Option<ServeHttp2<S>>,
    port_grace: Duration,
    shutdown: impl Future<Output = ()>,
) {
    let opener = Arc::new(opener);
    let (stop, stopped) = watch::channel(false);
    let mut connections = JoinSet::new();
    let mut shutdown = pin!(shutdown);
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut shutdown => break,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            Some(accepted) = sockets.next() => accepted,
        };
        let socket = match accepted {
            Ok(socket) => socket,
            Err(error) => {
                tracing::debug!(%error, "failed to accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Some(slot) = opener.slots.take() else {
            Limit::Connections.record_reached();
            continue;
        };
        let connection = Arc::clone(&opener)
            .serve_connection(socket, service.clone(), http2, stopped.clone())
            .map(move |()| drop(slot));
        // Boxing makes this future compile once, rather than once for each kind of runtime.
        connections.spawn(connection.boxed());
    }

    // Close the listening socket, so that no new client waits in its backlog during the grace period.
    drop(sockets);
    if opener.startup.as_ref().is_some_and(|startup| !startup.is_serving()) {
        // Requests that are waiting for the member to start would never finish, so skip the grace period.
        connections.shutdown().await;
        return;
    }
    stop.send_replace(true);
    let ended = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(port_grace, ended).await.is_err() {
        tracing::debug!("closing connections after the grace period");
    }
}

fn http2_options(options: &ServeOptions) -> http2::Options {
    let streams_max = match options.concurrent_streams_max {
        0 | u32::MAX => STREAMS_MAX,
        streams => streams,
    };
    let timeout = match options.keepalive_timeout {
        Duration::ZERO => ServeOptions::default().keepalive_timeout,
        timeout => timeout,
    };
    http2::Options {
        streams_max,
        is_inline: Method::is_inline,
        keepalive: options.keepalive_interval.map(|interval| (interval, timeout)),
        stream_bytes: STREAM_WINDOW_BYTES,
        parked: None,
        transferred: Arc::default(),
    }
}

fn hyper_builder(options: &ServeOptions) -> auto::Builder<Executor> {
    let http2::Options { streams_max, keepalive, .. } = http2_options(options);
    let mut builder = auto::Builder::new(Executor::default());
    // Spell header names as Go does, because scripts search for that spelling.
    builder.http1().title_case_headers(true).timer(Timer::default()).header_read_timeout(options.head_max);
    // Without vectored writes, hyper copies each body into a buffer that no memory limit covers, and that an idle
    // connection retains.
    builder.http1().writev(true);
    builder
        .http2()
        .timer(Timer::default())
        .max_concurrent_streams(streams_max)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        // No limit: h2 would count every late frame of a rejected request, over the connection's lifetime.
        .max_local_error_reset_streams(None)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    if let Some((interval, timeout)) = keepalive {
        builder.http2().keep_alive_interval(interval).keep_alive_timeout(timeout);
    }
    builder
}

/// The settings that all connections of a port share, used to turn each accepted socket into a served connection.
struct Opener {
    /// The member's start-up status if this is a member's client port, and `None` for any other port.
    startup: Option<Startup>,
    slots: Slots,
    secure: Option<Arc<Secure>>,
    plain: bool,
    names_are_users: bool,
    options: ServeOptions,
    builder: auto::Builder<Executor>,
}

impl Opener {
    fn in_process(options: &ServeOptions) -> Self {
        Self {
            startup: None,
            slots: Slots::unshared(options.connections_max),
            secure: None,
            plain: true,
            names_are_users: false,
            options: *options,
            builder: hyper_builder(options),
        }
    }

    fn is_member_client_port(&self) -> bool {
        self.startup.is_some()
    }

    /// Performs the TLS handshake on `socket` if the port uses TLS. Returns the stream, what the handshake
    /// established about the client, and the guard of its certificate. Returns `None` if the handshake fails.
    async fn tls_handshake(&self, socket: Socket) -> Option<(Stream, TlsInfo, Option<InUse>)> {
        let Some(secure) = &self.secure else { return Some((without_tls(socket), TlsInfo::default(), None)) };
        // The handshake's future is large. Unboxed, it would occupy memory for the whole life of the connection.
        let (stream, name) = Box::pin(secure.accept(socket, self.plain)).await?;
        let over_tls = stream.has_tls();
        let name = match name {
            Some(name) if self.names_are_users => Some(CommonName(name.into())),
            _ => None,
        };
        // Only clients' certificates are tracked, because peers report theirs themselves.
        let certificate = if self.is_member_client_port() { secure.track_certificate(&stream) } else { None };
        Some((stream, TlsInfo { over_tls, name }, certificate))
    }

    async fn serve_connection<S: HyperService>(
        self: Arc<Self>,
        socket: Socket,
        service: S,
        http2: Option<ServeHttp2<S>>,
        mut stopped: watch::Receiver<bool>,
    ) {
        let connection = Connection::of(socket.remote());
        let opened = tokio::select! {
            biased;
            opened = self.tls_handshake(socket) => opened,
            () = wait_for_stop(&mut stopped) => None,
        };
        let Some((stream, tls_info, _certificate_in_use)) = opened else { return };
        let mut io = TimedIo::new(stream, self.options.write_timeout);
        if let Some(time_min) = self.options.ping_time_min {
            io = io.with_pings(time_min);
        }
        let detected = tokio::select! {
            biased;
            first = tokio::time::timeout(self.options.head_max, io.is_http2()) => first,
            () = wait_for_stop(&mut stopped) => return,
        };
        // `None` if reading the client's first bytes has failed or timed out.
        let is_http2 = match detected {
            Ok(Ok(is_http2)) => Some(is_http2),
            Ok(Err(_)) | Err(_) => None,
        };

        if is_http2 == Some(true)
            && let Some(startup) = &self.startup
            && !startup.is_serving()
            && wait_for_startup(startup, &mut io, &mut stopped).await.is_break()
        {
            return;
        }

        let service = WithTlsInfo { service: service.over(&connection), tls_info };
        let served = match (is_http2, http2) {
            (Some(true), Some(serve)) => {
                let (stream_bytes, parked) = connection.open_windows(STREAM_WINDOW_BYTES);
                let options = http2::Options {
                    stream_bytes,
                    parked: Some(parked),
                    transferred: connection.transferred().clone(),
                    ..http2_options(&self.options)
                };
                serve(io, options, service, stopped.clone()).map(|served| Ok(served?)).left_future()
            }
            (Some(_), _) => self.serve_by_hyper(io, service, &mut stopped).boxed().right_future(),
            (None, _) => return,
        };
        let result =
            tokio::select! { biased; result = served => result, () = connection.evicted() => return };
        if let Err(error) = result {
            tracing::debug!(error, "connection closed with an error");
        }

        // A websocket outlives the HTTP exchange, and must still count toward the connection limit.
        tokio::select! {
            biased;
            () = connection.ended() => {}
            () = wait_for_stop(&mut stopped) => {}
        }
    }

    async fn serve_by_hyper<S: HyperService>(
        &self,
        io: TimedIo,
        service: WithTlsInfo<S>,
        stopped: &mut watch::Receiver<bool>,
    ) -> Result<(), BoxError> {
        let mut serving =
            pin!(self.builder.serve_connection_with_upgrades(io, TowerToHyperService::new(service)));
        tokio::select! {
            biased;
            result = &mut serving => result,
            () = wait_for_stop(stopped) => {
                serving.as_mut().graceful_shutdown();
                tokio::time::timeout(self.options.grace, serving).await?
            }
        }
    }
}

/// Delays an HTTP/2 connection to a starting member, and with it the server's preface. Returns `Break` if the client
/// has disconnected or the port shuts down first.
///
/// etcd accepts no connection before it is ready, so gRPC load balancers choose other members. Withholding the preface
/// has the same effect, because a gRPC client waits for it. A browser sends its request without waiting, and is served
/// as soon as the member runs.
async fn wait_for_startup(
    startup: &Startup,
    io: &mut TimedIo,
    stopped: &mut watch::Receiver<bool>,
) -> ControlFlow<()> {
    let first_request = async {
        io.wait_for_first_request().await?;
        // The member's service chooses the connection's flow-control windows.
        startup.wait_until_member_runs().await;
        io::Result::Ok(())
    };
    tokio::select! {
        biased;
        () = startup.wait_for_phase(Phase::Serving) => ControlFlow::Continue(()),
        result = first_request => match result {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        },
        () = wait_for_stop(stopped) => ControlFlow::Break(()),
    }
}

/// Returns a future that completes once `stop` is set or dropped.
pub(crate) fn stop_future(stop: &watch::Sender<bool>) -> impl Future<Output = ()> + use<> {
    let mut stopped = stop.subscribe();
    async move { wait_for_stop(&mut stopped).await }
}

async fn wait_for_stop(stopped: &mut watch::Receiver<bool>) {
    // A dropped sender also means that the server has stopped.
    drop(stopped.wait_for(|stopped| *stopped).await);
}

/// What the TLS handshake established about a connection: whether it uses TLS, and the common name in the client's
/// certificate if that identifies a user.
#[derive(Clone, Debug, Default)]
struct TlsInfo {
    over_tls: bool,
    name: Option<CommonName>,
}

impl TlsInfo {
    fn attach<B>(&self, mut request: Request<B>) -> Request<B> {
        if self.over_tls {
            request.extensions_mut().insert(OverTls);
        }
        if let Some(name) = &self.name {
            request.extensions_mut().insert(name.clone());
        }
        request
    }
}

/// Wraps a connection's service, and adds the results of the TLS handshake (`OverTls`, `CommonName`) to the extensions
/// of each request.
#[derive(Clone)]
struct WithTlsInfo<S> {
    service: S,
    tls_info: TlsInfo,
}

impl<S: HyperService> Service<Request<Incoming>> for WithTlsInfo<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        self.service.call(self.tls_info.attach(request))
    }
}

impl<S: Respond + Clone> Respond for WithTlsInfo<S> {
    type Body = S::Body;

    fn respond(&mut self, request: Request<Received>) -> BoxFuture<'static, Response<S::Body>> {
        self.service.respond(self.tls_info.attach(request))
    }
}
