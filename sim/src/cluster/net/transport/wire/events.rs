//! Reports the messages that enter and leave the production HTTP peer transport to the trace and the oracles, with the
//! madsim driver. Arrivals are matched to sent messages by their contents.

use std::collections::{BTreeMap, VecDeque};

use kontiki::{
    raft::{Body, Message},
    runtime::PeerEvent,
    types::NodeId,
};
use tokio::sync::mpsc;

use crate::{
    base::{lock::lock, units::Address},
    cluster::net::{Net, SimPeers},
    drivers::host::Host,
    plan::Moment,
};

/// The trace counts a message as lost once this many later messages are in flight from the same sender to the same
/// receiver.
const IN_FLIGHT_MAX: usize = 256;

/// The Raft messages that were sent and have not arrived, each with its number in the trace, keyed by (sender,
/// receiver).
pub(super) type InFlight = BTreeMap<(NodeId, NodeId), VecDeque<(u64, Message)>>;

impl<H: Host> Net<H> {
    /// Records a Raft message that a member passes to the production HTTP transport. Returns the message to send, whose
    /// state hash may have been falsified to simulate divergence.
    pub(crate) fn announce_on_wire(&self, sender: &SimPeers<H>, message: Message) -> Message {
        let Some(to) = self.destination(sender, message.to) else { return message };
        let number = self.announce(sender.me, to, &message);
        let message = self.lock().falsify_hash(sender.me, to, message);
        let mut wire = self.wire();
        let queue = wire.in_flight.entry((message.from, message.to)).or_default();
        queue.push_back((number, message.clone()));
        let excess = queue.len().saturating_sub(IN_FLIGHT_MAX);
        for (number, _) in queue.drain(..excess) {
            self.probe.lost(number);
        }
        message
    }

    /// Returns the address at which the transport of `sender` reaches the member `to`.
    fn destination(&self, sender: &SimPeers<H>, to: NodeId) -> Option<Address> {
        if let Some((address, _)) = lock(&sender.peers).locations.get(&to) {
            return Some(*address);
        }
        // The transport also reaches a member that has dialled it and is not in the member list yet.
        self.lock().endpoints.iter().find(|(_, endpoint)| endpoint.id == to).map(|(address, _)| *address)
    }

    /// Records in the trace that a message from `from` has arrived at `receiver`. If several messages in flight satisfy
    /// `matches`, the newest is assumed to be the one.
    fn record_arrival(&self, receiver: &SimPeers<H>, from: NodeId, matches: impl Fn(&Message) -> bool) {
        let mut wire = self.wire();
        let queue = wire.in_flight.entry((from, receiver.id)).or_default();
        if let Some(position) = queue.iter().rposition(|(_, sent)| matches(sent))
            && let Some((number, _)) = queue.remove(position)
        {
            self.probe.delivered(number, receiver.me, &[]);
        }
    }
}

/// Forwards the events of a member's HTTP peer transport to its inbox, and reports each to the trace and the oracles.
pub(super) async fn forward<H: Host>(
    member: SimPeers<H>,
    mut events: mpsc::Receiver<PeerEvent>,
    inbox: mpsc::Sender<PeerEvent>,
) {
    let net = &member.net;
    while let Some(event) = events.recv().await {
        match &event {
            PeerEvent::Message(message) => net.record_arrival(&member, message.from, |sent| sent == message),
            PeerEvent::SnapshotReceived { from, .. } => {
                net.record_arrival(&member, *from, |sent| matches!(sent.body, Body::Snapshot(_)));
                net.moments.come(Moment::GetsSnapshot, member.me);
            }
            PeerEvent::SnapshotSent { ok: true, .. } => net.probe.count("snapshot transferred"),
            PeerEvent::SnapshotSent { ok: false, .. } => net.probe.count("snapshot transfer failed"),
            PeerEvent::Unreachable(_) | PeerEvent::TurnedAwayBy(_) => {}
        }
        if let Some(observer) = &member.observer {
            observer.received_event(member.id, &event);
        }
        drop(inbox.send(event).await);
    }
}
