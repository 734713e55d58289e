//! Transfers leadership to the voter with the highest `--leader-priority`. The node runs this check on the leader's
//! ticks.
//!
//! Leadership moves only to a higher priority, and only to a voter that has kept up with the log for a while. If
//! leadership returns to this member, the wait before the next transfer doubles.

use std::collections::BTreeMap;

use super::Node;
use crate::{
    raft::{Body, Input, Message, Payload},
    types::{Index, Instant, NodeId},
};

/// How many consecutive health checks a higher-priority voter must pass before leadership is transferred to it. The
/// leader checks twice per election timeout.
const CHECKS_MIN: u64 = 20;

/// The maximum number of times that repeated leadership transfers double `CHECKS_MIN`.
const DOUBLINGS_MAX: u32 = 6;

/// The number of election timeouts without a leadership transfer after which the backoff between transfers is reset.
const FORGOTTEN_AFTER: u64 = 1_800;

/// Tracks the voters with a higher `--leader-priority` than this leader, to decide when to transfer leadership to one
/// of them.
#[derive(Debug, Default)]
pub(super) struct Successors {
    voters: BTreeMap<NodeId, Successor>,
    /// The time of the last health check of these voters.
    checked_at: Instant,
    /// The leader's last log index at the last health check. A voter must hold it to pass the next one.
    checked_index: Index,
    /// When this member last started a transfer to a higher-priority voter.
    transferred_at: Instant,
    /// How many such transfers this member has started recently, up to `DOUBLINGS_MAX`.
    recent_transfers: u32,
}

#[derive(Debug)]
struct Successor {
    /// Whether the voter has responded to a heartbeat since the last health check.
    is_heard: bool,
    checks_passed: u64,
}

impl Successors {
    pub fn record_heartbeat_response(&mut self, message: &Message) {
        if matches!(message.body, Body::HeartbeatReply { .. })
            && let Some(voter) = self.voters.get_mut(&message.from)
        {
            voter.is_heard = true;
        }
    }
}

impl<W> Node<W> {
    /// Sets each member's `--leader-priority`. Members that are not in the map have priority 0.
    #[doc(hidden)]
    pub fn set_priorities(&mut self, priorities: BTreeMap<NodeId, i64>) {
        self.raft.set_priorities(priorities);
    }

    pub(super) fn transfer_by_priority(&mut self) {
        if !self.is_leader() || self.raft.transferee().is_some() {
            self.successors.voters.clear();
            return;
        }
        let raft = &self.raft;
        let election_ms = self.options.election_ms();
        let successors = &mut self.successors;
        if self.now.since(successors.checked_at) < election_ms / 2 {
            return;
        }

        let required_index = successors.checked_index;
        successors.checked_at = self.now;
        successors.checked_index = raft.last().index;
        let previous = std::mem::take(&mut successors.voters);
        for (id, peer) in raft.peers() {
            if !raft.configuration().is_voter(id) || raft.priority(id) <= raft.priority(raft.id()) {
                continue;
            }
            let checks_passed = match previous.get(&id) {
                Some(voter) if voter.is_heard && peer.matched >= required_index => voter.checks_passed + 1,
                _ => 0,
            };
            successors.voters.insert(id, Successor { is_heard: false, checks_passed });
        }

        let is_backing_off = self.now.since(successors.transferred_at) < FORGOTTEN_AFTER * election_ms;
        let recent_transfers = if is_backing_off { successors.recent_transfers } else { 0 };
        let checks_required = CHECKS_MIN << recent_transfers;
        let transferee = successors
            .voters
            .iter()
            .filter(|(_, voter)| voter.checks_passed >= checks_required)
            .map(|(id, _)| *id)
            .max_by_key(|id| raft.priority(*id));
        if let Some(transferee) = transferee {
            successors.transferred_at = self.now;
            successors.recent_transfers = (recent_transfers + 1).min(DOUBLINGS_MAX);
            self.step_raft(Input::Transfer(transferee));
            return;
        }

        // In an idle cluster even a voter with a stalled disk keeps up, so test it with a write. That takes two checks:
        // the next one records the new index, and the one after it requires that index.
        let is_idle = required_index == successors.checked_index;
        if is_idle && successors.voters.values().any(|voter| voter.checks_passed + 2 == checks_required) {
            self.step_raft(Input::Propose(vec![Payload::Empty]));
        }
    }
}
