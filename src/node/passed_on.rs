//! Proposals from peers that came while nobody could take them.

use std::collections::VecDeque;

use crate::{
    raft::{Body, Message, Payload},
    types::Instant,
};

/// Proposals that wait for a leader, for the end of a hand-over, or for the change before them. A peer passes each on once:
/// were it dropped, its client would wait in vain.
#[derive(Debug, Default)]
pub(super) struct PassedOn {
    /// Each with when its client waits no more, in that order.
    messages: VecDeque<(Instant, Message)>,
    bytes: usize,
}

impl PassedOn {
    /// Keeps a message, if there is room for it. One that is alone may have any size.
    pub fn keep(&mut self, message: Message, deadline: Instant, bytes_max: usize) {
        let bytes = size(&message);
        if self.messages.is_empty() || self.bytes + bytes <= bytes_max {
            self.bytes += bytes;
            self.messages.push_back((deadline, message));
        }
    }

    /// Hands out all of them, each with its deadline.
    pub fn take(&mut self) -> VecDeque<(Instant, Message)> {
        std::mem::take(self).messages
    }

    /// Forgets what nobody waits for any more.
    pub fn expire(&mut self, now: Instant) {
        while let Some((_, message)) = self.messages.pop_front_if(|(deadline, _)| *deadline <= now) {
            self.bytes -= size(&message);
        }
    }
}

/// The memory that a message takes, roughly: an empty payload takes some, too.
fn size(message: &Message) -> usize {
    let Body::Propose { payloads } = &message.body else { return size_of::<Message>() };
    payloads.iter().map(|payload| size_of::<Payload>() + payload.size()).sum()
}
