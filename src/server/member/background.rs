//! The background tasks of a running member, which `start` spawns. They publish its name and client URLs, set the
//! cluster version, run auto-compaction, and delete compacted revisions from the backend.

use std::{sync::Arc, time::Duration};

use super::{
    blocking_pool::BlockingPool,
    context::{Handle, Shared},
    jobs::MaintenanceJob,
    stop_reason::StopReason,
};
use crate::{
    auth::Who,
    error::Fault,
    membership::Roster,
    mvcc::Hashing,
    node::{Compactor, Retention},
    runtime::{Clock, PeerNet, Runtime},
    server::{
        api::{
            LocalMember as _, Requester,
            version::{self, Step, Version},
        },
        settings::MemberOptions,
    },
    state::{Command, State},
    storage::Backend,
    types::NodeId,
};

/// How long a background task waits before it retries a proposal.
const RETRY: Duration = Duration::from_millis(500);

/// The etcd cluster version that a Kontiki leader proposes for a cluster that has none yet.
pub(crate) const CLUSTER_VERSION: &str = "3.5.0";

/// Proposes this member's name and client URLs whenever the member list shows different ones. One check at startup is
/// not enough: the log may hold values that an earlier start published with other flags, and those are applied later.
pub(crate) async fn publish<R: Runtime>(handle: Handle<R>) {
    let id = handle.shared.me;
    let settings = &handle.shared.settings;
    let mut views = handle.shared.facts.views();
    while views.wait_for(|view| must_publish(&view.roster, id, settings)).await.is_ok() {
        // A rejected proposal is retried. There may be no leader, or a learner may not be known yet.
        handle.announce().await;
        handle.sleep(RETRY).await;
    }
}

/// Returns whether `roster` lacks the current name and client URLs of the member `me`, which is not removed.
fn must_publish(roster: &Roster, me: NodeId, options: &MemberOptions) -> bool {
    match roster.member(me) {
        Some(listed) => listed.name != options.name || listed.client_urls != options.client_urls,
        None => !roster.is_removed(me),
    }
}

/// Runs the tasks that set the initial cluster version and carry out downgrades.
pub(crate) async fn decide_version<R: Runtime>(handle: Handle<R>) {
    futures_util::future::join(set_initial_version(&handle), monitor_downgrade(&handle)).await;
}

/// Proposes the cluster's version whenever this member leads and no version is set.
async fn set_initial_version<R: Runtime>(handle: &Handle<R>) {
    let mut leader = handle.shared.facts.leader.subscribe();
    while leader.wait_for(|leader| *leader == Some(handle.shared.me)).await.is_ok() {
        if handle.shared.facts.view().roster.version().is_some() {
            return;
        }
        let _ = handle.propose(Who::default(), Command::SetClusterVersion(CLUSTER_VERSION.into())).await;
        handle.sleep(RETRY).await;
    }
}

fn cluster_version(roster: &Roster) -> Option<Version> {
    roster.version().and_then(Version::of_target)
}

/// Returns whether a downgrade is enabled, or has left the cluster version below the oldest supported one.
fn is_downgrading(roster: &Roster) -> bool {
    roster.downgrade_target().is_some()
        || cluster_version(roster).is_some_and(|version| version < Version::OLDEST)
}

/// Advances an enabled cluster downgrade, by proposing the lower cluster version and then the end of the downgrade.
/// Followers run this, too, because their leader may run etcd: see [`version::next_step`].
async fn monitor_downgrade<R: Runtime>(handle: &Handle<R>) {
    const WARN_EVERY_MS: u64 = 60_000;
    let Shared { facts, peers, me, runtime, .. } = &*handle.shared;
    let mut views = facts.views();
    let mut warn_at = runtime.clock().now();
    while views.wait_for(|view| is_downgrading(&view.roster)).await.is_ok() {
        handle.sleep(RETRY).await;
        let others: Vec<NodeId> = facts.view().roster.members().map(|m| m.id).filter(|id| id != me).collect();
        let mut etcd_versions = Vec::new();
        for id in others {
            if peers.capabilities(id).runs_kontiki {
                continue;
            }
            let version = peers.server_version(id).await;
            etcd_versions.push(version.as_deref().and_then(Version::of_target));
        }

        // A member that is replaying its log sees downgrades that have already finished.
        if handle.read_barrier().await.is_err() {
            continue;
        }
        let view = facts.view();
        let Some(cluster) = cluster_version(&view.roster) else { continue };
        let target = view.roster.downgrade_target().and_then(Version::of_target);
        let (command, message) = match version::next_step(cluster, target, &etcd_versions) {
            Step::Set(version) => {
                (Command::SetClusterVersion(version.to_string()), "updated cluster version")
            }
            Step::Finish => (
                Command::SetDowngrade { enabled: false, version: String::new() },
                "the cluster has been downgraded",
            ),
            Step::Unsupported if runtime.clock().now() >= warn_at => {
                warn_at = runtime.clock().now().after(WARN_EVERY_MS);
                tracing::warn!(
                    "a downgrade is enabled, but can't downgrade below 3.5 while a member runs Kontiki: run `etcdctl downgrade cancel`"
                );
                continue;
            }
            Step::Unsupported | Step::Wait => continue,
        };
        if handle.propose(Who::default(), command).await.is_ok() {
            tracing::info!(cluster_version = facts.view().roster.version(), "{message}");
        }
    }
}

/// Runs the auto-compaction task, which proposes compactions according to `--auto-compaction-retention`.
pub(crate) async fn auto_compact<R: Runtime>(handle: Handle<R>, retention: Retention) {
    let clock = handle.shared.runtime.clock();
    let mut compactor = Compactor::new(retention, clock.now());
    let Some(every) = compactor.every() else { return };
    loop {
        clock.sleep(every).await;
        let leads = *handle.shared.facts.leader.borrow() == Some(handle.shared.me);
        // Read the revision before the time: a delay in between must not make the revision seem older than it is.
        let revision = handle.shared.state().store().revision();
        if let Some(revision) = compactor.sample(clock.now(), revision, leads) {
            // If this compaction is rejected, or lost with its leader, the next one covers it.
            if let Err(refusal) = handle.propose(Who::default(), Command::Compact { revision }).await {
                tracing::warn!(%revision, %refusal, "failed auto compaction");
            }
        }
    }
}

/// Removes compacted revisions from the backend, step by step. Revisions that a reader still needs stay until the
/// reader is done.
pub(crate) async fn compact<R: Runtime>(shared: Arc<Shared<R>>) {
    let mut requested_revision = shared.facts.requested_compaction.subscribe();
    let clock = shared.runtime.clock();
    let mut began = clock.micros();
    // A step blocks: the backend reads each row that it deletes, to count its bytes.
    let worker = BlockingPool::start(&shared.runtime, "compactor", 1, 1);
    loop {
        let start = clock.micros();
        let state = shared.state();
        let store = state.store();
        let member = shared.clone();
        let stepped = state.clone();
        let step = move || Some(compact_step(&member, &stepped));
        let Ok(progress) = worker.run(Requester::default(), step).await else { return };
        match progress {
            // A hashing step only reads, so it needs no pause to let writes through.
            Ok(Progress::Hashed) => {}
            Ok(Progress::Removed) => {
                shared.stats.compaction_pause_time.observe(clock.micros().saturating_sub(start) as f64);
                clock.sleep(shared.settings.compaction_pause).await;
            }
            Ok(Progress::Idle) if store.compaction_finished() < store.compacted() => {
                // Readers still need the remaining revisions. Wait for them, or for another compaction or an installed
                // snapshot.
                let compactable = std::future::poll_fn(|context| store.poll_compactable(context));
                tokio::select! {
                    biased;
                    changed = requested_revision.changed() => if changed.is_err() { return },
                    () = compactable => {}
                }
            }
            Ok(Progress::Idle) => {
                let finished = store.compaction_finished();
                let finished_before = shared.facts.compacted.send_replace(finished);
                if finished > finished_before {
                    let took = clock.micros().saturating_sub(began);
                    shared.stats.compaction_total_time.observe(took as f64);
                    shared.stats.compaction_last.set(clock.unix_millis() / 1000);
                    tracing::info!(
                        compact_revision = %finished,
                        took = ?Duration::from_micros(took),
                        "finished scheduled compaction"
                    );
                    let _ = shared.maintenance.send(MaintenanceJob::Compacted);
                }
                drop(state);
                if requested_revision.changed().await.is_err() {
                    return;
                }
                began = clock.micros();
            }
            Err(fault) => {
                shared.exits.report(StopReason::of_backend(fault));
                return;
            }
        }
    }
}

/// The outcome of one compaction step: it hashed revisions, deleted revisions, or had nothing to do.
enum Progress {
    Hashed,
    Removed,
    Idle,
}

/// Runs the next step of a compaction, and writes its deletions to the backend.
fn compact_step<R: Runtime>(shared: &Shared<R>, state: &State<R::Backend>) -> Result<Progress, Fault> {
    let clock = shared.runtime.clock();
    let start = clock.micros();
    let hashing = if shared.settings.integrity.compact_check { Hashing::Always } else { Hashing::IfCheap };
    match state.store().compact_step_with(shared.settings.compaction_batch, hashing)? {
        None => Ok(Progress::Idle),
        Some((batch, _)) if batch.is_empty() => Ok(Progress::Hashed),
        Some((batch, lengths)) => {
            shared.stats.index_compaction_time.observe(clock.micros().saturating_sub(start) as f64);
            shared.stats.compaction_keys.add(batch.deletes());
            state.tables().write_with_lengths(batch, &lengths)?;
            Ok(Progress::Removed)
        }
    }
}
