//! Decides at startup whether the server process runs as a member or as a v2 proxy, and runs the proxy.
//!
//! A data directory that has been used before keeps its role. The flags decide only for a fresh data directory.

use std::{path::PathBuf, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::join_all};

use super::{cluster::Cluster, director::Director, forward::Forwarder};
use crate::{
    error::Fault,
    server::{
        managed,
        member::StopReason,
        net::Tls,
        ports::{
            http::{Access, Origins},
            listen::{self, ServeOptions},
            proxy_ports::{ProxyPorts, ProxySockets},
            slots::SlotPool,
        },
        process::{
            notify,
            serve::{Served, serve_with},
            signals,
        },
        settings::{Config, Extensions, SetLevel, TlsFiles, V2ProxyMode, V2ProxyOptions},
    },
    storage::Paths,
};

/// How long in-flight requests may continue after the v2 proxy receives a stop signal. Open v2 watches always use the
/// whole period.
const GRACE: Duration = Duration::from_secs(1);

/// Runs the server process until it stops: as a v2 proxy if the data directory, `--proxy` or `--discovery-fallback`
/// calls for one, and otherwise as a member. `managed` is true for `kontiki managed`, which never runs as a proxy.
pub(crate) async fn serve(
    config: Config,
    extensions: Extensions,
    set_level: SetLevel,
    managed: bool,
) -> Served {
    let data = config.data_dir.display();
    let options = extensions.proxy.clone();
    let was_member = Paths::new(&config.data_dir, None).member.exists();
    let was_proxy = directory(&config).exists();
    let proxy_requested = options.mode != V2ProxyMode::Off;
    if was_member && was_proxy {
        let message = format!(
            "invalid datadir; both member and proxy directories exist in {data}: remove {data}/proxy, which has no keys"
        );
        return Err(Fault::Refused(message).into());
    }
    if managed && (was_proxy || proxy_requested) {
        let message = format!(
            "managed membership needs a member: leave out --proxy, and remove {} if it exists",
            directory(&config).display()
        );
        return Err(Fault::Refused(message).into());
    }
    if managed {
        return managed::process::serve(config, extensions, set_level).await;
    }

    if was_member && proxy_requested {
        tracing::warn!("data-dir" = %data, "--proxy is ignored: the data directory is a member's");
    }
    if was_proxy {
        tracing::info!("data-dir" = %data, "dir-type" = "proxy", "server has been already initialized");
    } else if was_member || !proxy_requested {
        let may_fall_back = !was_member && options.may_run(&config);
        match serve_with(config.clone(), extensions, set_level, None).await {
            Err(StopReason::ClusterFull(fault)) if may_fall_back => {
                tracing::warn!(error = %fault, "discovery cluster is full, falling back to proxy");
            }
            served => return served,
        }
    }
    Ok(run(&config, options).await?)
}

fn directory(config: &Config) -> PathBuf {
    config.data_dir.join("proxy")
}

/// Runs the v2 proxy until a stop signal arrives, and returns the signal's number.
async fn run(config: &Config, options: V2ProxyOptions) -> Result<i32, Fault> {
    tracing::info!("v2 API proxy starting");
    let read_only = options.mode == V2ProxyMode::ReadOnly;
    let signal = signals().shared();
    let (listeners, cluster, director) = tokio::select! {
        biased;
        number = signal.clone() => return Ok(number),
        started = start(config, options) => started?,
    };

    let access = Access { cors: config.cors.clone(), hosts: config.host_whitelist.clone() };
    let origins = Origins::of(config, false);
    let service = Forwarder::service(Arc::clone(&director), access, origins, read_only);
    let options = ServeOptions { grace: GRACE, ..listeners.options };
    let slot_pool = SlotPool::new(options.connections_max, listeners.ports.len());
    let mut servers = Vec::new();
    for port in listeners.ports {
        let stopped = signal.clone().map(drop);
        servers.push(listen::serve_http(port, slot_pool.for_port(), service.clone(), options, stopped));
    }
    let serving = tokio::spawn(join_all(servers));
    for url in &config.listen_client {
        tracing::info!(host = %url, "v2 proxy started listening on client requests");
    }
    notify("READY=1");

    let number = tokio::select! {
        biased;
        number = signal => number,
        never = director.follow(cluster) => match never {},
    };
    notify("STOPPING=1");
    // Joining fails only after a panic, which has already ended the process.
    let _ = serving.await;
    Ok(number)
}

/// Binds the v2 proxy's ports and fetches the members' endpoints once. It succeeds even if the cluster is not up yet.
async fn start(
    config: &Config,
    options: V2ProxyOptions,
) -> Result<(ProxyPorts, Cluster, Arc<Director>), Fault> {
    let dir = directory(config);
    let tls = Tls::new(files_for_members(config), config.tls.clone());
    tls.load().map_err(|error| Fault::Refused(error.to_string()))?;
    let listeners = ProxySockets::bind(config).await?.secure(&dir)?;
    let mut cluster = Cluster::open(&dir, config, Arc::clone(&listeners.peer_tls)).await?;
    let director = Arc::new(Director::new(Arc::new(tls), options));
    director.refresh(&mut cluster).await;
    Ok((listeners, cluster, director))
}

/// Returns the TLS files with which the v2 proxy connects to the members' client URLs. As in etcd, a proxy without
/// `--cert-file` uses the peer TLS files.
fn files_for_members(config: &Config) -> TlsFiles {
    let client = &config.client_tls;
    let peer = &config.peer_tls;
    let mut files =
        if client.cert.is_empty() && client.client_cert.is_empty() { peer.clone() } else { client.clone() };
    if files.trusted_ca.is_empty() {
        files.trusted_ca.clone_from(&client.trusted_ca);
    }
    // The server name that `--discovery-srv` implies applies only to peer URLs.
    TlsFiles { trust_any: client.auto, server_name: String::new(), ..files }
}
