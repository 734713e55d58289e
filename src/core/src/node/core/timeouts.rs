//! Fails the node's pending proposals and reads when their deadline passes, with the error that etcd returns in the
//! same situation. The node calls this at each tick.

use std::collections::BTreeSet;

use super::Node;
use crate::{error::Refusal, node::Effect, types::Instant};

impl<W> Node<W> {
    /// Fails the proposals and reads whose deadline has passed.
    pub(super) fn expire_requests(&mut self, now: Instant) {
        self.expire_proposals(now);
        for reader in self.reads.expire(now) {
            self.effects.push(Effect::Answer(reader.waiter, Err(Refusal::Timeout)));
        }
    }

    fn expire_proposals(&mut self, now: Instant) {
        let expired = self.proposals.expire(now);
        if expired.is_empty() {
            return;
        }
        let queued = self.unproposed.iter().chain(&self.unproposed_changes);
        let unproposed: BTreeSet<u64> = queued.map(|(id, _)| *id).collect();
        for (id, waiter, proposed_at) in expired {
            // etcd has an error for each case: there was no leader; the leader that accepted it may have lost it;
            // unknown.
            let refusal = if unproposed.contains(&id) {
                Refusal::DeadlineExceeded
            } else if self.may_be_lost_in_leader_change(proposed_at) {
                Refusal::TimeoutLeaderLost
            } else {
                Refusal::Timeout
            };
            self.effects.push(Effect::Answer(waiter, Err(refusal)));
        }
        self.drop_expired_proposals();
    }

    /// Whether a proposal may have been lost in a leader change. As in etcd, that is assumed if it was made less than
    /// two election timeouts before the current leader became known.
    fn may_be_lost_in_leader_change(&self, proposed_at: Instant) -> bool {
        let Some(led_since) = self.led_since else { return false };
        proposed_at < led_since && led_since.since(proposed_at) < 2 * self.options.election_ms()
    }

    pub(super) fn drop_expired_proposals(&mut self) {
        let proposals = &self.proposals;
        self.unproposed.retain(|(id, _)| proposals.is_pending(*id));
        self.unproposed_changes.retain(|(id, _)| proposals.is_pending(*id));
    }
}
