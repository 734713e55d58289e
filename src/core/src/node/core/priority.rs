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
    /// The time of the last health check of these voters, and the leader's last log index at that time.
    checked: (Instant, Index),
    /// When this member last started a transfer to a higher-priority voter, and how many such transfers it has started
    /// recently.
    transfers: (Instant, u32),
}

#[derive(Debug)]
struct Successor {
    /// Whether the voter has responded to a heartbeat since the last health check.
    is_heard: bool,
    checks_passed: u64,
}

impl Successors {
    pub fn hear(&mut self, message: &Message) {
        if let Some(voter) = self.voters.get_mut(&message.from) {
            voter.is_heard |= matches!(message.body, Body::HeartbeatReply { .. });
        }
    }
}

impl<W> Node<W> {
    /// Sets each member's `--leader-priority`. Members that are not in the map have priority 0.
    #[doc(hidden)]
    pub fn set_priorities(&mut self, priorities: BTreeMap<NodeId, i64>) {
        self.raft.set_priorities(priorities);
    }

    pub(super) fn follow_priorities(&mut self) {
        if !self.leads() || self.raft.transferee().is_some() {
            return self.successors.voters.clear();
        }
        let raft = &self.raft;
        let election = self.options.election_ms();
        let Successors { voters, checked, transfers } = &mut self.successors;
        if self.now.since(checked.0) < election / 2 {
            return;
        }
        let (_, due) = std::mem::replace(checked, (self.now, raft.last().index));
        let before = std::mem::take(voters);
        for (id, peer) in raft.peers() {
            if raft.configuration().is_voter(id) && raft.priority(id) > raft.priority(raft.id()) {
                let passed = before.get(&id).filter(|voter| voter.is_heard && peer.matched >= due);
                let checks_passed = passed.map_or(0, |voter| voter.checks_passed + 1);
                voters.insert(id, Successor { is_heard: false, checks_passed });
            }
        }
        let recent = if self.now.since(transfers.0) < FORGOTTEN_AFTER * election { transfers.1 } else { 0 };
        let steady = voters.iter().filter(|(_, voter)| voter.checks_passed >= CHECKS_MIN << recent);
        if let Some(best) = steady.map(|(id, _)| *id).max_by_key(|id| raft.priority(*id)) {
            *transfers = (self.now, (recent + 1).min(DOUBLINGS_MAX));
            self.input(Input::Transfer(best));
        } else if due == checked.1
            && voters.values().any(|voter| voter.checks_passed + 2 == CHECKS_MIN << recent)
        {
            // In an idle cluster even a voter with a stalled disk keeps up, so test it with a write.
            self.input(Input::Propose(vec![Payload::Empty]));
        }
    }
}
