//! Finds the initial members on behalf of a proxy. It uses the same discovery sources as a member, but only reads them
//! and never registers.

use super::{
    service::{JoinError, observe},
    srv, v2, v3,
};
use crate::{error::Fault, server::settings::Config};

/// Returns the sorted peer URLs of the initial members; the list is never empty. With a discovery registry, waits until
/// all members have registered.
pub(crate) async fn peer_urls(config: &Config) -> Result<Vec<String>, Fault> {
    let mut config = config.clone();
    if let Some(cluster) = discover(&config).await.map_err(setup_error)? {
        config.initial_cluster = cluster;
    }
    let members = config.initial_members().map_err(|error| Fault::Refused(error.to_string()))?;
    let mut urls: Vec<String> = members.into_values().flatten().collect();
    if urls.is_empty() {
        return Err(setup_error(JoinError::Other("--initial-cluster names no member".into())));
    }
    urls.sort();
    Ok(urls)
}

fn setup_error(error: JoinError) -> Fault {
    Fault::Refused(format!("error setting up initial cluster: {error}"))
}

/// Runs the configured discovery and returns the result in the format of `--initial-cluster`. Returns `None` if no
/// discovery is configured.
async fn discover(config: &Config) -> Result<Option<String>, JoinError> {
    let discovery = &config.discovery;
    let cluster = if !discovery.url.is_empty() {
        observe(&mut v2::Directory::new(&discovery.url, &discovery.proxy, "", false)?).await?
    } else if discovery.has_registry() {
        observe(&mut v3::Cluster::new(&discovery.registry)?).await?
    } else if !discovery.srv.is_empty() {
        look_up(&discovery.srv, &discovery.srv_name).await?
    } else {
        return Ok(None);
    };
    Ok(Some(cluster))
}

async fn look_up(domain: &str, suffix: &str) -> Result<String, String> {
    let mut found = Vec::new();
    let mut errors = Vec::new();
    for (scheme, tls) in [("https", true), ("http", false)] {
        let service = srv::service("etcd-server", tls, suffix);
        match srv::lookup(&service, domain).await {
            Ok(targets) => {
                found.extend(targets.iter().map(|target| format!("peer={scheme}://{}", target.address())))
            }
            Err(error) => errors.push(format!("error querying DNS SRV records for _{service} {error}")),
        }
    }
    if found.is_empty() { Err(errors.join("; ")) } else { Ok(found.join(",")) }
}
