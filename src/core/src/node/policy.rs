//! Decides when the node takes a checkpoint (a flush of the backend that lets the WAL be trimmed), and how many applied
//! entries stay in memory so that slow followers can catch up without a snapshot.

use std::collections::{BTreeMap, VecDeque};

use super::options::NodeOptions;
use crate::{
    knob::Knob,
    raft::{Entry, Payload, PeerState, PeerStatuses, Restored},
    types::{Index, Instant, NodeId},
};

/// Tracks the growth of the Raft log, and decides when to checkpoint the backend and when to drop entries from memory.
#[derive(Debug)]
pub(super) struct LogPolicy {
    /// The log index of the last completed checkpoint of the backend.
    checkpointed: Index,
    is_checkpointing: bool,
    /// Whether a checkpoint is due regardless of size, because startup loaded only some of the WAL's entries since the
    /// last checkpoint, so that their total size is unknown.
    is_overdue: bool,
    /// The running total of entry bytes passed to the apply worker.
    bytes: u64,
    bytes_checkpointed: u64,
    /// The last index of each apply batch in memory, with the value of `bytes` after it. The log is compacted only at
    /// these indices.
    batches: VecDeque<(Index, u64)>,
    /// The index up to which entries have been dropped from memory.
    dropped_through: Index,
    bytes_dropped: u64,
    /// The members that are catching up from a snapshot. Later entries are kept for them, or they would need another
    /// snapshot.
    catching_up: BTreeMap<NodeId, CatchUp>,
    /// The match index of the slowest follower that can still catch up from the log, even if it is down for now. A few
    /// large entries must not force a snapshot on it, so it gets the same raised byte limit as a member that catches up
    /// from a snapshot.
    slowest_match_index: Option<Index>,
}

/// The progress of a member that is catching up from a snapshot.
#[derive(Debug)]
struct CatchUp {
    /// The last index that the member holds, or will get from the snapshot.
    last_index: Index,
    /// The time until which the entries after `last_index` are kept in memory.
    retain_until: Instant,
}

/// How long after sending a snapshot the leader keeps the following entries for its receiver, in milliseconds, as in
/// etcd.
const CATCH_UP_MS: Knob<u64> = Knob::new("policy.catch_up_ms", 30_000, 500..=10_000);

/// The factor by which the entries in memory may exceed `catchup_bytes` while a lagging member still needs them.
#[doc(hidden)]
pub const CATCH_UP_SHARE: u64 = 8;

/// The estimated memory overhead of a log entry beyond its payload, in bytes.
const ENTRY_BYTES: u64 = 100;

/// The approximate maximum number of entries dropped from memory at once. It bounds the time for which the node is
/// blocked.
const DROPPED_MAX: Knob<u64> = Knob::new("policy.cut_max", 10_000, 1..=16);

/// The in-memory log is compacted only when it exceeds its limit by more than `1 / SLACK` of the limit, so that it is
/// not compacted after every entry.
const SLACK: u64 = 4;

impl LogPolicy {
    pub fn new(base: Index) -> Self {
        Self {
            checkpointed: base,
            is_checkpointing: false,
            is_overdue: false,
            bytes: 0,
            bytes_checkpointed: 0,
            batches: VecDeque::new(),
            dropped_through: base,
            bytes_dropped: 0,
            catching_up: BTreeMap::new(),
            slowest_match_index: None,
        }
    }

    /// Creates the policy at startup. Entries applied before the restart count towards the next checkpoint, or the WAL
    /// would grow with each restart.
    pub fn restored(checkpointed: Index, restored: &Restored) -> Self {
        let base = restored.snapshot.last.index;
        let mut policy = Self { checkpointed, is_overdue: base > checkpointed, ..Self::new(base) };
        for (index, entry) in (base.0 + 1..=restored.applied.0).zip(&restored.entries) {
            policy.record_apply_batch(Index(index), entry_bytes(entry));
        }
        policy
    }

    /// Records that a batch of entries, ending at index `last` and of size `bytes`, was passed to the apply worker.
    pub fn record_apply_batch(&mut self, last: Index, bytes: u64) {
        assert!(
            self.batches.back().is_none_or(|(before, _)| *before < last),
            "apply batches are out of order"
        );
        self.bytes += bytes;
        self.batches.push_back((last, self.bytes));
    }

    /// Returns the size in bytes of the committed entries that are still in memory.
    pub fn bytes_held(&self) -> u64 {
        self.bytes - self.bytes_dropped
    }

    /// Returns whether a checkpoint is due. If so, the caller must start one, and no other is due until it completes.
    pub fn begin_checkpoint_if_due(&mut self, applied: Index, options: &NodeOptions) -> bool {
        if self.is_checkpointing {
            return false;
        }
        let entries = applied.0.saturating_sub(self.checkpointed.0);
        let bytes = self.bytes - self.bytes_checkpointed;
        let too_many_entries = entries >= options.snapshot_entries;
        let too_many_bytes = bytes >= options.snapshot_bytes && entries > 0;
        let due = self.is_overdue || too_many_entries || too_many_bytes;
        self.is_checkpointing = due;
        due
    }

    pub fn record_checkpoint(&mut self, index: Index) {
        self.is_checkpointing = false;
        self.is_overdue = false;
        self.checkpointed = self.checkpointed.max(index);
        self.bytes_checkpointed = self.bytes;
    }

    /// Records that an installed snapshot has replaced the log up to `index`.
    pub fn record_snapshot_installed(&mut self, index: Index) {
        self.record_checkpoint(index);
        self.batches.clear();
        self.dropped_through = index;
        self.bytes_dropped = self.bytes;
    }

    /// Records that a snapshot at `applied` or later is being built for the member `to`, so that the entries after it
    /// are kept in memory.
    pub fn retain_for_snapshot(&mut self, to: NodeId, applied: Index, now: Instant) {
        self.catching_up
            .insert(to, CatchUp { last_index: applied, retain_until: now.after(CATCH_UP_MS.get()) });
    }

    /// Updates from the followers' replication progress which entries must stay in memory. `peers` returns an empty map
    /// unless this member is the leader.
    pub fn track_peers(&mut self, peers: impl FnOnce() -> PeerStatuses, now: Instant) {
        let peers = peers();
        let following = peers
            .values()
            .filter(|peer| peer.state == PeerState::Replicate || peer.matched >= self.dropped_through);
        self.slowest_match_index = following.map(|peer| peer.matched).min();
        self.catching_up.retain(|id, CatchUp { last_index, retain_until }| {
            let Some(peer) = peers.get(id) else { return false };
            if peer.state == PeerState::Snapshot {
                *retain_until = now.after(CATCH_UP_MS.get());
            }
            *last_index = peer.matched.max(*last_index);
            *retain_until > now
        });
    }

    /// Returns the index up to which the caller must drop entries from memory, or `None` if no compaction is due.
    pub fn compact_if_due(&mut self, applied: Index, options: &NodeOptions) -> Option<Index> {
        let entries = applied.0.saturating_sub(self.dropped_through.0);
        let bytes = self.bytes - self.bytes_dropped;
        if !exceeds_slack(entries, options.catchup_entries) && !exceeds_slack(bytes, options.catchup_bytes) {
            return None;
        }

        let mut last_dropped = None;
        let slowest_after_snapshot = self.catching_up.values().map(|catch_up| catch_up.last_index).min();
        while let Some(&(last, bytes_through)) = self.batches.front() {
            // Compute how many entries and bytes would stay in memory if this batch were dropped.
            let entries = applied.0.saturating_sub(last.0);
            let bytes = self.bytes - bytes_through;
            let within_limits = entries < options.catchup_entries && bytes < options.catchup_bytes;
            let within_raised_limit = bytes + ENTRY_BYTES * entries < CATCH_UP_SHARE * options.catchup_bytes;

            let needed_by_follower = entries < options.catchup_entries
                && self.slowest_match_index.is_some_and(|matched| last > matched);
            let needed_after_snapshot = slowest_after_snapshot.is_some_and(|matched| last > matched);
            let keep_for_peer = within_raised_limit && (needed_by_follower || needed_after_snapshot);

            // The first batch is exempt from this limit, or a large one could never be dropped.
            let too_many_at_once =
                last_dropped.is_some() && last.0 - self.dropped_through.0 > DROPPED_MAX.get();
            if last > applied || within_limits || keep_for_peer || too_many_at_once {
                break;
            }
            self.batches.pop_front();
            last_dropped = Some((last, bytes_through));
        }

        let (last, bytes_through) = last_dropped?;
        self.dropped_through = last;
        self.bytes_dropped = bytes_through;
        Some(last)
    }
}

/// Whether `amount` exceeds `limit` by more than the slack.
fn exceeds_slack(amount: u64, limit: u64) -> bool {
    amount > limit + limit / SLACK
}

pub(super) fn entry_bytes(entry: &Entry) -> u64 {
    match &entry.payload {
        Payload::Command(bytes) => bytes.len() as u64,
        Payload::Empty | Payload::Change(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        lease::ExpirerOptions,
        raft::{PeerStatus, RaftOptions},
        types::NodeId,
    };

    fn options() -> NodeOptions {
        NodeOptions {
            raft: RaftOptions::new(NodeId(1), 0),
            accepts: |_| Ok(()),
            tick_ms: 100,
            request_timeout_ms: 7000,
            read_retry_ms: 500,
            apply_lag_max: 100,
            proposals_max: 100,
            reads_max: 100,
            snapshot_entries: 5,
            snapshot_bytes: 50,
            catchup_entries: 8,
            catchup_bytes: 80,
            state_hashes_max: 16,
            expirer: ExpirerOptions::default(),
        }
    }

    #[test]
    fn large_entries_stay_in_memory_for_a_slow_follower() {
        let options = NodeOptions { catchup_bytes: 100_000, ..options() };
        let cut = |state, dropped| {
            let slow =
                PeerStatus { matched: Index(4), next: Index(9), state, recent_active: true, inflight: 4 };
            let mut policy = LogPolicy::new(Index(dropped));
            (dropped + 1..=8).for_each(|last| policy.record_apply_batch(Index(last), 100_000));
            policy.track_peers(|| [(NodeId(2), slow)].into(), Instant(0));
            (policy.compact_if_due(Index(8), &options), policy.bytes_held())
        };
        assert_eq!(cut(PeerState::Replicate, 2), (Some(Index(4)), 400_000));
        // The follower is being restarted.
        assert_eq!(cut(PeerState::Probe, 2), (Some(Index(4)), 400_000));
        // It needs a snapshot in any case.
        assert_eq!(cut(PeerState::Probe, 5), (Some(Index(7)), 100_000));
    }

    /// The entries that a member needs after its snapshot stay in memory, within the limits of time and size.
    /// Afterwards they are dropped in chunks.
    #[test]
    fn entries_after_a_snapshot_are_kept_for_its_receiver() {
        let options = NodeOptions { catchup_bytes: 1_000_000, ..options() };
        let status = |state, matched| {
            let matched = Index(matched);
            let next = matched.next();
            PeerStatus { matched, next, state, recent_active: true, inflight: 0 }
        };
        let grown = |policy: &mut LogPolicy, to: u64| {
            let from = policy.batches.back().map_or(0, |(last, _)| last.0);
            (from + 10..=to).step_by(10).for_each(|last| policy.record_apply_batch(Index(last), 10));
            let cuts = std::iter::from_fn(|| policy.compact_if_due(Index(to), &options));
            cuts.map(|index| index.0).collect::<Vec<_>>()
        };
        let to = NodeId(2);
        let mut policy = LogPolicy::new(Index(0));
        policy.retain_for_snapshot(to, Index(0), Instant(0));
        assert!(grown(&mut policy, 50_000).is_empty());
        // The member has installed the snapshot, and needs the entries after it.
        policy.track_peers(
            || [(to, status(PeerState::Replicate, 20_000))].into(),
            Instant(CATCH_UP_MS.get() - 1),
        );
        assert_eq!(grown(&mut policy, 50_000), [10_000, 20_000]);
        // The member takes too long to catch up.
        policy.track_peers(|| [(to, status(PeerState::Probe, 20_000))].into(), Instant(CATCH_UP_MS.get()));
        assert_eq!(grown(&mut policy, 50_000), [30_000, 40_000, 49_990]);
        // Too much would be kept.
        policy.retain_for_snapshot(to, Index(50_000), Instant(0));
        assert_eq!(grown(&mut policy, 200_000).last(), Some(&120_790));
        // This member is no longer the leader.
        policy.track_peers(PeerStatuses::default, Instant(0));
        assert_eq!(grown(&mut policy, 200_000).last(), Some(&199_990));
    }

    #[derive(Clone, Debug)]
    enum Step {
        Handed { entries: u64, bytes: u64 },
        Applied { lag: u64 },
        Checkpointed,
        Installed { ahead: u64 },
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            8 => (1..4u64, 0..40u64).prop_map(|(entries, bytes)| Step::Handed { entries, bytes }),
            8 => (0..6u64).prop_map(|lag| Step::Applied { lag }),
            3 => Just(Step::Checkpointed),
            1 => (1..9u64).prop_map(|ahead| Step::Installed { ahead }),
        ]
    }

    /// A reference model of `LogPolicy`. It keeps the last index and size of every apply batch since the last snapshot,
    /// and the decisions made so far.
    #[derive(Default)]
    struct Model {
        batches: Vec<(u64, u64)>,
        last: u64,
        applied: u64,
        checkpointed: u64,
        running: bool,
        bytes_since: u64,
        dropped: u64,
    }

    impl Model {
        fn checkpoint_due(&self) -> bool {
            let entries = self.applied.saturating_sub(self.checkpointed);
            !self.running && (entries >= 5 || entries > 0 && self.bytes_since >= 50)
        }

        fn bytes_behind(&self, index: u64) -> u64 {
            self.batches.iter().filter(|(last, _)| *last > index).map(|(_, bytes)| bytes).sum()
        }

        /// Returns the expected compaction index. Once a limit is exceeded by more than a quarter, all batches are
        /// dropped except those within both limits.
        fn compact_to(&self) -> Option<Index> {
            if self.applied - self.dropped <= 10 && self.bytes_behind(self.dropped) <= 100 {
                return None;
            }
            let kept = |last: u64| self.applied - last < 8 && self.bytes_behind(last) < 80;
            let held = self.batches.iter().map(|(last, _)| *last).filter(|last| *last > self.dropped);
            held.take_while(|last| *last <= self.applied && !kept(*last)).last().map(Index)
        }
    }

    proptest! {
        #[test]
        fn checkpoints_and_compactions_match_the_model(steps in prop::collection::vec(step(), 1..60)) {
            let options = options();
            let mut policy = LogPolicy::new(Index(0));
            let mut model = Model::default();
            for step in steps {
                match step {
                    Step::Handed { entries, bytes } => {
                        model.last += entries;
                        model.bytes_since += bytes;
                        model.batches.push((model.last, bytes));
                        policy.record_apply_batch(Index(model.last), bytes);
                    }
                    Step::Applied { lag } => model.applied = model.applied.max(model.last.saturating_sub(lag)),
                    Step::Checkpointed => {
                        model.checkpointed = model.applied;
                        model.running = false;
                        model.bytes_since = 0;
                        policy.record_checkpoint(Index(model.applied));
                    }
                    Step::Installed { ahead } => {
                        let last = model.last + ahead;
                        model = Model { last, applied: last, checkpointed: last, dropped: last, ..Model::default() };
                        policy.record_snapshot_installed(Index(last));
                    }
                }
                let due = model.checkpoint_due();
                prop_assert_eq!(policy.begin_checkpoint_if_due(Index(model.applied), &options), due);
                model.running |= due;
                let cut = model.compact_to();
                prop_assert_eq!(policy.compact_if_due(Index(model.applied), &options), cut);
                model.dropped = cut.map_or(model.dropped, |index| index.0);
            }
        }
    }
}
