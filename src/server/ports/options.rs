//! Turns a [`Config`] into the options of the member and of its listeners.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{files::Connections, listen::ServeOptions, memory_limit::memory_limit, startup_log::texts};
use crate::{
    error::Fault,
    runtime::{IntegrityOptions, MemoryBudget, Part},
    server::{
        member::{jwt, repair},
        settings::{Bcrypt, Config, Extensions, Limits, MemberOptions, Tuning, config::InitialState, gates},
    },
    storage::{OsDisk, Paths, wal},
};

pub(super) fn peer_options(connections: Connections) -> ServeOptions {
    ServeOptions {
        write_timeout: Some(Duration::from_secs(5)),
        grace: Duration::from_millis(100),
        connections_max: connections.peers_max,
        ..ServeOptions::default()
    }
}

/// etcd's rule if the flag is not given.
const PING_TIME_MIN: Duration = Duration::from_secs(300);

pub(super) fn client_options(config: &Config, connections: Connections) -> ServeOptions {
    let ports = config.listen_client.len() + config.listen_client_http.len() + config.listen_metrics.len();
    let ping_time_min = config.keepalive.min_time;
    ServeOptions {
        concurrent_streams_max: config.concurrent_streams_max,
        ping_time_min: Some(if ping_time_min.is_zero() { PING_TIME_MIN } else { ping_time_min }),
        connections_max: connections.clients_max / ports.max(1),
        keepalive_interval: (!config.keepalive.interval.is_zero()).then_some(config.keepalive.interval),
        keepalive_timeout: config.keepalive.timeout,
        ..ServeOptions::default()
    }
}

/// The budget that the flag gives, or else the default for this process.
pub(super) fn memory_budget(extensions: &Extensions) -> MemoryBudget {
    let limit = memory_limit();
    let budget = match extensions.memory_budget_bytes {
        0 => MemoryBudget::within(limit),
        bytes => MemoryBudget::of(bytes),
    };
    let (budget_bytes, limit_bytes) = (budget.bytes(), limit);
    if limit.is_some_and(|limit| limit <= budget_bytes) {
        tracing::warn!(
            budget_bytes,
            limit_bytes,
            "the memory budget leaves nothing of this process's memory limit, so the kernel may kill it: lower \
             --memory-budget-bytes, or raise the limit"
        );
    } else {
        tracing::info!(budget_bytes, limit_bytes, "set the memory budget");
    }
    budget
}

/// The options of checks, with what the feature gates switch on.
pub(super) fn integrity_options(config: &Config, extensions: &Extensions) -> IntegrityOptions {
    let mut options = extensions.integrity;
    options.initial_check |= config.gates.enabled(gates::INITIAL_CORRUPT_CHECK);
    options.compact_check |= config.gates.enabled(gates::COMPACT_HASH_CHECK);
    if options.compact_check_interval.is_zero() {
        options.compact_check_interval = IntegrityOptions::default().compact_check_interval;
    }
    options
}

/// Whether the data directory has a member, whatever the flags say about the cluster.
pub(super) fn has_member(config: &Config) -> Result<bool, Fault> {
    let paths = Paths::new(&config.data_dir, config.wal_dir.as_deref());
    Ok(wal::exists(&OsDisk, &paths.wal)? || repair::is_marked(&OsDisk, &paths))
}

/// Turns the flags into the options of the member.
pub(super) fn member_options(config: &Config, memory: MemoryBudget) -> Result<MemberOptions, Fault> {
    let cluster = match config.initial_members() {
        Ok(members) => members,
        // A member that has data does not need them.
        Err(_) if has_member(config)? => BTreeMap::new(),
        Err(error) => return Err(Fault::Refused(error.to_string())),
    };
    let limits = Limits {
        request_bytes_max: config.request_bytes_max as usize,
        txn_ops_max: config.txn_ops_max,
        quota_bytes_max: config.quota_bytes(),
        lease_ttl_min: crate::lease::ttl_min(config.election_ms),
        leaderless_max: Duration::from_millis(3 * config.election_ms),
        slow_request: config.warn_unary,
        range_bytes_max: memory.share(Part::Requests),
        ..Limits::default()
    };
    let (usual, values) = (Tuning::default(), memory.share(Part::Values));
    let tuning = Tuning {
        values_bytes_max: values,
        unread_bytes_max: values / 4,
        inflight_bytes_max: usual.inflight_bytes_max.min(memory.share(Part::Log) / 4),
        ..usual
    };
    let defaults = MemberOptions::new(&config.name, config.data_dir.clone());
    Ok(MemberOptions {
        wal_dir: config.wal_dir.clone(),
        peer_urls: texts(&config.advertise_peer),
        client_urls: texts(&config.advertise_client),
        cluster,
        cluster_given: ["initial-cluster", "initial-cluster-token"]
            .iter()
            .any(|flag| config.given.contains(flag)),
        own_names: !config.discovery.srv.is_empty(),
        token: config.initial_cluster_token.clone(),
        existing: config.initial_state == InitialState::Existing,
        force_new_cluster: config.force_new_cluster,
        tick_ms: config.heartbeat_ms,
        election_ticks: config.election_ticks(),
        pre_vote: config.pre_vote,
        snapshot_entries: config.snapshot_count,
        catchup_entries: config.snapshot_catchup_entries,
        limits,
        tuning,
        strict_reconfig_check: config.strict_reconfig_check,
        learners_max: config.learners_max,
        retention: config.auto_compaction().map_err(|e| Fault::Refused(e.to_string()))?,
        watch_progress: config.watch_progress_interval,
        compaction_batch: config.compaction_batch,
        compaction_pause: config.compaction_sleep,
        wals_max: config.wals_max as usize,
        snapshots_max: config.snapshots_max as usize,
        token_signer: jwt::of_flag(&config.auth_token)?,
        token_ttl: config.auth_token_ttl,
        slow_apply: config.warn_apply,
        readers: std::thread::available_parallelism().map_or(1, |processors| (processors.get() / 2).max(1)),
        password_hasher: Arc::new(Bcrypt(u32::try_from(config.bcrypt_cost).unwrap_or(u32::MAX))),
        ..defaults
    })
}
