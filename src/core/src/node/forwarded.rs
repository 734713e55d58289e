//! A bounded queue for the proposals that peers have forwarded to this member. The node keeps them here while Raft
//! can't accept them, instead of dropping them.

use std::collections::VecDeque;

use crate::{
    raft::{Body, Message, Payload},
    types::Instant,
};

/// Proposals that wait for a leader, for capacity in its log, for a leadership transfer to end, or for a pending
/// configuration change. A peer forwards each only once in a term, so dropping one would leave its client waiting until
/// it times out.
#[derive(Debug, Default)]
pub(super) struct ForwardedProposals {
    /// The queued `Propose` messages, each with its deadline, in deadline order.
    messages: VecDeque<(Instant, Message)>,
    bytes: usize,
}

impl ForwardedProposals {
    /// Queues a message if it fits in `bytes_max`. An empty queue accepts a message of any size.
    pub fn push_if_fits(&mut self, message: Message, deadline: Instant, bytes_max: usize) {
        let bytes = size(&message);
        if self.messages.is_empty() || self.bytes + bytes <= bytes_max {
            self.bytes += bytes;
            self.messages.push_back((deadline, message));
        }
    }

    /// Whether a command, as opposed to a configuration change, is queued. No later command may enter the log before
    /// it, because its client may have given up and sent a newer write.
    pub fn has_commands(&self) -> bool {
        self.messages.iter().any(|(_, message)| !proposes_change(message))
    }

    /// Drains the queue.
    pub fn take(&mut self) -> VecDeque<(Instant, Message)> {
        std::mem::take(self).messages
    }

    /// Drops the messages whose deadline has passed.
    pub fn expire(&mut self, now: Instant) {
        while let Some((_, message)) = self.messages.pop_front_if(|(deadline, _)| *deadline <= now) {
            self.bytes -= size(&message);
        }
    }
}

/// Whether a message proposes a configuration change.
pub(super) fn proposes_change(message: &Message) -> bool {
    let Body::Propose { payloads } = &message.body else { return false };
    payloads.iter().any(|payload| matches!(payload, Payload::Change(_)))
}

/// Estimates the memory that a message uses, in bytes. Even an empty payload counts.
fn size(message: &Message) -> usize {
    let Body::Propose { payloads } = &message.body else { return size_of::<Message>() };
    payloads.iter().map(|payload| size_of::<Payload>() + payload.size()).sum()
}
