//! Binds the listening sockets for the `--listen-*-urls` flags and loads the TLS files, at the start of a member or a
//! v2 proxy.

use std::{net::IpAddr, os::fd::AsFd as _, path::Path, sync::Arc};

use futures_util::stream::{self, BoxStream, StreamExt as _};
use tokio::{
    net::{TcpListener, UnixStream},
    sync::mpsc,
};

use super::listen::Port;
use crate::{
    error::Fault,
    membership::urls::Url,
    server::{
        net::{FileError, Listener, Secure, Socket, Tls, self_signed},
        settings::{Config, TlsFiles, gates::SET_MEMBER_LOCAL_ADDR},
    },
    storage::{OsDisk, Paths},
};

/// A bound listening socket that serves one or more listen URLs. As in etcd, an `http://` and an `https://` URL may
/// share an address.
pub(crate) struct Bound {
    address: String,
    listener: Listener,
    plain: bool,
    secure: bool,
}

impl From<TcpListener> for Port {
    fn from(listener: TcpListener) -> Self {
        Self { listener: listener.into(), secure: None, plain: true, names_are_users: false }
    }
}

/// A channel of connections from clients in this process. Each item is the server's end of a Unix socket pair.
#[cfg_attr(fuzzing, allow(dead_code))]
pub(crate) type InProcess = mpsc::UnboundedReceiver<std::os::unix::net::UnixStream>;

/// Converts the channel of in-process connections into a stream of accepted sockets.
pub(crate) fn accept_in_process(mut sockets: InProcess) -> BoxStream<'static, std::io::Result<Socket>> {
    let sockets = stream::poll_fn(move |context| sockets.poll_recv(context));
    sockets.map(|socket| UnixStream::from_std(socket).map(Socket::Unix)).boxed()
}

/// All listening sockets of a member, grouped by the kind of port.
pub(crate) struct Sockets {
    pub(crate) peers: Vec<Bound>,
    pub(crate) clients: Vec<Bound>,
    pub(crate) clients_http: Vec<Bound>,
    pub(crate) metrics: Vec<Bound>,
    /// The source of in-process connections, if a program embeds the member.
    pub(crate) in_process: Option<InProcess>,
}

impl Sockets {
    /// Binds a socket for each peer, client, client HTTP and metrics listen URL in `config`.
    pub(crate) async fn bind(config: &Config) -> Result<Self, Fault> {
        Ok(Self {
            peers: bind_all(&config.listen_peer, config.reuse_port).await?,
            clients: bind_all(&config.listen_client, config.reuse_port).await?,
            clients_http: bind_all(&config.listen_client_http, config.reuse_port).await?,
            metrics: bind_all(&config.listen_metrics, config.reuse_port).await?,
            in_process: None,
        })
    }
}

impl Bound {
    /// Returns a second handle to this listening socket, or `None` if it is not a TCP socket or cannot be duplicated.
    pub(crate) fn duplicate(&self) -> Option<Self> {
        let Listener::Tcp(listener) = &self.listener else { return None };
        let descriptor = listener.as_fd().try_clone_to_owned().ok()?;
        let listener = TcpListener::from_std(descriptor.into()).ok()?;
        Some(Self { address: self.address.clone(), listener: Listener::Tcp(listener), ..*self })
    }
}

/// If `url` has port 0 and belongs to one of `sockets`, returns it with the port that the system chose. Otherwise
/// returns `url` unchanged.
pub(crate) fn resolve_port(url: &Url, sockets: &[Bound]) -> Url {
    with_chosen_port(url, sockets).unwrap_or_else(|| url.clone())
}

/// Returns `url` with the port of its TCP socket among `sockets`, or `None` unless it has such a socket and port 0.
fn with_chosen_port(url: &Url, sockets: &[Bound]) -> Option<Url> {
    let bound = sockets.iter().find(|bound| bound.address == url.address())?;
    let Listener::Tcp(listener) = &bound.listener else { return None };
    let port = listener.local_addr().ok()?.port();
    let text = url.to_string();
    let without_port = text.strip_suffix(":0")?;
    Url::parse(&format!("{without_port}:{port}")).ok()
}

/// Binds one listening socket for each distinct address in `urls`.
async fn bind_all(urls: &[Url], reuse_port: bool) -> Result<Vec<Bound>, Fault> {
    let mut sockets: Vec<Bound> = Vec::new();
    for url in urls {
        let secure = url.scheme().is_tls();
        if let Some(bound) = sockets.iter_mut().find(|bound| bound.address == url.address()) {
            bound.plain |= !secure;
            bound.secure |= secure;
            continue;
        }
        let listener = Listener::bind(url, reuse_port).await.map_err(|error| bind_error(url, &error))?;
        sockets.push(Bound { address: url.address().into(), listener, plain: !secure, secure });
    }
    Ok(sockets)
}

/// Words the failure to listen on `url` as Go does.
fn bind_error(url: &Url, error: &std::io::Error) -> Fault {
    let why = if error.kind() == std::io::ErrorKind::AddrInUse {
        "bind: address already in use".to_owned()
    } else {
        error.to_string()
    };
    let network = if url.scheme().is_unix() { "unix" } else { "tcp" };
    let address = url.address().replace("localhost", "127.0.0.1");
    Fault::Refused(format!("listen {network} {address}: {why}"))
}

/// A member's TLS configurations, including certificates and keys: one for client connections and one for peer
/// connections.
pub(crate) struct Transport {
    pub(crate) clients: Arc<Tls>,
    pub(crate) peers: Arc<Tls>,
}

impl Transport {
    /// Loads the TLS files, after generating the self-signed ones for `--auto-tls` and `--peer-auto-tls`. Because this
    /// is the first use of the data directory at startup, it also rejects dangling symbolic links there.
    pub(crate) fn prepare(config: &Config) -> Result<Self, Fault> {
        Paths::new(&config.data_dir, config.wal_dir.as_deref()).check_links(&OsDisk)?;
        Self::load(config).map_err(|error| Fault::Refused(error.to_string()))
    }

    fn load(config: &Config) -> Result<Self, FileError> {
        let dir = config.data_dir.join("fixtures");

        let client_urls = [&config.listen_client[..], &config.listen_client_http].concat();
        let clients = new_tls(config, &config.client_tls, &dir.join("client"), &client_urls)?;
        let listens_with_tls =
            client_urls.iter().chain(&config.listen_metrics).any(|url| url.scheme().is_tls());
        if listens_with_tls {
            clients.load()?;
        }

        let source_address = peer_source_address(config);
        let peers = new_tls(config, &config.peer_tls, &dir.join("peer"), &config.listen_peer)?
            .dialling_from(source_address);
        // Connections to peers use these files, even if this member itself listens without TLS.
        if config.peer_tls != TlsFiles::default() {
            peers.load()?;
        }
        Ok(Self { clients: Arc::new(clients), peers: Arc::new(peers) })
    }
}

/// Creates a TLS configuration from `files`. If they ask for a self-signed certificate, it is kept in `dir`, and is
/// generated for the hosts of `urls`.
fn new_tls(config: &Config, files: &TlsFiles, dir: &Path, urls: &[Url]) -> Result<Tls, FileError> {
    let files = if files.auto && files.cert.is_empty() {
        self_signed(dir, distinct_hosts(urls), config.tls.self_signed_years)?
    } else {
        files.clone()
    };
    Ok(Tls::new(files, config.tls.clone()))
}

/// Returns the source address for connections to peers if the feature gate `SetMemberLocalAddr` is on: the first
/// advertised peer IP address that is neither loopback nor unspecified.
///
/// Peers may check a certificate against the source address, so a machine with several addresses must dial from this
/// one.
pub(crate) fn peer_source_address(config: &Config) -> Option<IpAddr> {
    if !config.gates.enabled(SET_MEMBER_LOCAL_ADDR) {
        return None;
    }
    let source = config
        .advertise_peer
        .iter()
        .filter_map(|url| url.host().parse::<IpAddr>().ok())
        .find(|address| !address.is_loopback() && !address.is_unspecified());
    match source {
        Some(address) => tracing::info!(%address, "connections to peers start from this address"),
        None => tracing::warn!(
            "SetMemberLocalAddr has no effect: no URL of --initial-advertise-peer-urls has an IP address that others \
             can reach"
        ),
    }
    source
}

/// Returns the distinct hosts of `urls`, sorted. A certificate for these URLs must name all of them.
pub(crate) fn distinct_hosts(urls: &[Url]) -> Vec<String> {
    let mut hosts: Vec<String> =
        urls.iter().map(|url| url.host().to_owned()).filter(|host| !host.is_empty()).collect();
    hosts.sort();
    hosts.dedup();
    hosts
}

impl Bound {
    pub(crate) fn has_tls(&self) -> bool {
        self.secure
    }

    /// Returns a closure that logs that this socket has begun to serve clients. `traffic` is `grpc`, `http` or
    /// `grpc+http`.
    pub(crate) fn serving_log(&self, traffic: &'static str) -> impl FnOnce() + use<> {
        let address = self.address.clone();
        let plain = self.plain;
        let secure = self.secure;
        move || {
            let address = address.as_str();
            if plain {
                tracing::info!(
                    traffic,
                    address,
                    "serving client traffic insecurely; this is strongly discouraged!"
                );
            }
            if secure {
                tracing::info!(traffic, address, "serving client traffic securely");
            }
        }
    }

    /// Converts the socket into a `Port`, which uses the TLS acceptor `secure` if any of the socket's URLs has a TLS
    /// scheme.
    pub(crate) fn into_port(self, secure: &Arc<Secure>, names_are_users: bool) -> Port {
        let secure = if self.secure { Some(Arc::clone(secure)) } else { None };
        Port { listener: self.listener, secure, plain: self.plain, names_are_users }
    }
}
