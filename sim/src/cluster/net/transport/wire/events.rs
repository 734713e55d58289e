//! Shows the trace and the oracles what goes into the shipped peer links, and what comes out of them.

use std::collections::{BTreeMap, VecDeque};

use kontiki::{
    raft::{Body, Message},
    runtime::PeerEvent,
    types::NodeId,
};
use tokio::sync::mpsc;

use crate::{
    base::lock::lock,
    cluster::net::{Net, SimPeers},
    drivers::host::Host,
    plan::Moment,
};

/// The trace counts a message as lost once so many later ones are in flight between the same members.
const IN_FLIGHT_MAX: usize = 256;

/// The messages that have not arrived, with their numbers in the trace, by sender and receiver.
pub(super) type InFlight = BTreeMap<(NodeId, NodeId), VecDeque<(u64, Message)>>;

impl<H: Host> Net<H> {
    /// Records a message that a member gives to its shipped peer links. Returns the message that these are to send.
    pub(crate) fn announce_on_wire(&self, sender: &SimPeers<H>, message: Message) -> Message {
        let known = lock(&sender.peers).places.get(&message.to).map(|(address, _)| *address);
        // The links also reach a member that has dialled them, and is not in the member list yet.
        let running = || {
            self.lock().endpoints.iter().find(|(_, end)| end.id == message.to).map(|(address, _)| *address)
        };
        let Some(to) = known.or_else(running) else { return message };
        let number = self.announce(sender.me, to, &message);
        let message = self.lock().as_told(sender.me, to, message);
        let mut wire = self.wire();
        let queue = wire.in_flight.entry((message.from, message.to)).or_default();
        queue.push_back((number, message.clone()));
        let excess = queue.len().saturating_sub(IN_FLIGHT_MAX);
        queue.drain(..excess).for_each(|(number, _)| self.probe.lost(number));
        message
    }

    /// Of several messages in flight that match, the last is taken for the one that has arrived.
    fn record_arrival(&self, receiver: &SimPeers<H>, from: NodeId, matches: impl Fn(&Message) -> bool) {
        let mut wire = self.wire();
        let queue = wire.in_flight.entry((from, receiver.id)).or_default();
        if let Some((number, _)) =
            queue.iter().rposition(|(_, sent)| matches(sent)).and_then(|at| queue.remove(at))
        {
            self.probe.delivered(number, receiver.me, &[]);
        }
    }
}

/// Passes the events of a member's peer links on to its inbox.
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
        member.observer.iter().for_each(|observer| observer.comes(member.id, &event));
        drop(inbox.send(event).await);
    }
}
