//! Sends and delivers single Raft messages on the simulated network: reports each to the trace, applies the link's
//! faults, and makes the checks of the receiver's peer port.

use kontiki::{
    raft::{Body, Message},
    runtime::PeerEvent,
    wire,
};

use super::{Held, Net};
use crate::{
    base::{
        lock::lock,
        units::{Address, PEER_PORT},
    },
    cluster::moments::Output,
    drivers::host::Host,
    plan::{Moment, link::Link},
};

impl<H: Host> Net<H> {
    /// Reports an outgoing Raft message to the trace, the oracles and waiting faults. Returns its sequence number in
    /// the trace.
    pub(super) fn announce(&self, from: Address, to: Address, message: &Message) -> u64 {
        let number = self.probe.sent(from, to, message);
        (self.on_message)(message);
        self.moments.report_output(from, Output::Message);
        match message.body {
            Body::Vote { pre: false, .. } => self.moments.come(Moment::Campaigns, from),
            Body::VoteReply { pre: false, granted: true } => self.moments.come(Moment::Votes, from),
            Body::TimeoutNow => self.moments.come(Moment::HandsOver, from),
            Body::Snapshot(_) => self.moments.come(Moment::SendsSnapshot, from),
            _ => {}
        }
        number
    }

    /// Sends one Raft message over a link, which may lose, withhold, delay or duplicate it.
    pub(super) fn send(&self, from: Address, to: Address, message: &Message, bytes: Vec<u8>) {
        let link = self.link(from, to);
        let number = self.announce(from, to, message);
        // A real connection never delivers twice. Messages that Raft must tolerate twice are duplicated anyway, but not
        // a proposal, which would be appended twice.
        let once = matches!(message.body, Body::Propose { .. });
        if !link.cut && !once && link.echoes > 0 {
            // A lost message can have an echo too, which then looks like a very long delay.
            let bytes = bytes.clone();
            self.maybe_duplicate(link, move |net| net.deliver(from, to, number, &bytes));
        }
        if link.cut || self.rng.chance(link.loss) {
            self.probe.lost(number);
            // The sender notices a cut link, though not always at the first message.
            if link.cut && self.rng.chance(500_000) {
                self.notify(from, PeerEvent::Unreachable(message.to));
            }
            return;
        }
        if !once && self.rng.chance(link.twice) {
            self.put_on_link(from, to, link, number, message, bytes.clone());
        }
        self.put_on_link(from, to, link, number, message, bytes);
    }

    /// Withholds or carries one copy of `message`, which is encoded in `bytes` and has not been lost.
    fn put_on_link(
        &self,
        from: Address,
        to: Address,
        link: Link,
        number: u64,
        message: &Message,
        bytes: Vec<u8>,
    ) {
        if link.held {
            self.lock().withheld.entry((from, to)).or_default().push(Held::Message(number, bytes));
        } else if self.is_narrow(to) {
            let is_append = matches!(message.body, Body::Append { .. });
            self.deliver_with_limited_bandwidth(from, to, number, bytes, is_append);
        } else {
            self.carry(from, to, number, bytes, self.delay(link));
        }
    }

    pub(super) fn deliver(&self, from: Address, to: Address, number: u64, bytes: &[u8]) {
        // What can't be decoded is dropped, as a real link drops it.
        let Ok(message) = wire::raft::decode_message(bytes) else {
            self.probe.lost(number);
            return;
        };
        let inner = self.lock();
        let sender = inner.endpoints.get(&from);
        let Some(receiver) = inner.endpoints.get(&to) else {
            self.probe.lost(number);
            return;
        };

        let mut known = lock(&receiver.peers);
        if known.removed.contains(&message.from) {
            self.probe.lost(number);
            // The sender may have exited, and another member may have taken its address.
            if let Some(sender) = sender
                && sender.id == message.from
            {
                sender.notify(PeerEvent::TurnedAwayBy(message.to));
            }
            return;
        }
        if message.to != receiver.id {
            self.probe.lost(number);
            return;
        }

        // Learn the address of an unknown or moved sender so that it can be answered, as the peer port does from
        // `X-PeerURLs`.
        if known.locations.get(&message.from).is_none_or(|(address, _)| *address != from) {
            let port = sender.and_then(|sender| sender.ports.last().copied()).unwrap_or(PEER_PORT);
            known.locations.insert(message.from, (from, port));
        }
        self.probe.delivered(number, to, bytes);
        receiver.notify(PeerEvent::Message(inner.falsify_hash(from, to, message)));
    }
}
