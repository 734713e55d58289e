//! Discovery through DNS or a registry. A starting server uses it to find the initial members of a new cluster, and
//! clients and proxies use it to find the endpoints of a running one.
//!
//! ```text
//!   --discovery-srv ───────── SRV records (srv.rs) ──▶ names.rs ─────┐
//!   --discovery-endpoints ─── another cluster (v3.rs) ─┐             ├──▶ --initial-cluster
//!   --discovery ───────────── a v2 service (v2.rs) ────┴▶ registry.rs┘
//! ```
//!
//! `names` and `registry` decide who the initial members are; the other modules do the I/O. A member runs discovery
//! only until its bootstrap is complete.

mod names;
mod observer;
mod registry;
mod service;
pub mod srv;
mod v2;
mod v3;

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use futures_util::future::join_all;
use names::{OwnUrl, Peer};
pub(crate) use observer::peer_urls;
use registry::RegistryError;
use service::{JoinError, join};
use tokio::time::{sleep, timeout};

use crate::{
    error::Fault,
    membership::{
        Roster,
        resolved::{self, Resolved},
        urls::{Scheme, Url},
    },
    server::{
        net::{
            Proxy,
            resolver::{self, resolve_for_dial, resolve_host},
        },
        settings::{
            Config, DiscoveryError,
            config::{ConfigError, InitialState},
        },
    },
};

/// How long to retry the DNS lookup of a host in `--initial-cluster`, as in etcd. A pod may start before its name
/// resolves.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
const LOOKUP_PAUSE: Duration = Duration::from_secs(1);

/// Runs the discovery that `config` asks for, if any, and stores the initial members in `config`. It may also change
/// the advertised peer URLs to the spelling that the other members use.
///
/// `again` means that this member had started to bootstrap the cluster before and was interrupted, so it may already be
/// registered.
pub async fn find_members(config: &mut Config, again: bool) -> Result<(), Fault> {
    match discover(config, again).await {
        Ok(()) => Ok(()),
        Err(DiscoveryFailure::Full(fault) | DiscoveryFailure::Failed(fault)) => Err(fault),
    }
}

/// Why discovery could not determine the initial members of a new cluster.
pub(crate) enum DiscoveryFailure {
    /// The discovery registry already lists as many members as the cluster is to have, and this member is not among
    /// them.
    Full(Fault),
    Failed(Fault),
}

/// Determines the initial members like [`find_members`], but returns an error that distinguishes a full cluster from
/// other failures.
pub(crate) async fn discover(config: &mut Config, again: bool) -> Result<(), DiscoveryFailure> {
    let discovery = &config.discovery;
    if discovery.has_registry() {
        if config.initial_state == InitialState::Existing {
            return Err(refused(DiscoveryError::Existing.to_string()));
        }
        return register(config, again).await.map_err(report_join_error);
    }
    if !discovery.srv.is_empty() {
        return discover_by_srv(config)
            .await
            .map_err(|error| refused(format!("error setting up initial cluster: {error}")));
    }
    if config.initial_state == InitialState::New {
        match_advertised_urls(config).await.map_err(|error| refused(error.to_string()))?;
    }
    Ok(())
}

fn refused(why: String) -> DiscoveryFailure {
    DiscoveryFailure::Failed(Fault::Refused(why))
}

/// Logs why this member could not join through a discovery registry, with advice, and returns that as a failure.
fn report_join_error(error: JoinError) -> DiscoveryFailure {
    let advice = if error == JoinError::SameId {
        "check data dir if previous bootstrap succeeded or use a new discovery token if previous bootstrap failed"
    } else {
        "do not reuse discovery token; generate a new one to bootstrap a cluster"
    };
    tracing::warn!(%error, "{advice}");
    let text = format!("failed to join discovery cluster ({error})");
    match error {
        JoinError::Registry(RegistryError::Full) => DiscoveryFailure::Full(Fault::Refused(text)),
        JoinError::Registry(_) | JoinError::SameId | JoinError::Other(_) => refused(text),
    }
}

/// Replaces the advertised peer URLs by this member's URLs in `--initial-cluster`, if both resolve to the same
/// addresses. One may use a host name where the other uses an IP address. If they don't match, `config` stays unchanged
/// and [`Config::initial_roster`] fails.
#[deprecated = "`find_members` does this"]
pub async fn take_given_urls(config: &mut Config) {
    let _ = match_advertised_urls(config).await;
}

/// Replaces the advertised peer URLs by this member's URLs as `--initial-cluster` spells them. Fails if the two don't
/// resolve to the same addresses, with an error that says what the names resolved to.
pub(crate) async fn match_advertised_urls(config: &mut Config) -> Result<(), ConfigError> {
    let given = config.given_urls()?;
    let resolved = resolve_concurrently(resolved::names_to_resolve(&config.advertise_peer, &given)).await;
    config.check_advertised_in_cluster(&given, &resolved)?;
    config.advertise_peer = given;
    Ok(())
}

/// Resolves `hosts` concurrently. Retries each failed DNS lookup for at most [`LOOKUP_TIMEOUT`].
pub(crate) async fn resolve_concurrently(hosts: impl IntoIterator<Item = String>) -> Resolved {
    let lookups = hosts.into_iter().map(|host| async move {
        let result = resolve_with_retries(&host).await;
        (host, result.map(|found| found.iter().map(|address| address.ip().to_string()).collect()))
    });
    join_all(lookups).await.into_iter().collect()
}

/// Looks up `host` until that succeeds. After [`LOOKUP_TIMEOUT`], returns the last error.
async fn resolve_with_retries(host: &str) -> Result<Vec<SocketAddr>, String> {
    let mut result = Err(format!("lookup {host}: i/o timeout"));
    let attempts = async {
        loop {
            result = resolve_host(host, 0).await;
            let Err(error) = &result else { break };
            tracing::warn!(host, "retry-interval" = "1s", error, "failed to resolve URL Host");
            sleep(LOOKUP_PAUSE).await;
        }
    };
    // The last error stays in `result`.
    let _ = timeout(LOOKUP_TIMEOUT, attempts).await;
    result
}

/// Looks up the hosts that requests to `urls` will dial, and waits at most [`LOOKUP_TIMEOUT`] for the answers.
///
/// Call it before a request that is not repeated. A slow first lookup would use up that request's timeout, but a dial
/// hardly waits for a name that has a last good answer.
#[cfg_attr(fuzzing, allow(dead_code))]
pub(crate) async fn look_up_ahead(urls: &[String]) {
    let lookups = join_all(urls.iter().map(|url| look_up_first_hop(url)));
    let _ = timeout(LOOKUP_TIMEOUT, lookups).await;
}

/// Looks up the host of `url`, or that of its HTTP proxy. Errors are ignored, because the dial reports them.
async fn look_up_first_hop(url: &str) {
    let Ok(url) = Url::parse(url) else { return };
    if url.scheme().is_unix() {
        return;
    }
    let first_hop = match Proxy::for_http(url.scheme(), url.address()) {
        Ok(Some(proxy)) => proxy.address(),
        Ok(None) => url.address().to_owned(),
        Err(_) => return,
    };
    let _ = resolve_for_dial(&first_hop).await;
}

/// Registers this member with the discovery registry and waits until all initial members have registered. Stores the
/// resulting initial cluster and its token in `config`.
async fn register(config: &mut Config, again: bool) -> Result<(), JoinError> {
    let discovery = &config.discovery;
    let token = if discovery.url.is_empty() { &discovery.registry.token } else { &discovery.url };
    let urls: Vec<String> = config.advertise_peer.iter().map(Url::to_string).collect();
    // The member registers under the id that it has in a cluster of itself alone.
    let alone = BTreeMap::from([(config.name.clone(), urls.clone())]);
    let roster = Roster::initial(&alone, token).map_err(|error| error.to_string())?;
    let me: String = roster.members().map(|member| member.id.to_string()).collect();
    let pairs = urls.iter().map(|url| format!("{}={url}", config.name)).collect::<Vec<_>>().join(",");

    let cluster = if discovery.url.is_empty() {
        join(&mut v3::Cluster::new(&discovery.registry)?, &me, &pairs).await?
    } else {
        let mut directory = v2::Directory::new(&discovery.url, &discovery.proxy, &me, again)?;
        join(&mut directory, &me, &pairs).await?
    };
    config.initial_cluster_token = token.clone();
    config.initial_cluster = cluster;
    Ok(())
}

/// Sets the initial cluster in `config` from the SRV records of the `--discovery-srv` domain. Members with and without
/// TLS may be mixed.
async fn discover_by_srv(config: &mut Config) -> Result<(), String> {
    let mut own = Vec::new();
    for url in &config.advertise_peer {
        own.push(OwnUrl { url: url.clone(), addresses: resolver::resolve(url.host_port()).await? });
    }

    let mut found = Vec::new();
    let mut errors = Vec::new();
    for scheme in [Scheme::Https, Scheme::Http] {
        let service = srv::service("etcd-server", scheme.is_tls(), &config.discovery.srv_name);
        let members = match look_up_srv_peers(&service, &config.discovery.srv).await {
            Ok(peers) => names::members(&service, scheme, &peers, &config.name, &own),
            Err(error) => Err(error),
        };
        match members {
            Ok(members) => found.extend(members),
            Err(error) => errors.push(format!("error querying DNS SRV records for _{service} {error}")),
        }
    }
    if found.is_empty() {
        return Err(errors.join("; "));
    }
    tracing::info!(cluster = found.join(","), "got bootstrap from DNS for etcd-server");

    let mut own_urls = Vec::new();
    for pair in &found {
        if let Some((name, url)) = pair.split_once('=')
            && name == config.name
            && let Ok(url) = Url::parse(url)
        {
            own_urls.push(url);
        }
    }
    if own_urls.is_empty() {
        return Err(format!("cannot find local etcd member {:?} in SRV records", config.name));
    }
    // Advertise the same addresses under the host names that all members get from the SRV records.
    if own_urls.len() == config.advertise_peer.len() {
        config.advertise_peer = own_urls;
    }
    config.initial_cluster = found.join(",");
    Ok(())
}

/// Looks up the SRV records of `service` in `domain` and resolves their targets. Skips targets that don't resolve, and
/// fails if none is left.
async fn look_up_srv_peers(service: &str, domain: &str) -> Result<Vec<Peer>, String> {
    let mut peers = Vec::new();
    let mut last_error = String::new();
    for target in srv::lookup(service, domain).await? {
        // The trailing dot stops the resolver from applying its search list to the name.
        match resolve_host(&format!("{}.", target.host), target.port).await {
            Ok(addresses) => peers.push(Peer { host: target.address(), addresses }),
            Err(error) => last_error = error,
        }
    }
    if peers.is_empty() { Err(last_error) } else { Ok(peers) }
}
