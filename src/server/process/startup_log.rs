//! The messages that a server logs when it starts: its configuration, and the same lines as etcd, because scripts wait
//! for them.

use std::time::Duration;

use super::production::Production;
use crate::{
    go,
    membership::urls::Url,
    server::{
        api::{Header, LocalMember as _},
        backup::store,
        console,
        member::Handle,
        settings::{Config, Extensions, config::VERSION},
    },
};

/// Logs Kontiki's version, the etcd version that it reports, and the main settings in effect.
pub(super) fn settings(config: &Config, extensions: &Extensions) {
    tracing::info!(
        version = VERSION,
        etcd_version = extensions.reported_version.as_str(),
        name = config.name,
        heartbeat_interval = go::format_duration(Duration::from_millis(config.heartbeat_ms)),
        election_timeout = go::format_duration(Duration::from_millis(config.election_ms)),
        pre_vote = config.pre_vote,
        snapshot_count = config.snapshot_count,
        snapshot_catchup_entries = config.snapshot_catchup_entries,
        max_wals = config.wals_max,
        max_snapshots = config.snapshots_max,
        max_learners = config.learners_max,
        quota_backend_bytes = config.quota_bytes(),
        max_request_bytes = config.request_bytes_max,
        auto_compaction_mode = config.auto_compaction_mode,
        auto_compaction_retention = config.auto_compaction_retention,
        enable_v2 = extensions.v2.enabled,
        v2_deprecation = extensions.v2.stage(config).name(),
        "starting Kontiki"
    );
    store::log_settings(extensions);
}

/// Logs where the server listens. Clients that connect wait until the member is ready.
pub(super) fn addresses(handle: &Handle<Production>, config: &Config, extensions: &Extensions) {
    for url in &config.listen_peer {
        tracing::info!(address = url.address(), "serving peer traffic");
    }
    for url in &config.listen_metrics {
        tracing::info!(address = %url, "serving metrics");
    }
    tracing::info!(
        local_member_id = %handle.header().member,
        listen_peer_urls = texts(&config.listen_peer).join(","),
        initial_advertise_peer_urls = texts(&config.advertise_peer).join(","),
        listen_client_urls = texts(&config.listen_client).join(","),
        advertise_client_urls = texts(&config.advertise_client).join(","),
        listen_metrics_urls = texts(&config.listen_metrics).join(","),
        "now serving peer/client/metrics"
    );
    if extensions.enable_console {
        for address in console::addresses(config) {
            tracing::info!(address, "serving the console");
        }
    }
}

/// Logs the name and the client URLs that the cluster lists for this member.
pub(super) fn published(handle: &Handle<Production>) {
    let Header { member, cluster, .. } = handle.header();
    let Some(me) = handle.members_known().into_iter().find(|listed| listed.id == member) else { return };
    tracing::info!(
        local_member_id = %member,
        local_member_attributes = format!("{{Name:{} ClientURLs:[{}]}}", me.name, me.client_urls.join(" ")),
        cluster_id = %cluster,
        "published local member to cluster through raft"
    );
}

pub(super) fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(ToString::to_string).collect()
}
