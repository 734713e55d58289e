//! Looks up the DNS SRV records of etcd's services, for `--discovery-srv` in the server, the command-line clients and
//! the proxies.
//!
//! Only host names and ports are returned. The system resolves the names to addresses, as it does for any connection.

use crate::{go::net::join_host_port, server::net::resolver};

/// The target of a DNS SRV record: a host and port that offer a service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// The priority of the SRV record. Targets with a lower value are tried first.
    pub priority: u16,
    /// The weight of the SRV record: this target's share of the load among targets of equal priority.
    pub weight: u16,
    /// The host name of the target, without a trailing dot.
    pub host: String,
    /// The port on which the target offers the service.
    pub port: u16,
}

impl Target {
    /// Returns the target's address as `host:port`.
    pub fn address(&self) -> String {
        join_host_port(&self.host, self.port)
    }
}

/// Returns the service name to look up in SRV records: `service`, then `-ssl` if `tls` is set, then `-` and `suffix` if
/// the suffix is not empty.
pub fn service(service: &str, tls: bool, suffix: &str) -> String {
    let ssl = if tls { "-ssl" } else { "" };
    let dash = if suffix.is_empty() { "" } else { "-" };
    format!("{service}{ssl}{dash}{suffix}")
}

/// Looks up the SRV records of `service` over TCP in `domain`, and returns their targets sorted by priority and then by
/// descending weight. A domain without a trailing dot may be completed from the resolver's search list. Errors are
/// worded as in Go.
pub async fn lookup(service: &str, domain: &str) -> Result<Vec<Target>, String> {
    let records = resolver::look_up_srv(&format!("_{service}._tcp.{domain}")).await?;
    // A target of "." means that the domain does not offer the service.
    let mut targets: Vec<Target> = records
        .into_iter()
        .filter(|srv| !srv.target.is_root())
        .map(|srv| Target {
            priority: srv.priority,
            weight: srv.weight,
            host: resolver::host_name(&srv.target),
            port: srv.port,
        })
        .collect();
    targets.sort_by_key(|target| (target.priority, u16::MAX - target.weight, target.address()));
    Ok(targets)
}

/// A client endpoint of a cluster, found through DNS SRV records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Whether the endpoint requires TLS.
    pub tls: bool,
    /// The host and port of the endpoint, from its SRV record.
    pub target: Target,
}

impl Endpoint {
    /// Returns the endpoint's URL as etcd formats it, with a trailing dot after the host name.
    pub fn url(&self) -> String {
        let scheme = if self.tls { "https" } else { "http" };
        format!("{scheme}://{}.:{}", self.target.host, self.target.port)
    }
}

/// Returns the client endpoints in the SRV records `_etcd-client-ssl._tcp` and `_etcd-client._tcp` of `domain`. A
/// non-empty `suffix` is appended to both service names. Fails only if both lookups fail.
pub async fn endpoints(domain: &str, suffix: &str) -> Result<Vec<Endpoint>, String> {
    let secure_service = service("etcd-client", true, suffix);
    let plain_service = service("etcd-client", false, suffix);
    let (secure, plain) = tokio::join!(lookup(&secure_service, domain), lookup(&plain_service, domain));

    let mut found = Vec::new();
    let mut errors = Vec::new();
    for (tls, result) in [(true, secure), (false, plain)] {
        match result {
            Ok(targets) => found.extend(targets.into_iter().map(|target| Endpoint { tls, target })),
            Err(error) => errors.push(error),
        }
    }
    if errors.len() == 2 {
        return Err(format!("dns lookup errors: {}", errors.join(" and ")));
    }
    Ok(found)
}
