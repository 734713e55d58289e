//! Moves the leadership to the voter with the highest `--leader-priority`.
//!
//! Leadership only ever moves up, and only to a voter that has kept up for a while. If it comes back, the wait doubles.

use std::collections::BTreeMap;

use super::Node;
use crate::{
    raft::{Body, Input, Message, Payload},
    types::{Index, Instant, NodeId},
};

/// A voter must pass so many checks in a row. There are two in an election timeout.
const CHECKS_MIN: u64 = 20;

/// How often that number doubles at most.
const DOUBLINGS_MAX: u32 = 6;

/// Transfers are forgotten after so many election timeouts without one.
const FORGOTTEN_AFTER: u64 = 1_800;

/// The voters that this leader may transfer its leadership to.
#[derive(Debug, Default)]
pub(super) struct Successors {
    voters: BTreeMap<NodeId, Successor>,
    /// When they were last checked, and where the log ended then.
    checked: (Instant, Index),
    /// When this member last began a transfer, and how many it has begun recently.
    transfers: (Instant, u32),
}

#[derive(Debug)]
struct Successor {
    /// Whether it has responded to a heartbeat since the last check.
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
    /// Sets the leader priorities of all members. Those that are left out have 0.
    #[doc(hidden)]
    pub fn set_priorities(&mut self, priorities: BTreeMap<NodeId, i64>) {
        self.raft.set_priorities(priorities);
    }

    pub(super) fn follow_priorities(&mut self) {
        if !self.leads() || self.raft.transferee().is_some() {
            return self.successors.voters.clear();
        }
        let (raft, election) = (&self.raft, self.options.election_ms());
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
            // Without a write, a stalled disk would keep up, too.
            self.input(Input::Propose(vec![Payload::Empty]));
        }
    }
}
