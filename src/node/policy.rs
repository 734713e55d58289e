//! When to checkpoint, and how much of the log to keep in memory.

use std::collections::{BTreeMap, VecDeque};

use super::options::NodeOptions;
use crate::{
    knob::Knob,
    raft::{Entry, Payload, PeerState, PeerStatuses, Restored},
    types::{Index, Instant, NodeId},
};

/// Watches the log grow and says when to cut it back.
#[derive(Debug)]
pub(super) struct LogPolicy {
    /// The last checkpoint, and whether one is under way.
    checkpointed: Index,
    running: bool,
    /// Set if the WAL has more entries since the last checkpoint than a start has loaded, so that their bytes are not known.
    is_overdue: bool,
    /// Bytes handed to the applier so far, and so far at the last checkpoint.
    bytes: u64,
    bytes_checkpointed: u64,
    /// Ends of the runs handed to the applier, with `bytes` there: where memory can be cut.
    runs: VecDeque<(Index, u64)>,
    /// Entries up to here are no longer in memory.
    dropped: Index,
    bytes_dropped: u64,
    /// Members that a snapshot brings up to date, each with the last entry that it has, or will have by the snapshot, and
    /// with until when the entries behind that are kept for it. Without them it would need the next snapshot.
    behind: BTreeMap<NodeId, (Index, Instant)>,
    /// The last entry of the slowest follower that answers and takes entries. A few large entries must not cost it a
    /// snapshot, so the limit of bytes is as wide for it as for those `behind`.
    slowest: Option<Index>,
}

/// For this long after a snapshot has been sent, entries are kept for its receiver; as long as in etcd.
const CATCH_UP_MS: Knob<u64> = Knob::new("policy.catch_up_ms", 30_000, 500..=10_000);

/// For a member that catches up, so many times the usual bytes are kept at most.
pub(crate) const CATCH_UP_SHARE: u64 = 8;

/// About how much memory an entry takes besides its bytes.
const ENTRY_BYTES: u64 = 100;

/// At most about so many entries are cut at once, as nobody else has the node meanwhile.
const CUT_MAX: Knob<u64> = Knob::new("policy.cut_max", 10_000, 1..=16);

/// Memory is cut in steps of this share of what is kept, so that it is not cut at each entry.
const SLACK: u64 = 4;

impl LogPolicy {
    pub fn new(base: Index) -> Self {
        Self {
            checkpointed: base,
            running: false,
            is_overdue: false,
            bytes: 0,
            bytes_checkpointed: 0,
            runs: VecDeque::new(),
            dropped: base,
            bytes_dropped: 0,
            behind: BTreeMap::new(),
            slowest: None,
        }
    }

    /// The policy after a start. The entries that were applied before it count, too, or the log would grow with each restart.
    pub fn restored(checkpointed: Index, restored: &Restored) -> Self {
        let base = restored.snapshot.last.index;
        let mut policy = Self { checkpointed, is_overdue: base > checkpointed, ..Self::new(base) };
        for (index, entry) in (base.0 + 1..=restored.applied.0).zip(&restored.entries) {
            policy.handed(Index(index), entry_bytes(entry));
        }
        policy
    }

    /// A run of entries of so many bytes went to the applier.
    pub fn handed(&mut self, last: Index, bytes: u64) {
        assert!(self.runs.back().is_none_or(|(before, _)| *before < last), "apply batches are out of order");
        self.bytes += bytes;
        self.runs.push_back((last, self.bytes));
    }

    /// The bytes of the committed entries that are in memory.
    pub fn bytes_held(&self) -> u64 {
        self.bytes - self.bytes_dropped
    }

    /// Whether to checkpoint now; the caller does if so.
    pub fn checkpoint_due(&mut self, applied: Index, options: &NodeOptions) -> bool {
        let entries = applied.0.saturating_sub(self.checkpointed.0);
        let bytes = self.bytes - self.bytes_checkpointed;
        let due = !self.running
            && (self.is_overdue
                || entries >= options.snapshot_entries
                || bytes >= options.snapshot_bytes && entries > 0);
        self.running |= due;
        due
    }

    pub fn checkpointed(&mut self, index: Index) {
        (self.running, self.is_overdue) = (false, false);
        self.checkpointed = self.checkpointed.max(index);
        self.bytes_checkpointed = self.bytes;
    }

    /// All before `index` was replaced by a snapshot.
    pub fn installed(&mut self, index: Index) {
        self.checkpointed(index);
        self.runs.clear();
        self.dropped = index;
        self.bytes_dropped = self.bytes;
    }

    /// A snapshot of what is applied now, or later, is to be made for a member.
    pub fn snapshot_wanted(&mut self, to: NodeId, applied: Index, now: Instant) {
        self.behind.insert(to, (applied, now.after(CATCH_UP_MS.get())));
    }

    /// Looks how far the members are that catch up. `peers` is empty unless this member leads.
    pub fn look_at_peers(&mut self, peers: impl FnOnce() -> PeerStatuses, now: Instant) {
        let peers = peers();
        let following = peers.values().filter(|peer| peer.state == PeerState::Replicate);
        self.slowest = following.map(|peer| peer.matched).min();
        self.behind.retain(|id, (held, until)| {
            let Some(peer) = peers.get(id) else { return false };
            if peer.state == PeerState::Snapshot {
                *until = now.after(CATCH_UP_MS.get());
            }
            *held = peer.matched.max(*held);
            *until > now
        });
    }

    /// Up to where entries can leave memory, if that is worth it.
    pub fn compact_to(&mut self, applied: Index, options: &NodeOptions) -> Option<Index> {
        let entries = applied.0.saturating_sub(self.dropped.0);
        let bytes = self.bytes - self.bytes_dropped;
        let over = |held: u64, kept: u64| held > kept + kept / SLACK;
        if !over(entries, options.catchup_entries) && !over(bytes, options.catchup_bytes) {
            return None;
        }
        let mut cut = None;
        let needed = self.behind.values().map(|(held, _)| *held).min();
        while let Some(&(last, upto)) = self.runs.front() {
            let (entries, bytes) = (applied.0.saturating_sub(last.0), self.bytes - upto);
            let fits = entries < options.catchup_entries && bytes < options.catchup_bytes;
            let bearable = bytes + ENTRY_BYTES * entries < CATCH_UP_SHARE * options.catchup_bytes;
            let lagging = entries < options.catchup_entries && self.slowest.is_some_and(|held| last > held);
            let needed = bearable && (lagging || needed.is_some_and(|held| last > held));
            let enough = cut.is_some() && last.0 - self.dropped.0 > CUT_MAX.get();
            if last > applied || fits || needed || enough {
                break;
            }
            self.runs.pop_front();
            cut = Some((last, upto));
        }
        let (last, upto) = cut?;
        self.dropped = last;
        self.bytes_dropped = upto;
        Some(last)
    }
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
    fn large_entries_wait_for_a_slow_follower() {
        let options = NodeOptions { catchup_bytes: 100_000, ..options() };
        let cut = |state| {
            let slow =
                PeerStatus { matched: Index(2), next: Index(7), state, recent_active: true, inflight: 4 };
            let mut policy = LogPolicy::new(Index(0));
            (1..=6).for_each(|last| policy.handed(Index(last), 100_000));
            policy.look_at_peers(|| [(NodeId(2), slow)].into(), Instant(0));
            (policy.compact_to(Index(6), &options), policy.bytes_held())
        };
        assert_eq!(cut(PeerState::Replicate), (Some(Index(2)), 400_000));
        assert_eq!(cut(PeerState::Probe), (Some(Index(5)), 100_000));
    }

    /// What a member needs behind its snapshot stays, while that is bearable; later it goes piece by piece.
    #[test]
    fn a_member_that_catches_up_is_waited_for() {
        let options = NodeOptions { catchup_bytes: 1_000_000, ..options() };
        let status = |state, matched| {
            let (matched, next) = (Index(matched), Index(matched + 1));
            PeerStatus { matched, next, state, recent_active: true, inflight: 0 }
        };
        let grown = |policy: &mut LogPolicy, to: u64| {
            let from = policy.runs.back().map_or(0, |(last, _)| last.0);
            (from + 10..=to).step_by(10).for_each(|last| policy.handed(Index(last), 10));
            let cuts = std::iter::from_fn(|| policy.compact_to(Index(to), &options));
            cuts.map(|index| index.0).collect::<Vec<_>>()
        };
        let to = NodeId(2);
        let mut policy = LogPolicy::new(Index(0));
        policy.snapshot_wanted(to, Index(0), Instant(0));
        assert!(grown(&mut policy, 50_000).is_empty());
        // It has taken the snapshot, and needs what is behind it.
        policy.look_at_peers(
            || [(to, status(PeerState::Replicate, 20_000))].into(),
            Instant(CATCH_UP_MS.get() - 1),
        );
        assert_eq!(grown(&mut policy, 50_000), [10_000, 20_000]);
        // It takes too long.
        policy.look_at_peers(|| [(to, status(PeerState::Probe, 20_000))].into(), Instant(CATCH_UP_MS.get()));
        assert_eq!(grown(&mut policy, 50_000), [30_000, 40_000, 49_990]);
        // Too much would be kept.
        policy.snapshot_wanted(to, Index(50_000), Instant(0));
        assert_eq!(grown(&mut policy, 200_000).last(), Some(&120_790));
        // This member leads no more.
        policy.look_at_peers(PeerStatuses::default, Instant(0));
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

    /// All runs since the last snapshot, each with its end and its bytes, and what the policy has said.
    #[derive(Default)]
    struct Model {
        runs: Vec<(u64, u64)>,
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
            self.runs.iter().filter(|(last, _)| *last > index).map(|(_, bytes)| bytes).sum()
        }

        /// Once a quarter too much is held, all goes but the runs that both limits keep.
        fn compact_to(&self) -> Option<Index> {
            if self.applied - self.dropped <= 10 && self.bytes_behind(self.dropped) <= 100 {
                return None;
            }
            let kept = |last: u64| self.applied - last < 8 && self.bytes_behind(last) < 80;
            let held = self.runs.iter().map(|(last, _)| *last).filter(|last| *last > self.dropped);
            held.take_while(|last| *last <= self.applied && !kept(*last)).last().map(Index)
        }
    }

    proptest! {
        #[test]
        fn checkpoints_and_memory_go_by_the_limits(steps in prop::collection::vec(step(), 1..60)) {
            let (options, mut policy, mut model) = (options(), LogPolicy::new(Index(0)), Model::default());
            for step in steps {
                match step {
                    Step::Handed { entries, bytes } => {
                        model.last += entries;
                        model.bytes_since += bytes;
                        model.runs.push((model.last, bytes));
                        policy.handed(Index(model.last), bytes);
                    }
                    Step::Applied { lag } => model.applied = model.applied.max(model.last.saturating_sub(lag)),
                    Step::Checkpointed => {
                        (model.checkpointed, model.running, model.bytes_since) = (model.applied, false, 0);
                        policy.checkpointed(Index(model.applied));
                    }
                    Step::Installed { ahead } => {
                        let last = model.last + ahead;
                        model = Model { last, applied: last, checkpointed: last, dropped: last, ..Model::default() };
                        policy.installed(Index(last));
                    }
                }
                let due = model.checkpoint_due();
                prop_assert_eq!(policy.checkpoint_due(Index(model.applied), &options), due);
                model.running |= due;
                let cut = model.compact_to();
                prop_assert_eq!(policy.compact_to(Index(model.applied), &options), cut);
                model.dropped = cut.map_or(model.dropped, |index| index.0);
            }
        }
    }
}
