//! Builds the rustls configuration for listeners and outgoing connections from certificate files that may change at any
//! time. Each handshake checks the files for changes and uses their current content.
//!
//! ```text
//!   files ── changed? ──► Loaded ──► ServerConfig ──► handshakes of a listener
//!     ▲                     │
//!     └─ invalid: keep ◄────┴──────► ClientConfig ──► handshakes with dialled servers
//! ```
//!
//! Invariants: each [`Part`] is reloaded independently, so a file that is missing, is invalid or hangs does not delay
//! the others. A reload does not affect open connections.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::future::join_all;
use rustls::{
    ClientConfig, ServerConfig, SupportedProtocolVersion,
    client::Resumption,
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::ServerName,
    server::NoServerSessionStorage,
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::{
    certificates::{self, FileError},
    client_certificates::ClientCertificates,
    explain::{TlsCause, TlsFailure, explained},
    file_checks::FileChecks,
    held_handshake::INSPECTION_PROTOCOL,
    reload::Reloaded,
    server_name::{Hello, accept_hello, restoring_suites},
    stream::{Socket, Stream},
    trust::{CertVerifier, Roots, with_rejection},
};
use crate::{
    go::net::split_host_port,
    membership::urls::Scheme,
    server::settings::{TlsFiles, TlsRules, TlsVersion},
};

/// The timeout for a TLS handshake, as in etcd.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A part of the TLS configuration that is reloaded as a unit: the server certificate and key, the client certificate
/// and key, the trusted CAs, or the revocation list.
#[derive(Clone, Copy)]
enum Part {
    ServerCert,
    ClientCert,
    Roots,
    Revoked,
}

/// The TLS configuration for either client or peer connections. It performs the handshakes of incoming and outgoing
/// connections, and reloads its certificate files when they change.
#[derive(Debug, Default)]
pub struct Tls {
    pub(super) files: TlsFiles,
    rules: TlsRules,
    /// The local IP address that outgoing connections are bound to. With `None` the system chooses it.
    from: Option<IpAddr>,
    server_cert: Reloaded<Arc<CertifiedKey>>,
    client_cert: Reloaded<Arc<CertifiedKey>>,
    roots: Reloaded<Arc<Roots>>,
    revoked_serials: Reloaded<Arc<BTreeSet<Vec<u8>>>>,
    pub(super) clients: Arc<ClientCertificates>,
}

/// The certificates, keys, CAs and revoked serial numbers from the TLS files, as used for one handshake.
#[derive(Debug, Default)]
pub(super) struct Loaded {
    /// The certificate and key that a listener presents to its clients.
    pub server_cert: Option<Arc<CertifiedKey>>,
    /// The client certificate and key to present on outgoing connections. With `None`, `server_cert` is used.
    pub client_cert: Option<Arc<CertifiedKey>>,
    /// The trusted CAs from the CA file. `None` means that the system's CAs are trusted.
    pub roots: Option<Arc<Roots>>,
    /// The serial numbers of the certificates in the revocation list.
    revoked_serials: Arc<BTreeSet<Vec<u8>>>,
}

/// Returns the operating system's trusted CAs, which are loaded once, on first use.
fn system_roots() -> Arc<Roots> {
    static ROOTS: OnceLock<Arc<Roots>> = OnceLock::new();
    Arc::clone(ROOTS.get_or_init(|| Arc::new(Roots::of_system())))
}

/// Returns the host name that the certificate of the server at `address` must be valid for. For a Unix socket it is
/// derived from the file name.
fn server_name(address: &str) -> &str {
    let address = address.rsplit('/').next().unwrap_or(address);
    split_host_port(address).map_or(address, |(host, _)| host)
}

impl Tls {
    /// Creates a TLS configuration from certificate files and the rules for versions and cipher suites. The files are
    /// not read until [`Self::load`] or the first handshake.
    pub fn new(files: TlsFiles, rules: TlsRules) -> Self {
        Self { files, rules, ..Self::default() }
    }

    /// Sets the local address of outgoing connections.
    pub fn dialling_from(self, from: Option<IpAddr>) -> Self {
        Self { from, ..self }
    }

    /// Loads and validates the TLS files immediately, for callers that must fail early if they are unusable. It writes
    /// no files.
    pub fn load(&self) -> Result<(), FileError> {
        for part in self.parts() {
            self.refresh(part)?;
        }
        if self.files.cert.is_empty() {
            return Ok(());
        }
        let config = self.loaded().and_then(|loaded| self.server_config(&loaded, Hello::Original));
        config.map(drop).map_err(|error| FileError::content(&self.files.cert, error))
    }

    /// Returns the parts of the TLS configuration for which a file is set.
    fn parts(&self) -> impl Iterator<Item = Part> + use<> {
        let TlsFiles { cert, client_cert, trusted_ca, crl, .. } = &self.files;
        let all = [
            (Part::ServerCert, cert),
            (Part::ClientCert, client_cert),
            (Part::Roots, trusted_ca),
            (Part::Revoked, crl),
        ];
        // The iterator must not borrow the paths.
        let configured = all.map(|(part, path)| if path.is_empty() { None } else { Some(part) });
        configured.into_iter().flatten()
    }

    /// Reloads one part of the TLS configuration if its files have changed.
    fn refresh(&self, part: Part) -> Result<(), FileError> {
        let TlsFiles { cert, key, client_cert, client_key, trusted_ca, crl, .. } = &self.files;
        match part {
            Part::ServerCert => self.server_cert.refresh(&[cert, key], || self.load_identity(cert, key)),
            Part::ClientCert => self
                .client_cert
                .refresh(&[client_cert, client_key], || self.load_identity(client_cert, client_key)),
            Part::Roots => self.roots.refresh(&[trusted_ca], || self.load_roots()),
            Part::Revoked => {
                self.revoked_serials.refresh(&[crl], || certificates::read_revoked_serials(crl).map(Arc::new))
            }
        }
    }

    fn load_roots(&self) -> Result<Arc<Roots>, FileError> {
        let previous = self.roots.get().ok();
        Roots::of_file(&self.files.trusted_ca, previous.as_deref()).map(Arc::new)
    }

    /// Loads a certificate chain and its private key from their files, and logs the certificate.
    fn load_identity(&self, certificate: &str, key: &str) -> Result<Arc<CertifiedKey>, FileError> {
        let (leaf, identity) =
            certificates::load_identity(certificate, key, &self.provider(Hello::Original))?;
        certificates::log_loaded(certificate, &leaf);
        Ok(identity)
    }

    /// Returns the last valid content of each configured TLS file. Fails if one of them has never been loaded
    /// successfully.
    pub(super) fn loaded(&self) -> io::Result<Loaded> {
        let mut loaded = Loaded::default();
        for part in self.parts() {
            match part {
                Part::ServerCert => loaded.server_cert = Some(self.server_cert.get()?),
                Part::ClientCert => loaded.client_cert = Some(self.client_cert.get()?),
                Part::Roots => loaded.roots = Some(self.roots.get()?),
                Part::Revoked => loaded.revoked_serials = self.revoked_serials.get()?,
            }
        }
        Ok(loaded)
    }

    /// Returns the AWS-LC crypto provider, restricted to the configured cipher suites.
    fn provider(&self, hello: Hello) -> CryptoProvider {
        let mut provider = aws_lc_rs::default_provider();
        if hello == Hello::NameHidden {
            provider.cipher_suites = restoring_suites();
        }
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

    fn server_config(&self, loaded: &Loaded, hello: Hello) -> io::Result<Arc<ServerConfig>> {
        let Some(identity) = loaded.server_cert.clone() else {
            return Err(io::Error::other("no server certificate configured"));
        };
        let builder = ServerConfig::builder_with_provider(Arc::new(self.provider(hello)))
            .with_protocol_versions(&self.versions())
            .map_err(io::Error::other)?;
        let builder = if self.files.requests_certificates() {
            let verifier = CertVerifier {
                roots: Some(loaded.roots.clone().unwrap_or_else(system_roots)),
                revoked_serials: Arc::clone(&loaded.revoked_serials),
                names: self.files.allowed_names.clone(),
                hosts: self.files.allowed_hosts.clone(),
                server: String::new(),
                hello,
                clients: Some(Arc::clone(&self.clients)),
            };
            builder.with_client_cert_verifier(Arc::new(verifier))
        } else {
            builder.with_no_client_auth()
        };

        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        // Disable session resumption: a resuming client presents no certificate, and its certificate may have been
        // revoked since.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    /// Reloads the TLS files that have changed and returns their content. If a file is unusable or slow to read, its
    /// previous content is returned.
    pub(super) async fn current(self: &Arc<Self>) -> io::Result<Loaded> {
        let checks = self.parts().map(|part| {
            let this = Arc::clone(self);
            // `refresh` also stores its error, for `loaded` and `file_errors`.
            self.checks(part).run(move || drop(this.refresh(part)))
        });
        join_all(checks).await;
        self.loaded()
    }

    fn checks(&self, part: Part) -> &FileChecks {
        match part {
            Part::ServerCert => &self.server_cert.checks,
            Part::ClientCert => &self.client_cert.checks,
            Part::Roots => &self.roots.checks,
            Part::Revoked => &self.revoked_serials.checks,
        }
    }

    /// Returns a number that rises whenever one of the files is loaded anew. It is 0 without any files.
    #[cfg_attr(fuzzing, allow(dead_code))]
    pub(super) fn version(&self) -> u64 {
        self.server_cert.loads()
            + self.client_cert.loads()
            + self.roots.loads()
            + self.revoked_serials.loads()
    }

    /// Returns why files could not be loaded when they were last checked for changes, and which checks hang.
    #[cfg_attr(fuzzing, allow(dead_code))]
    pub(crate) fn file_errors(&self) -> Vec<FileError> {
        let TlsFiles { cert, key, client_cert, client_key, trusted_ca, crl, .. } = &self.files;
        let errors = [
            self.server_cert.error(&format!("{cert} or {key}")),
            self.client_cert.error(&format!("{client_cert} or {client_key}")),
            self.roots.error(trusted_ca),
            self.revoked_serials.error(crl),
        ];
        errors.into_iter().flatten().collect()
    }

    /// Performs the server side of the TLS handshake on an accepted socket. On failure it closes the socket gracefully,
    /// so that the client receives the TLS alert.
    pub(super) async fn accept(self: &Arc<Self>, socket: Socket) -> io::Result<TlsStream<Socket>> {
        let loaded = self.current().await?;
        let config = self.server_config(&loaded, Hello::Original)?;
        let handshake = self.server_handshake(socket, &loaded, config);
        let (error, socket) = match with_rejection(handshake).await {
            (Ok(accepted), _) => return Ok(TlsStream::Server(accepted)),
            (Err((error, socket)), Some(why)) => (io::Error::new(error.kind(), why), socket),
            (Err(failed), None) => failed,
        };
        socket.see_off().await;
        Err(error)
    }

    /// Runs a listener's handshake with `config`, which was built from `loaded`. An error comes with the socket.
    async fn server_handshake(
        &self,
        mut socket: Socket,
        loaded: &Loaded,
        config: Arc<ServerConfig>,
    ) -> Result<tokio_rustls::server::TlsStream<Socket>, (io::Error, Socket)> {
        let hiding_config = || self.server_config(loaded, Hello::NameHidden);
        let started = match accept_hello(&mut socket, Arc::clone(&config), hiding_config).await {
            Ok(started) => started,
            Err(error) => return Err((error, socket)),
        };
        // tokio-rustls has no other way to continue a connection that has read its ClientHello.
        TlsAcceptor::from(config).accept_with(socket, |unused| *unused = started).into_fallible().await
    }

    /// Connects to `address`, which is `host:port` or the path of a Unix socket, without a proxy. If `scheme` uses TLS,
    /// also performs the handshake, offering `protocol` through ALPN if one is given.
    pub async fn dial(
        self: &Arc<Self>,
        scheme: Scheme,
        address: &str,
        protocol: Option<&str>,
    ) -> io::Result<Stream> {
        let socket = Socket::connect(address, scheme.is_unix(), self.from).await?;
        if !scheme.is_tls() {
            return Ok(Stream::Plain(socket));
        }
        self.greet(socket, address, protocol).await
    }

    /// Performs the client side of the TLS handshake on `socket`, and verifies the server's certificate for the host in
    /// `address`. `protocol` is offered through ALPN.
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
        // `CertVerifier` verifies the host; this name is only for SNI. rustls rejects some names, such as numbers, so
        // those are replaced by an IP address, for which it sends no SNI.
        let name = ServerName::try_from(host.to_owned()).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let config = self.client_config(&loaded, host, protocol).await?;
        let connecting = with_rejection(TlsConnector::from(Arc::new(config)).connect(name, socket));
        match tokio::time::timeout(HANDSHAKE_TIMEOUT, connecting).await? {
            (Ok(connected), _) => Ok(Stream::Tls(Box::new(TlsStream::Client(connected)))),
            (Err(error), Some(why)) => {
                let failure = TlsFailure { text: why, cause: TlsCause::RemoteCertificate };
                Err(io::Error::new(error.kind(), failure))
            }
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
        let verifier = CertVerifier {
            roots,
            revoked_serials: Arc::default(),
            names: self.files.allowed_names.clone(),
            hosts: self.files.allowed_hosts.clone(),
            server: host.into(),
            hello: Hello::Original,
            clients: None,
        };

        let builder = ClientConfig::builder_with_provider(Arc::new(self.provider(Hello::Original)))
            .with_protocol_versions(&self.versions())
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match loaded.client_cert.as_ref().or(loaded.server_cert.as_ref()) {
            Some(identity) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(identity))))
            }
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        if let Some(protocol) = protocol {
            config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
        }
        // No server selects the inspection protocol, so a real one is offered with it.
        if protocol == Some(INSPECTION_PROTOCOL) {
            config.alpn_protocols.push(b"h2".to_vec());
        }
        Ok(config)
    }
}
