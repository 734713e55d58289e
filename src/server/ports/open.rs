//! Opens the sockets that the flags name, and reads the files for TLS.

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

/// A socket for one or more URLs. As in etcd, an `http://` and an `https://` URL may have the same address.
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

/// The server's ends of socket pairs, whose other ends are in this process, too.
#[cfg_attr(fuzzing, allow(dead_code))]
pub(crate) type InProcess = mpsc::UnboundedReceiver<std::os::unix::net::UnixStream>;

/// The sockets of the connections from within the process, as they arrive.
pub(crate) fn accept_in_process(mut sockets: InProcess) -> BoxStream<'static, std::io::Result<Socket>> {
    let sockets = stream::poll_fn(move |context| sockets.poll_recv(context));
    sockets.map(|socket| UnixStream::from_std(socket).map(Socket::Unix)).boxed()
}

/// All sockets of a member.
pub(crate) struct Sockets {
    pub(crate) peers: Vec<Bound>,
    pub(crate) clients: Vec<Bound>,
    pub(crate) clients_http: Vec<Bound>,
    pub(crate) metrics: Vec<Bound>,
    /// The connections of a program that embeds the member.
    pub(crate) in_process: Option<InProcess>,
}

impl Sockets {
    /// Opens the sockets that the flags name.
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
    /// Another handle of a TCP socket.
    pub(crate) fn duplicate(&self) -> Option<Self> {
        let Listener::Tcp(listener) = &self.listener else { return None };
        let listener = TcpListener::from_std(listener.as_fd().try_clone_to_owned().ok()?.into()).ok()?;
        Some(Self { address: self.address.clone(), listener: Listener::Tcp(listener), ..*self })
    }
}

/// `url` with the port that the system chose, if it has port 0 and is the URL of one of `sockets`.
pub(crate) fn resolve_port(url: &Url, sockets: &[Bound]) -> Url {
    let resolved = || {
        let bound = sockets.iter().find(|bound| bound.address == url.address())?;
        let Listener::Tcp(listener) = &bound.listener else { return None };
        let port = listener.local_addr().ok()?.port();
        Url::parse(&format!("{}:{port}", url.to_string().strip_suffix(":0")?)).ok()
    };
    resolved().unwrap_or_else(|| url.clone())
}

/// Opens the sockets of some URLs.
async fn bind_all(urls: &[Url], reuse_port: bool) -> Result<Vec<Bound>, Fault> {
    let mut sockets: Vec<Bound> = Vec::new();
    for url in urls {
        let secure = url.scheme().is_tls();
        if let Some(bound) = sockets.iter_mut().find(|bound| bound.address == url.address()) {
            bound.plain |= !secure;
            bound.secure |= secure;
            continue;
        }
        let listener = Listener::bind(url, reuse_port).await.map_err(|error| {
            let why = if error.kind() == std::io::ErrorKind::AddrInUse {
                "bind: address already in use".to_owned()
            } else {
                error.to_string()
            };
            let network = if url.scheme().is_unix() { "unix" } else { "tcp" };
            Fault::Refused(format!(
                "listen {network} {}: {why}",
                url.address().replace("localhost", "127.0.0.1")
            ))
        })?;
        sockets.push(Bound { address: url.address().into(), listener, plain: !secure, secure });
    }
    Ok(sockets)
}

/// TLS for clients and for peers, with certificates and keys.
pub(crate) struct Transport {
    pub(crate) clients: Arc<Tls>,
    pub(crate) peers: Arc<Tls>,
}

impl Transport {
    /// Reads the files, and makes those that `--auto-tls` and `--peer-auto-tls` ask for. This is a start's first use of
    /// the data directory, so it refuses dangling links.
    pub(crate) fn prepare(config: &Config) -> Result<Self, Fault> {
        Paths::new(&config.data_dir, config.wal_dir.as_deref()).check_links(&OsDisk)?;
        let refused = |error: FileError| Fault::Refused(error.to_string());
        let clients = [&config.listen_client[..], &config.listen_client_http].concat();
        let dir = config.data_dir.join("fixtures");
        let side = |files: &TlsFiles, dir: &Path, urls: &[Url], from, needed: bool| {
            let files = match files.auto && files.cert.is_empty() {
                true => self_signed(dir, hosts(urls), config.tls.self_signed_years)?,
                false => files.clone(),
            };
            let tls = Tls::new(files, config.tls.clone()).dialling_from(from);
            if needed {
                tls.load()?;
            }
            Ok(Arc::new(tls))
        };
        let listens = clients.iter().chain(&config.listen_metrics).any(|url| url.scheme().is_tls());
        // Connections to peers use these files, even if this member itself listens without TLS.
        let dials = config.peer_tls != TlsFiles::default();
        Ok(Self {
            clients: side(&config.client_tls, &dir.join("client"), &clients, None, listens)
                .map_err(refused)?,
            peers: side(&config.peer_tls, &dir.join("peer"), &config.listen_peer, source(config), dials)
                .map_err(refused)?,
        })
    }
}

/// The address that connections to peers start from (`SetMemberLocalAddr`): the first advertised one that is not a
/// loopback address. Peers may check certificates by address. Then a machine with several addresses must use this one.
pub(crate) fn source(config: &Config) -> Option<IpAddr> {
    if !config.gates.enabled(SET_MEMBER_LOCAL_ADDR) {
        return None;
    }
    let addresses = config.advertise_peer.iter().filter_map(|url| url.host().parse::<IpAddr>().ok());
    let source = addresses.into_iter().find(|address| !address.is_loopback() && !address.is_unspecified());
    match source {
        Some(address) => tracing::info!(%address, "connections to peers start from this address"),
        None => tracing::warn!(
            "SetMemberLocalAddr has no effect: no URL of --initial-advertise-peer-urls has an IP address that others \
             can reach"
        ),
    }
    source
}

/// The hosts that a certificate for these URLs must name.
pub(crate) fn hosts(urls: &[Url]) -> Vec<String> {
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

    /// Returns what logs that clients are served here from now on. `traffic` is `grpc`, `http` or `grpc+http`.
    pub(crate) fn serving_log(&self, traffic: &'static str) -> impl FnOnce() + use<> {
        let (address, plain, secure) = (self.address.clone(), self.plain, self.secure);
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

    /// Makes a port of the socket. It has TLS (`secure`) if one of its URLs asks for it.
    pub(crate) fn port(self, secure: &Arc<Secure>, names_are_users: bool) -> Port {
        let secure = self.secure.then(|| Arc::clone(secure));
        Port { listener: self.listener, secure, plain: self.plain, names_are_users }
    }
}
