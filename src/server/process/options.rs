//! Translates the operator's [`Config`] and [`Extensions`] into the [`Settings`] that a member starts with. It also
//! determines the memory budget, from which several limits are derived.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::startup_log::texts;
use crate::{
    archive::Archive,
    error::Fault,
    runtime::{IntegrityOptions, MemoryBudget, Part},
    server::{
        inspect::memory_limit,
        integrity::repair,
        member::jwt,
        settings::{
            Bcrypt, Config, Extensions, Limits, MemberOptions, Settings, Tuning, config::InitialState, gates,
        },
    },
    storage::{OsDisk, Paths, wal},
};

/// Returns and logs the memory budget: the value of `--memory-budget-bytes`, or else a default derived from the
/// process's memory limit.
pub(super) fn memory_budget(extensions: &Extensions) -> MemoryBudget {
    let limit_bytes = memory_limit();
    let budget = match extensions.memory_budget_bytes {
        0 => MemoryBudget::within(limit_bytes),
        bytes => MemoryBudget::of(bytes),
    };
    let budget_bytes = budget.bytes();
    if limit_bytes.is_some_and(|limit| limit <= budget_bytes) {
        tracing::warn!(
            budget_bytes,
            limit_bytes,
            "the memory budget leaves nothing of this process's memory limit, so the kernel may kill it: lower \
             --memory-budget-bytes to half of the limit, which must be at least 128 MiB"
        );
    } else {
        tracing::info!(budget_bytes, limit_bytes, "set the memory budget");
    }
    budget
}

/// Returns the options for the member's consistency checks, including the checks that etcd's feature gates enable.
fn integrity_options(config: &Config, extensions: &Extensions) -> IntegrityOptions {
    let mut options = extensions.integrity;
    options.initial_check |= config.gates.enabled(gates::INITIAL_CORRUPT_CHECK);
    options.compact_check |= config.gates.enabled(gates::COMPACT_HASH_CHECK);
    if options.compact_check_interval.is_zero() {
        options.compact_check_interval = IntegrityOptions::default().compact_check_interval;
    }
    options
}

/// Returns whether the data directory already belongs to a member (it has a WAL or a repair marker), regardless of the
/// flags about the initial cluster.
pub(super) fn has_member(config: &Config) -> Result<bool, Fault> {
    let paths = Paths::new(&config.data_dir, config.wal_dir.as_deref());
    Ok(wal::exists(&OsDisk, &paths.wal)? || repair::is_marked(&OsDisk, &paths))
}

/// Builds the member's settings from the configuration. Call it once the initial cluster is known, that is, after
/// discovery.
pub(super) fn settings(
    config: &Config,
    extensions: &Extensions,
    memory: MemoryBudget,
    archive: Option<Archive>,
) -> Result<Settings, Fault> {
    let integrity = integrity_options(config, extensions);
    let Extensions { leader_priority, reported_version, on_trial, .. } = *extensions;
    Ok(Settings {
        leader_priority,
        reported_version,
        on_trial,
        peer_urls_given: config.given.contains("initial-advertise-peer-urls"),
        memory,
        integrity,
        archive,
        ..member_options(config, memory)?.into()
    })
}

fn member_options(config: &Config, memory: MemoryBudget) -> Result<MemberOptions, Fault> {
    let cluster = match config.initial_members() {
        Ok(members) => members,
        // A member that has data does not need the initial members.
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

    let default_tuning = Tuning::default();
    let values_bytes = memory.share(Part::Values);
    let tuning = Tuning {
        values_bytes_max: values_bytes,
        unread_bytes_max: values_bytes / 4,
        inflight_bytes_max: default_tuning.inflight_bytes_max.min(memory.share(Part::Log) / 4),
        ..default_tuning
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
