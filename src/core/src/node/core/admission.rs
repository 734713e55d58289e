//! The node's path for proposals. It checks proposals from clients and peers when they arrive, queues them, and passes
//! them to Raft once a leader can accept them.

use super::Node;
use crate::{
    error::Refusal,
    node::{Effect, forwarded::proposes_change},
    raft::{Body, Dropped, Input, Message, Payload, StepError},
    types::Instant,
};

impl<W> Node<W> {
    /// Sets the predicate that tells whether a waiter's client has gone. The node neither proposes nor retries the
    /// requests of such waiters.
    #[doc(hidden)]
    pub fn dropping_abandoned(self, is_abandoned: fn(&W) -> bool) -> Self {
        Self { is_abandoned, ..self }
    }

    /// Drops the queued proposals whose clients have gone. Such a proposal could overwrite what its client has written
    /// since.
    fn drop_abandoned(&mut self) {
        let Self { unproposed, unproposed_changes, proposals, effects, is_abandoned, .. } = self;
        for queue in [unproposed, unproposed_changes] {
            queue.retain(|(id, _)| {
                if !proposals.waiter(*id).is_some_and(*is_abandoned) {
                    return true;
                }
                if let Some(waiter) = proposals.take(*id) {
                    effects.push(Effect::Answer(waiter, Err(Refusal::DeadlineExceeded)));
                }
                false
            });
        }
    }

    /// Returns `waiter` if its proposal is admitted. If the node is overloaded or the log can't store the payload,
    /// sends the waiter an error and returns `None`.
    pub(super) fn admit(&mut self, payload: &Payload, waiter: W) -> Option<W> {
        let lag = self.raft.commit().0.saturating_sub(self.raft.applied().0);
        let busy = lag > self.options.apply_lag_max || self.proposals.len() >= self.options.proposals_max;
        let admitted = if busy { Err(Refusal::TooManyRequests) } else { (self.options.accepts)(payload) };
        if let Err(refusal) = admitted {
            self.effects.push(Effect::Answer(waiter, Err(refusal)));
            return None;
        }
        Some(waiter)
    }

    /// Removes from a peer's message the proposals that the log can't store, and returns `None` if none is left.
    ///
    /// An append that contains such an entry is dropped whole. The leader then can't count this member towards
    /// committing the entry, and the next leader may not have it.
    pub(super) fn drop_unsupported(&mut self, mut message: Message) -> Option<Message> {
        let accepts = self.options.accepts;
        if let Body::Propose { payloads } = &mut message.body {
            payloads.retain(|payload| accepts(payload).is_ok());
            // Forwarding a message with no proposals would stop a leader that runs etcd.
            if payloads.is_empty() {
                return None;
            }
        }
        if let Body::Append { entries, .. } = &message.body
            && let Some(unsupported) = entries.iter().find(|entry| accepts(&entry.payload).is_err())
        {
            self.effects.push(Effect::Unfit(message.from, unsupported.index));
            return None;
        }
        Some(message)
    }

    /// Passes a peer's forwarded proposals to Raft. If Raft can't accept them yet, queues them until `deadline`.
    pub(super) fn propose_for_peer(&mut self, message: Message, deadline: Instant) {
        if self.is_for_other_leader(&message) {
            return;
        }

        let has_change = proposes_change(&message);
        let from_member = self.raft.configuration().contains(message.from);
        // `defers_own_removal` may start a leadership transfer, so call it before `takes_proposals`.
        let is_deferred = match &message.body {
            Body::Propose { payloads } if from_member => {
                payloads.iter().any(|payload| self.defers_own_removal(payload))
            }
            _ => false,
        };
        // A command must not overtake the commands that are queued already.
        let is_next_in_order = has_change || !self.forwarded.has_commands();
        if self.raft.takes_proposals(has_change) && !is_deferred && is_next_in_order {
            let result = self.raft.step(Input::Receive(message.clone()));
            if result != Err(StepError::ProposalDropped(Dropped::Overload)) {
                return;
            }
        }

        if from_member {
            // Each follower admits only a share of the leader's limit, so their proposals together fit in the queue.
            let options = &self.options.raft;
            let bytes_max = options.inflight_bytes_max.max(options.uncommitted_bytes_max);
            self.forwarded.push_if_fits(message, deadline, bytes_max);
        }
    }

    /// Passes the queued proposals, both this member's and its peers', to Raft. Those that Raft can't accept yet stay
    /// queued until their deadline.
    pub(super) fn propose_queued(&mut self) {
        if !self.raft.takes_proposals(false) {
            return;
        }
        for (deadline, message) in self.forwarded.take() {
            self.propose_for_peer(message, deadline);
        }
        self.drop_abandoned();

        while !self.unproposed.is_empty() && !self.forwarded.has_commands() {
            let count = self.proposal_batch_len();
            let payloads = self.unproposed.iter().take(count).map(|(_, payload)| payload.clone()).collect();
            let Ok(bound) = self.propose_own(payloads) else {
                self.drop_expired_proposals();
                break;
            };
            for (id, payload) in self.unproposed.drain(..count) {
                if let Some(term) = bound {
                    self.proposals.bind(id, term, payload);
                }
            }
        }

        while let Some((id, payload)) = self.unproposed_changes.front().cloned() {
            if self.defers_own_removal(&payload) {
                break;
            }
            match self.propose_own(vec![payload.clone()]) {
                Ok(Some(term)) => self.proposals.bind(id, term, payload),
                Ok(None) => {}
                // Raft would reject this change at any time, so it must not block the changes queued after it.
                Err(StepError::ChangeIllegal(_)) => {
                    if let Some(waiter) = self.proposals.take(id) {
                        self.effects.push(Effect::Answer(waiter, Err(Refusal::NotEnoughStartedMembers)));
                    }
                }
                Err(_) => break,
            }
            self.unproposed_changes.pop_front();
        }
    }

    /// Returns how many queued commands to propose as one batch: up to `append_bytes_max` bytes, and at least one. A
    /// follower forwards the batch as a single message, which must fit a peer link's size limit.
    fn proposal_batch_len(&self) -> usize {
        let mut bytes = 0;
        for (count, (_, payload)) in self.unproposed.iter().enumerate() {
            if bytes > 0 && bytes + payload.size() > self.options.raft.append_bytes_max {
                return count;
            }
            bytes += payload.size();
        }
        self.unproposed.len()
    }
}
