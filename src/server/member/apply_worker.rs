//! The apply worker, which receives committed entries from the driver. It applies them to the state machine, writes the
//! backend, publishes the new state to readers, and then reports back to the driver.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tokio::sync::mpsc;

use super::{
    context::{Shared, View},
    deferred_reads::Reads,
    driver::{ReportRoute, Reports},
    hooks::CheckView,
    jobs::ApplyJob,
    roster_log, slow, space,
    stats::GaugeGuard,
    stop_reason::StopReason,
    watch_worker::HubJob,
};
use crate::{
    error::Fault,
    membership::{Member, Roster},
    mvcc::SavedIndexName,
    node::{Event, Report},
    raft::{Entry, Snapshot},
    runtime::{Clock, Part, PeerNet, Runtime, purge_allocator},
    state::{AlarmKind, Applied, Check, Machine},
    storage::{Backend, index_file, snapshot_body},
    sync::lock,
    table::Batch,
    types::NodeId,
    wire,
};

/// The state of the apply worker: the state machine, and the handles through which it publishes its results.
pub(crate) struct ApplyWorker<R: Runtime> {
    pub machine: Machine<R::Backend>,
    pub shared: Arc<Shared<R>>,
    pub driver: Reports<R>,
    /// The approximate maximum number of entries in one apply batch. The limit keeps readers and clients from waiting
    /// for the whole of a long backlog.
    pub run_entries_max: usize,
    /// The duration above which an apply batch is logged as slow.
    pub slow_threshold: Duration,
    /// Asks the task in `retirement` to free the key index. The task responds with [`ApplyJob::Resume`].
    pub retirement: mpsc::UnboundedSender<()>,
    pub pending_install: Option<PendingInstall<R>>,
    /// Whether the apply worker has hit a fatal error. It applies nothing after that.
    pub failed: bool,
}

/// A snapshot that waits until the old key index has been freed; see `retirement`.
pub(crate) struct PendingInstall<R: Runtime> {
    snapshot: Snapshot,
    /// The jobs that have arrived after the snapshot, in order.
    later_jobs: VecDeque<ApplyJob<R>>,
}

impl<R: Runtime> ApplyWorker<R> {
    /// Runs the apply worker's jobs in order, and merges consecutive entries into one apply batch.
    pub fn work(&mut self, jobs: Vec<ApplyJob<R>>) {
        let mut batch = Vec::new();
        let mut jobs = VecDeque::from(jobs);
        while let Some(job) = jobs.pop_front() {
            if let Some(pending) = &mut self.pending_install
                && !matches!(job, ApplyJob::Resume)
            {
                pending.later_jobs.push_back(job);
                continue;
            }
            match job {
                ApplyJob::Apply(entries) => {
                    batch.extend(entries);
                    if batch.len() < self.run_entries_max {
                        continue;
                    }
                    self.run_unless_failed(|worker| worker.apply(&std::mem::take(&mut batch)));
                }
                ApplyJob::Install(snapshot) => {
                    self.run_unless_failed(|worker| worker.apply(&std::mem::take(&mut batch)));
                    self.begin_install(snapshot);
                }
                ApplyJob::Resume => {
                    let mut pending = self.pending_install.take().expect("no install to resume");
                    self.run_unless_failed(|worker| worker.install(&pending.snapshot));
                    pending.later_jobs.append(&mut jobs);
                    jobs = pending.later_jobs;
                }
                #[cfg(feature = "internals")]
                ApplyJob::AuditNode(done) => {
                    let mut waiting = None;
                    if !self.failed {
                        self.driver.inspect(|node| {
                            node.audit(&self.machine);
                            waiting = Some(node.waiting_requests());
                        });
                    }
                    let _ = done.send(waiting);
                }
                ApplyJob::Inspect(inspect) => {
                    self.run_unless_failed(|worker| worker.apply(&std::mem::take(&mut batch)));
                    // After a fatal error the state machine may be in the middle of a batch.
                    if !self.failed {
                        inspect(&self.machine);
                    }
                }
            }
        }
        self.run_unless_failed(|worker| worker.apply(&batch));
    }

    /// Runs `act`, unless the worker has already failed. An error from `act` stops the member.
    fn run_unless_failed(&mut self, act: impl FnOnce(&mut Self) -> Result<(), Fault>) {
        if self.failed {
            return;
        }
        if let Err(fault) = act(self) {
            self.failed = true;
            self.shared.exits.report(StopReason::of_backend(fault));
        }
    }

    /// Applies committed entries and publishes the results. An entry that changes users or roles gets a batch of its
    /// own: see [`Machine::apply_until_auth`].
    fn apply(&mut self, entries: &[Entry]) -> Result<(), Fault> {
        let Some(last) = entries.last() else { return Ok(()) };
        self.shared.note_first_command(entries)?;
        let clock = self.shared.runtime.clock();
        while self.machine.applied() < last.index {
            let start = clock.micros();
            let before = self.machine.applied();
            let begun = self.shared.stats.logged.now();
            let (batch, mut applied) = self.apply_batch(entries)?;
            let Shared { stats, runtime, .. } = &*self.shared;
            stats.commit_time.time(&runtime.clock(), || self.machine.tables().write(batch))?;
            let check = self.machine.take_check();
            // A consistency check entry republishes a member's attributes, which almost never change the member list.
            applied.members_changed &=
                check.is_none() || self.shared.facts.view().roster != *self.machine.roster();
            if applied.members_changed || applied.alarms_changed {
                self.publish_view();
            }
            self.machine.publish();
            self.serve_checks(check, &mut applied)?;
            if let Some(backup) = &self.shared.backup {
                backup.applied(entries, &applied, &clock);
            }
            if let Some(begun) = begun {
                self.shared.stats.logged.applied(begun, applied.replies.iter().map(|replied| replied.id));
            }

            let took = Duration::from_micros(clock.micros().saturating_sub(start));
            stats.apply_time.observe_batch(&applied.replies, took);
            stats.logged.ran(start..start + took.as_micros() as u64);
            let entries = (applied.index.0 - before.0) as usize;
            if slow::is_slow(took, entries, self.slow_threshold) {
                stats.slow_applies.add(1);
                let expected = self.slow_threshold;
                let request = slow::summary(&applied);
                tracing::warn!(?took, "expected-duration" = ?expected, request, "apply request took too long");
            }
            self.report_applied(applied);
        }
        Ok(())
    }

    /// Applies one batch of `entries` to the state machine, and returns the backend writes and the results. Range reads
    /// in the batch are not executed: their cursors go to the requests that wait on this member, if any.
    fn apply_batch(&mut self, entries: &[Entry]) -> Result<(Batch, Applied), Fault> {
        self.machine.defer_reads();
        let outcome = self.machine.apply_until_auth(entries, &wire::command::decode)?;
        for (id, reads) in self.machine.take_deferred() {
            let cursors = reads.iter().map(|read| (read.slot, self.machine.store().deferred_cursor(read)));
            self.shared
                .deferred
                .deliver(id, || Reads { state: self.shared.state(), cursors: cursors.collect() });
        }
        Ok(outcome)
    }

    /// Passes a backend view to the scrubber if a consistency check entry was just applied. Also marks the state hashes
    /// in `applied` if a check has restarted the state hash.
    fn serve_checks(&self, check: Option<Check>, applied: &mut Applied) -> Result<(), Fault> {
        if self.machine.is_hash_restarted() {
            for state_hash in applied.state_hash.iter_mut().chain(&mut applied.state_hashes) {
                *state_hash = state_hash.marked_restarted();
            }
        }
        let Some(check) = check else { return Ok(()) };
        let integrity = &self.shared.integrity;
        let index = applied.index;
        if check.restarts_hash {
            integrity.hash_restarted();
            tracing::info!(%index, "started the state hash anew; members compare it with every heartbeat");
        }
        let view = Arc::new(self.machine.tables().snapshot()?);
        let id = applied.replies.last().map_or(0, |replied| replied.id);
        integrity.check_applied(
            id,
            index,
            CheckView { view, state: self.shared.state(), check: Some((index, check)) },
        );
        Ok(())
    }

    /// Passes the results of an apply batch to the sessions, the metrics, the watch worker and finally the driver.
    fn report_applied(&mut self, applied: Applied) {
        let Applied {
            index,
            state_hash,
            state_hashes,
            replies,
            revision,
            events,
            leases,
            compacted,
            changes,
            ..
        } = applied;

        // Tokens are invalidated before readers see the changed users.
        self.shared.sessions.note(applied.sessions, self.shared.runtime.clock().now());
        if applied.auth_changed {
            self.publish_state();
            let _ = self.shared.hub.send(HubJob::Users(self.machine.auth().clone()));
        }

        let stats = &self.shared.stats;
        stats.note_batch(replies.iter().filter_map(|replied| replied.reply.as_ref().ok()), &events);
        stats.note_leases(&leases);
        self.shared.disk.set_expiry_bytes(self.machine.leases().expiry_bytes());
        lock(&self.shared.receipts).keep(self.shared.me, &replies);
        if applied.members_changed {
            self.handle_membership_change();
        }
        let outcomes = self.machine.take_v2_outcomes();
        if !outcomes.is_empty() {
            self.shared.state().v2().write().shed_history();
            self.shared.v2.observe(&self.shared.state().v2().read());
            self.shared.v2.deliver(outcomes);
        }
        self.shared.facts.note_applied(index);

        // Sending fails if the member is stopping and the watch hub has already exited.
        if !events.is_empty() && self.shared.watch_activity.has_watchers() {
            let bytes_max = self.shared.settings.memory.share(Part::Watches) / 2;
            let _ = self.shared.hub.send(self.shared.watch_activity.job(events, revision, bytes_max));
        }
        if let Some(revision) = compacted {
            let _ = self.shared.hub.send(HubJob::Compacted(revision));
            self.shared.facts.requested_compaction.send_replace(revision);
        }

        let changes = changes.into_iter().map(|applied| (applied.index, applied.change)).collect();
        let route = ReportRoute::of(replies.len());
        let report =
            Report { index, state_hash, state_hashes, replies, leases, changes, ..Report::default() };
        self.driver.send(Event::Applied(report), route);
    }

    /// Publishes the state machine's current backend, key index and users to readers.
    fn publish_state(&self) {
        if !self.machine.auth().enabled() {
            self.shared.sessions.end_all();
        }
        self.shared.current.set(self.machine.state());
    }

    /// Publishes the current member list and alarms to readers. This happens before their revision is published, so a
    /// client that has seen the revision never gets an older list.
    fn publish_view(&self) {
        let alarms = self.machine.alarms().get(AlarmKind::None);
        let before = self.shared.facts.view();
        space::log_alarms(&before.alarms, &alarms);
        roster_log::changes(self.shared.cluster, self.shared.me, &before.roster, self.machine.roster());
        self.shared.facts.set_view(View { roster: self.machine.roster().clone(), alarms });
    }

    /// Updates the peer links to match the member list, and logs if this member was removed.
    fn handle_membership_change(&self) {
        let me = self.shared.me;
        let roster = self.machine.roster();
        update_peer_links(&self.shared.peers, me, roster, &[], &self.shared.log_membership.removed);
        if roster.is_removed(me) {
            tracing::warn!(
                "this member was removed from the cluster; stopping once its peers know of the removal"
            );
        }
    }

    /// Starts freeing the memory of the state that `snapshot` replaces. Later jobs wait for [`ApplyJob::Resume`].
    fn begin_install(&mut self, snapshot: Snapshot) {
        if self.failed {
            return;
        }
        self.machine.free_leases();
        self.pending_install = Some(PendingInstall { snapshot, later_jobs: VecDeque::new() });
        // Sending fails only if the process is exiting.
        let _ = self.retirement.send(());
    }

    fn install(&mut self, snapshot: &Snapshot) -> Result<(), Fault> {
        let index = snapshot.meta.last.index;
        let shared = self.shared.clone();
        let _in_flight = GaugeGuard::of(&shared.stats.snapshot_applies);
        shared.note_skipped_entries();
        let disk = shared.runtime.disk();
        let old = self.machine.tables();
        let backend = snapshot_body::install(&disk, &shared.paths, old, index)?;
        let users = shared.current.get().users().clone();
        self.machine = self.open_installed(backend)?;
        assert!(
            self.machine.applied() == index,
            "applied index is not {index} after installing the snapshot at that index"
        );
        if let Some(backup) = &shared.backup {
            backup.installed(index, &shared.runtime.clock());
        }

        // The entries that the snapshot replaces may have changed passwords, and so invalidated tokens.
        shared.sessions.end_all();
        self.publish_view();
        self.publish_state();
        // The snapshot may contain an unfinished compaction. This wakes the task that finishes it.
        shared.facts.requested_compaction.send_replace(self.machine.store().compacted());
        shared.measure_state()?;
        shared.disk.set_expiry_bytes(self.machine.leases().expiry_bytes());
        shared.v2.end_watches();
        shared.integrity.installed(index, self.machine.state_hash().is_some());
        self.handle_membership_change();
        self.shared.facts.note_applied(index);
        let _ = self.shared.hub.send(HubJob::Restored(users));
        // The watch worker gets its job first, because a reader may go on to watch from the revision that it has read.
        shared.facts.installed.notify_waiters();

        tracing::info!(incoming_leader_snapshot_index = index.0, "applied snapshot");
        let report = Report {
            index,
            leases_replaced: Some(self.machine.leases().seconds().collect()),
            ..Report::default()
        };
        self.driver.send(Event::Applied(report), ReportRoute::Task);
        Ok(())
    }

    /// Opens the state machine on the backend of an installed snapshot, using the saved key index if the snapshot
    /// included one.
    fn open_installed(&self, backend: R::Backend) -> Result<Machine<R::Backend>, Fault> {
        // The purge in `retirement` skips an arena on which the allocator's own thread is working at that moment.
        purge_allocator();
        let mut saved = index_file::open(&self.shared.runtime.disk(), &self.shared.paths, &backend)?;
        let chunks = saved.as_mut().map(|chunks| chunks as &mut dyn Iterator<Item = _>);
        let (machine, unusable) = Machine::open_from(backend.clone(), self.machine.options(), chunks)?;
        if let Some(why) = &unusable {
            tracing::info!(%why, "cannot use the snapshot's key index; rebuilt it from the backend");
        }
        if (saved.is_none() || unusable.is_some()) && SavedIndexName::load(&backend)?.is_some() {
            backend.write(SavedIndexName::forget())?;
        }
        Ok(machine)
    }
}

/// Updates the peer links: adds the members of `roster` and the `unlisted` members that it lacks so far, and removes
/// the removed members, which are then rejected when they connect.
///
/// `removed` names the members that unapplied log entries remove. They are rejected before the log is replayed: a
/// removal by `--force-new-cluster` has the old leader's term, so that leader would mistake it for its own entry, and
/// append after it.
pub(super) fn update_peer_links(
    peers: &impl PeerNet,
    me: NodeId,
    roster: &Roster,
    unlisted: &[Member],
    removed: &[NodeId],
) {
    for member in roster.members().chain(unlisted) {
        if member.id != me && !removed.contains(&member.id) {
            peers.add_peer(member.id, member.peer_urls.clone());
        }
    }
    let unapplied = removed.iter().copied().filter(|id| !roster.is_removed(*id));
    for id in roster.removed().chain(unapplied) {
        peers.remove_peer(id);
    }
}
