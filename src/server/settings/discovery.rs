//! The options with which the members of a new cluster discover each other if `--initial-cluster` does not list them.
//! They are validated here, and `server::discovery` performs the discovery.

use std::time::Duration;

use thiserror::Error;

/// The options for discovering the initial members of a new cluster. There are three methods: DNS SRV records, v3
/// discovery through another cluster, and the older v2 discovery service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discovery {
    /// The DNS domain whose SRV records list the initial members (`--discovery-srv`). Empty if SRV discovery is not
    /// used.
    pub srv: String,
    /// A suffix for the service name in SRV lookups, as in `_etcd-server-SUFFIX._tcp` (`--discovery-srv-name`).
    pub srv_name: String,
    /// The URL of a v2 discovery service, with the discovery token as its path (`--discovery`).
    pub url: String,
    /// The HTTP proxy through which the v2 discovery service is reached (`--discovery-proxy`).
    pub proxy: String,
    /// Must be false, or the config is rejected. The value of `--discovery-fallback` belongs in
    /// [`V2ProxyOptions::discovery_fallback`](super::V2ProxyOptions).
    #[deprecated = "set `V2ProxyOptions::discovery_fallback`"]
    pub falls_back: bool,
    /// The options for v3 discovery, in which the initial members register in another cluster.
    pub registry: Registry,
}

/// The options for connecting to the discovery cluster: the existing cluster in which the members of a new one register
/// during v3 discovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registry {
    /// The client URLs of the discovery cluster (`--discovery-endpoints`).
    pub endpoints: Vec<String>,
    /// The token that identifies the new cluster within the discovery cluster (`--discovery-token`).
    pub token: String,
    /// The timeout for connecting to the discovery cluster.
    pub dial_timeout: Duration,
    /// The timeout for a request to the discovery cluster.
    pub request_timeout: Duration,
    /// How long a connection to the discovery cluster may be idle before a keepalive ping is sent.
    pub keepalive_time: Duration,
    /// How long to wait for the discovery cluster's response to a keepalive ping.
    pub keepalive_timeout: Duration,
    /// If true, connections to the discovery cluster default to plain text unless a certificate or a CA is configured.
    /// If false, they default to TLS.
    pub insecure_transport: bool,
    /// Whether to skip the verification of the discovery cluster's server certificates.
    pub trust_any: bool,
    /// The path of the client certificate to present to the discovery cluster.
    pub cert: String,
    /// The path of the private key for the client certificate `cert`.
    pub key: String,
    /// The path of the CA bundle with which the discovery cluster's certificates are verified.
    pub trusted_ca: String,
    /// The user to authenticate as in the discovery cluster, as `name` or `name:password`.
    pub user: String,
    /// The password for the discovery cluster, if `user` does not include it.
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

        #[allow(deprecated)]
        Self {
            srv: String::new(),
            srv_name: String::new(),
            url: String::new(),
            proxy: String::new(),
            falls_back: false,
            registry,
        }
    }
}

/// The reason why the discovery options are invalid or conflict with each other. The messages match etcd's where it has
/// the same check.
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
    /// Returns whether any discovery method is configured.
    pub fn is_configured(&self) -> bool {
        !self.srv.is_empty() || self.has_registry()
    }

    /// Returns whether v2 or v3 discovery is configured. With these methods, unlike with SRV records, the members
    /// register with a service to bootstrap a new cluster.
    pub fn has_registry(&self) -> bool {
        !self.url.is_empty() || !self.registry.endpoints.is_empty()
    }

    /// Validates the discovery options, in particular that at most one way of finding the initial members is
    /// configured. A value of `--initial-cluster` counts as one way.
    pub(super) fn check(&self, has_initial_cluster: bool) -> Result<(), DiscoveryError> {
        #[allow(deprecated)]
        if self.falls_back {
            return Err(DiscoveryError::NoProxy);
        }
        let registry = &self.registry;
        let ways =
            [has_initial_cluster, !self.srv.is_empty(), !self.url.is_empty(), !registry.endpoints.is_empty()];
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
