//! How the members of a new cluster find each other, if `--initial-cluster` does not name them.

use std::time::Duration;

use thiserror::Error;

/// The options of all three ways: SRV records, a registry in another cluster, and the older discovery service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discovery {
    /// The domain whose SRV records name the members.
    pub srv: String,
    /// What follows the name of the service in those records.
    pub srv_name: String,
    /// The URL of a discovery service of etcd's v2 API, with the token as its path.
    pub url: String,
    /// The HTTP proxy on the way there.
    pub proxy: String,
    /// Refused if set. `--discovery-fallback` is [`V2ProxyOptions::discovery_fallback`](super::V2ProxyOptions).
    #[deprecated = "set `V2ProxyOptions::discovery_fallback`"]
    pub falls_back: bool,
    /// The cluster that keeps the registry.
    pub registry: Registry,
}

/// A cluster in which the members of a new one register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registry {
    /// Its members' client URLs.
    pub endpoints: Vec<String>,
    /// What the new cluster is registered under.
    pub token: String,
    /// How long a connection may take to open.
    pub dial_timeout: Duration,
    /// How long a request may take.
    pub request_timeout: Duration,
    /// Idle time after which a connection is probed.
    pub keepalive_time: Duration,
    /// How long a probe may go unanswered.
    pub keepalive_timeout: Duration,
    /// Whether TLS is spoken only if a certificate or a CA is given.
    pub insecure_transport: bool,
    /// Whether any certificate of its members will do.
    pub trust_any: bool,
    /// The certificate that is shown there.
    pub cert: String,
    /// Its key.
    pub key: String,
    /// The CAs that are trusted there.
    pub trusted_ca: String,
    /// The user there, as `name` or `name:password`.
    pub user: String,
    /// The user's password, if it does not stand behind the name.
    pub password: String,
}

impl Default for Discovery {
    fn default() -> Self {
        let registry = Registry {
            endpoints: Vec::new(),
            token: String::new(),
            dial_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(5),
            keepalive_time: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(6),
            insecure_transport: true,
            trust_any: false,
            cert: String::new(),
            key: String::new(),
            trusted_ca: String::new(),
            user: String::new(),
            password: String::new(),
        };
        let [srv, srv_name, url, proxy] = Default::default();
        #[allow(deprecated)]
        Self { srv, srv_name, url, proxy, falls_back: false, registry }
    }
}

/// Why these options make no sense together; etcd's sentences.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[allow(missing_docs)]
pub enum DiscoveryError {
    #[error(
        "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"{0}\" or \"discovery-srv\""
    )]
    Several(&'static str),
    #[error("both --discovery-token and --discovery-endpoints must be set")]
    HalfRegistry,
    #[error("Discovery::falls_back is not supported: set V2ProxyOptions::discovery_fallback instead")]
    NoProxy,
    #[error("discovery URL should not be set when joining existing initial cluster")]
    Existing,
}

impl Discovery {
    /// Whether there is anything that the members are to be found with.
    pub fn is_asked(&self) -> bool {
        !self.srv.is_empty() || self.has_registry()
    }

    /// Whether members register somewhere, and so found a new cluster.
    pub fn has_registry(&self) -> bool {
        !self.url.is_empty() || !self.registry.endpoints.is_empty()
    }

    /// Checks that there is one way at most; `named` says whether `--initial-cluster` is another.
    pub(super) fn check(&self, named: bool) -> Result<(), DiscoveryError> {
        #[allow(deprecated)]
        if self.falls_back {
            return Err(DiscoveryError::NoProxy);
        }
        let registry = &self.registry;
        let ways = [named, !self.srv.is_empty(), !self.url.is_empty(), !registry.endpoints.is_empty()];
        if ways.into_iter().filter(|way| *way).count() > 1 {
            let other = if registry.endpoints.is_empty() { "discovery" } else { "discovery-endpoints" };
            return Err(DiscoveryError::Several(other));
        }
        if registry.token.is_empty() != registry.endpoints.is_empty() {
            return Err(DiscoveryError::HalfRegistry);
        }
        Ok(())
    }
}
