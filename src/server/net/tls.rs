//! TLS with files that may change at any time. Each handshake checks whether they have changed, and uses their
//! current content.
//!
//! ```text
//!   files ── changed? ──► Loaded ──► ServerConfig ──► handshakes of a listener
//!     ▲                     │
//!     └─ invalid: keep ◄────┴──────► ClientConfig ──► handshakes with dialled servers
//! ```
//!
//! Invariants: At most one thread at a time reads the files, and a disk that hangs blocks no handshake. Files that
//! can't be used change nothing, and the log says why. Open connections are not affected.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    os::unix::fs::MetadataExt,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use rustls::{
    ClientConfig, ServerConfig, SupportedProtocolVersion,
    client::Resumption,
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::ServerName,
    server::NoServerSessionStorage,
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use tokio_rustls::{TlsConnector, TlsStream};

use super::{
    certificates::{self, FileError},
    explain::explained,
    pki::Certificate,
    stream::{Socket, Stream},
    trust::{Guard, Roots, with_rejection},
};
use crate::{
    go::net::split_host_port,
    membership::urls::Scheme,
    server::settings::{TlsFiles, TlsRules, TlsVersion},
};

/// How long a handshake may take; etcd's limit.
pub(super) const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// How long a handshake waits for the check whether the files have changed.
const LOOK_MAX: Duration = Duration::from_millis(500);

/// Identifies the version of a file that was read: its inode, its size, and the time of its last change.
type Stamp = Option<(u64, u64, i64, i64)>;

/// TLS for connections with clients, or for those with peers.
#[derive(Debug, Default)]
pub struct Tls {
    files: TlsFiles,
    rules: TlsRules,
    /// The local address of outgoing connections. With None the system chooses it.
    from: Option<IpAddr>,
    loaded: Mutex<Option<Arc<Loaded>>>,
    /// Locked while the files are read. Holds the last error.
    reading: Mutex<String>,
}

/// The content of the files.
#[derive(Debug)]
struct Loaded {
    stamps: Vec<Stamp>,
    provider: Arc<CryptoProvider>,
    /// None if this side does not listen with TLS.
    server: Option<Arc<ServerConfig>>,
    /// The certificate that it listens with.
    own: Option<Arc<CertifiedKey>>,
    /// The certificate for servers that ask for one.
    shown: Option<Arc<CertifiedKey>>,
    /// None uses the system's CAs.
    roots: Option<Arc<Roots>>,
}

/// The system's CAs, read when they are first needed.
fn system_roots() -> Arc<Roots> {
    static ROOTS: OnceLock<Arc<Roots>> = OnceLock::new();
    Arc::clone(ROOTS.get_or_init(|| Arc::new(Roots::of_system())))
}

/// The name that the server at `address` must have a certificate for. For a unix socket it comes from the file's name.
fn server_name(address: &str) -> &str {
    let address = address.rsplit('/').next().unwrap_or(address);
    split_host_port(address).map_or(address, |(host, _)| host)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // The value is consistent even if a thread panicked while it held the lock.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Tls {
    /// Uses these files. Nothing is read yet.
    pub fn new(files: TlsFiles, rules: TlsRules) -> Self {
        Self { files, rules, ..Self::default() }
    }

    /// Sets the local address of outgoing connections.
    pub fn dialling_from(self, from: Option<IpAddr>) -> Self {
        Self { from, ..self }
    }

    /// Reads the files now, for callers that must know at once whether they can be used. Writes nothing.
    pub fn load(&self) -> Result<(), FileError> {
        let loaded = self.read()?;
        *lock(&self.loaded) = Some(Arc::new(loaded));
        Ok(())
    }

    fn paths(&self) -> impl Iterator<Item = &str> {
        let TlsFiles { cert, key, client_cert, client_key, trusted_ca, crl, .. } = &self.files;
        let paths = [cert, key, client_cert, client_key, trusted_ca, crl].into_iter().map(String::as_str);
        paths.filter(|path| !path.is_empty())
    }

    fn stamps(&self) -> Vec<Stamp> {
        let stamp = |path| {
            let found = std::fs::metadata(path).ok()?;
            Some((found.ino(), found.len(), found.mtime(), found.mtime_nsec()))
        };
        self.paths().map(stamp).collect()
    }

    fn read(&self) -> Result<Loaded, FileError> {
        // Take the stamps before reading the files, so that a change during the read is noticed next time.
        let stamps = self.stamps();
        let TlsFiles { cert, key, client_cert, client_key, trusted_ca, crl, .. } = &self.files;
        let provider = Arc::new(self.provider());
        let identity = |certificate: &str, key: &str| match certificate.is_empty() {
            true => Ok(None),
            false => {
                let (leaf, found) = certificates::identity(certificate, key, &provider)?;
                certificates::announce(certificate, &leaf);
                Ok(Some(found))
            }
        };
        let own = identity(cert, key)?;
        let shown = identity(client_cert, client_key)?.or_else(|| own.clone());
        let roots = match trusted_ca.is_empty() {
            true => None,
            false => Some(Arc::new(Roots::of_file(trusted_ca)?)),
        };
        let revoked = if crl.is_empty() { Default::default() } else { certificates::revoked(crl)? };
        let guard = |roots| Guard {
            roots: Some(roots),
            revoked: Arc::new(revoked),
            names: self.files.allowed_names.clone(),
            hosts: self.files.allowed_hosts.clone(),
            server: String::new(),
        };
        let asked = self.files.asks_for_certificates();
        let guard = asked.then(|| guard(roots.clone().unwrap_or_else(system_roots)));
        let server = match own.clone() {
            Some(own) => {
                let config = self.server_config(&provider, own, guard);
                Some(Arc::new(config.map_err(|error| FileError::content(cert, error))?))
            }
            None => None,
        };
        Ok(Loaded { stamps, provider, server, own, shown, roots })
    }

    /// AWS-LC's cryptography, with the cipher suites that are allowed.
    fn provider(&self) -> CryptoProvider {
        let mut provider = aws_lc_rs::default_provider();
        if !self.rules.cipher_suites.is_empty() {
            let allowed = self.rules.known_suites();
            provider.cipher_suites.retain(|suite| {
                // The suites of TLS 1.3 can't be chosen, as in Go.
                suite.tls13().is_some()
                    || suite.suite().as_str().is_some_and(|name| allowed.iter().any(|a| a == name))
            });
        }
        provider
    }

    fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        match self.rules.versions() {
            Ok((TlsVersion::V13, _)) => vec![&TLS13],
            Ok((_, TlsVersion::V12)) => vec![&TLS12],
            Ok((TlsVersion::V12, TlsVersion::V13)) | Err(_) => vec![&TLS13, &TLS12],
        }
    }

    fn server_config(
        &self,
        provider: &Arc<CryptoProvider>,
        own: Arc<CertifiedKey>,
        guard: Option<Guard>,
    ) -> Result<ServerConfig, rustls::Error> {
        let builder = ServerConfig::builder_with_provider(Arc::clone(provider));
        let builder = builder.with_protocol_versions(&self.versions())?;
        let builder = match guard {
            Some(guard) => builder.with_client_cert_verifier(Arc::new(guard)),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        // Sessions can't be resumed: the client would show no certificate, and it may have been revoked since.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    /// Returns the files' current content, or the previous one if they can't be read.
    async fn current(self: &Arc<Self>) -> io::Result<Arc<Loaded>> {
        let this = Arc::clone(self);
        let looked = tokio::task::spawn_blocking(move || this.look());
        // If another thread is reading, or reading takes long, go on with the content that is loaded.
        let _ = tokio::time::timeout(LOOK_MAX, looked).await;
        let loaded = lock(&self.loaded).clone();
        loaded.ok_or_else(|| match self.reading.try_lock() {
            Ok(last_error) => io::Error::other(last_error.clone()),
            Err(_) => io::Error::other("TLS files are still being loaded"),
        })
    }

    /// For each file of certificates in use, the one that decides when the file stops working, with the file's flag as it is
    /// for clients, without dashes.
    #[cfg_attr(fuzzing, allow(dead_code))]
    pub(crate) async fn certificates(self: &Arc<Self>) -> Vec<(&'static str, Certificate)> {
        if lock(&self.loaded).is_none() {
            return Vec::new();
        }
        let Ok(loaded) = self.current().await else { return Vec::new() };
        let chain = |key: Option<&Arc<CertifiedKey>>| -> Vec<Certificate> {
            key.iter().flat_map(|key| &key.cert).filter_map(|der| Certificate::parse(der).ok()).collect()
        };
        let first_to_end = |chain: &[Certificate]| chain.iter().min_by_key(|one| one.not_after).cloned();
        let own = chain(loaded.own.as_ref());
        let shown = chain(loaded.shown.as_ref().filter(|_| !self.files.client_cert.is_empty()));
        let found = [
            (if self.files.auto { "auto-tls" } else { "cert-file" }, first_to_end(&own)),
            ("client-cert-file", first_to_end(&shown)),
            ("trusted-ca-file", loaded.roots.as_ref().and_then(|roots| roots.deciding(&own)).cloned()),
        ];
        found.into_iter().filter_map(|(flag, certificate)| Some((flag, certificate?))).collect()
    }

    /// Reads the files if they have changed.
    fn look(&self) {
        let known = lock(&self.loaded).clone();
        let mut last_error = match &known {
            None => lock(&self.reading),
            Some(_) => match self.reading.try_lock() {
                Ok(last_error) => last_error,
                Err(_) => return,
            },
        };
        if known.is_some_and(|known| known.stamps == self.stamps()) {
            return;
        }
        match self.load() {
            Ok(()) => last_error.clear(),
            Err(error) => {
                let error = error.to_string();
                if *last_error != error {
                    tracing::error!(error, "failed to load TLS files; keeping the previous ones");
                    *last_error = error;
                }
            }
        }
    }

    /// Does the handshake with a client that has connected. A client that is refused is told why.
    pub(super) async fn accept(self: &Arc<Self>, socket: Socket) -> io::Result<TlsStream<Socket>> {
        let loaded = self.current().await?;
        let config =
            loaded.server.clone().ok_or_else(|| io::Error::other("no server certificate configured"))?;
        let handshake = tokio_rustls::TlsAcceptor::from(config).accept(socket).into_fallible();
        let (error, socket) = match with_rejection(handshake).await {
            (Ok(accepted), _) => return Ok(TlsStream::Server(accepted)),
            (Err((error, socket)), Some(why)) => (io::Error::new(error.kind(), why), socket),
            (Err(failed), None) => failed,
        };
        socket.see_off().await;
        Err(error)
    }

    /// Connects directly to `host:port` or to a unix socket's path, with TLS if the scheme says so. `protocol` is then
    /// the protocol to ask for (ALPN), if any.
    pub async fn dial(
        self: &Arc<Self>,
        scheme: Scheme,
        address: &str,
        protocol: Option<&str>,
    ) -> io::Result<Stream> {
        let socket = Socket::connect(address, scheme.is_unix(), self.from).await?;
        match scheme.is_tls() {
            true => self.greet(socket, address, protocol).await,
            false => Ok(Stream::Plain(socket)),
        }
    }

    /// Does the handshake with the server at `address`, to which `socket` leads.
    pub async fn greet(
        self: &Arc<Self>,
        socket: Socket,
        address: &str,
        protocol: Option<&str>,
    ) -> io::Result<Stream> {
        let loaded = self.current().await?;
        let host = match self.files.server_name.as_str() {
            "" => server_name(address),
            name => name,
        };
        // The guard checks the host. This name is only sent (SNI), and rustls refuses some, such as numbers. With an
        // address it sends none.
        let name = ServerName::try_from(host.to_owned()).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let config = self.client_config(&loaded, host, protocol).await?;
        let connecting = with_rejection(TlsConnector::from(Arc::new(config)).connect(name, socket));
        match tokio::time::timeout(HANDSHAKE_MAX, connecting).await? {
            (Ok(connected), _) => Ok(Stream::Tls(Box::new(TlsStream::Client(connected)))),
            (Err(error), Some(why)) => Err(io::Error::new(error.kind(), why)),
            (Err(error), None) => Err(explained(error)),
        }
    }

    async fn client_config(
        &self,
        loaded: &Loaded,
        host: &str,
        protocol: Option<&str>,
    ) -> io::Result<ClientConfig> {
        let roots = match &loaded.roots {
            _ if self.files.trust_any => None,
            Some(roots) => Some(Arc::clone(roots)),
            None => Some(tokio::task::spawn_blocking(system_roots).await?),
        };
        let guard = Guard {
            roots,
            revoked: Arc::default(),
            names: self.files.allowed_names.clone(),
            hosts: self.files.allowed_hosts.clone(),
            server: host.into(),
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&loaded.provider));
        let builder = builder.with_protocol_versions(&self.versions()).map_err(io::Error::other)?;
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(guard));
        let mut config = match &loaded.shown {
            Some(shown) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(shown))))
            }
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        config.alpn_protocols = protocol.map(|name| name.as_bytes().to_vec()).into_iter().collect();
        Ok(config)
    }
}
