//! Models what members learn when they dial each other: whether a peer listens at the URL that they know, that its
//! process has exited or it rejects them as removed, and its leader priority and disk headroom.

use kontiki::{
    runtime::{Headroom, PeerEvent},
    types::NodeId,
};

use super::{Net, Peers};
use crate::{
    base::{
        lock::lock,
        units::{Address, Micros},
    },
    drivers::host::Host,
};

/// How often a member dials its peers, and so finds out whether one of them rejects it as removed.
const DIAL_EVERY: Micros = 1_000_000;

impl<H: Host> Net<H> {
    /// Dials the member's peers periodically, as production's streams do, and notifies the member if a peer rejects it
    /// as removed.
    pub(super) async fn dial(self, address: Address, id: NodeId, peers: Peers) {
        loop {
            self.host.sleep(DIAL_EVERY).await;
            let known = lock(&peers).locations.clone();
            for (by, (peer, port)) in known {
                let is_cut = self.link(address, peer).cut || self.link(peer, address).cut;
                if !is_cut && self.is_listening(peer, port) && self.turns_away(peer, id) {
                    self.notify(address, PeerEvent::TurnedAwayBy(by));
                }
            }
        }
    }

    /// Returns whether the member at `address` would reject a connection from `id` because `id` was removed from the
    /// cluster.
    pub fn turns_away(&self, address: Address, id: NodeId) -> bool {
        self.peers_of(address).is_some_and(|peers| lock(&peers).removed.contains(&id))
    }

    /// Returns what the member at `address` knows of its peers, or `None` if no member is running there.
    pub(super) fn peers_of(&self, address: Address) -> Option<Peers> {
        self.lock().endpoints.get(&address).map(|endpoint| endpoint.peers.clone())
    }

    /// Returns the address and the port at which the member at `address` dials its peer `id`.
    pub(crate) fn location_of_peer(&self, address: Address, id: NodeId) -> Option<(Address, u16)> {
        let peers = self.peers_of(address)?;
        lock(&peers).locations.get(&id).copied()
    }

    /// Returns whether the member at `address` listens on `port`. Also returns `true` if no member is running there.
    pub(super) fn is_listening(&self, address: Address, port: u16) -> bool {
        self.lock().endpoints.get(&address).is_none_or(|endpoint| endpoint.ports.contains(&port))
    }

    /// Returns whether the member at `from` has a correct address and port for the member at `to`, and so can dial it.
    pub(super) fn has_correct_address(&self, from: Address, to: Address) -> bool {
        let Some(peers) = self.peers_of(from) else { return false };
        // Copy the list, because `is_listening` takes the network's lock, which `deliver` takes before this one.
        let known: Vec<(Address, u16)> = lock(&peers).locations.values().copied().collect();
        known.into_iter().any(|(address, port)| address == to && self.is_listening(address, port))
    }

    /// Handles the exit of the member `id` on a machine that stays up: its connections are closed, and shortly
    /// afterwards its peers find that `address` refuses connections.
    pub(super) fn refuse_at(&self, address: Address, id: NodeId) {
        // Three trips: the end of the stream, the attempt to reconnect, and its refusal.
        let noticed_at = self.host.now() + 3 * self.usual().delay.1;
        self.lock().refuses_from.insert(address, noticed_at);

        // The production transport detects the refusal by itself.
        if self.transports.get().is_none() {
            let net = self.clone();
            self.host.at(noticed_at, Box::new(move || net.report_refusal(address, id)));
        }
    }

    /// Reports the member `id` as unreachable to each member whose connections to `address` are refused.
    fn report_refusal(&self, address: Address, id: NodeId) {
        let peers: Vec<Address> = self.lock().endpoints.keys().copied().collect();
        for peer in peers {
            if self.is_refused(peer, address) {
                self.notify(peer, PeerEvent::Unreachable(id));
            }
        }
    }

    /// Returns whether `address` refuses connections, so that peers can notice that its process has exited. It is
    /// `false` if the machine vanished.
    pub(crate) fn refuses_connections(&self, address: Address) -> bool {
        self.lock().refuses_from.contains_key(&address)
    }

    pub(super) fn is_refused(&self, from: Address, to: Address) -> bool {
        let is_noticed = self.lock().refuses_from.get(&to).is_some_and(|at| *at <= self.host.now());
        is_noticed && !self.link(from, to).cut && !self.link(to, from).cut
    }

    pub(super) fn set_headroom(&self, id: NodeId, headroom: Headroom) {
        if headroom == Headroom::Ample {
            self.lock().short_of_space.remove(&id);
        } else {
            self.lock().short_of_space.insert(id, headroom);
        }
    }

    pub(crate) fn set_leader_priority(&self, id: NodeId, priority: i64) {
        self.lock().leader_priorities.insert(id, priority);
    }
}
