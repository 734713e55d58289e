//! What members learn of each other when they dial: that a process has ended, and leader priorities.

use kontiki::{runtime::PeerEvent, types::NodeId};

use super::Net;
use crate::{base::units::Address, drivers::host::Host};

impl<H: Host> Net<H> {
    /// The process of a member has ended, and its machine has closed its connections.
    pub(super) fn refuse_at(&self, address: Address, id: NodeId) {
        // The end of a stream, a new connection, and its refusal.
        let (net, noticed) = (self.clone(), self.host.now() + 3 * self.usual().delay.1);
        self.lock().refuses_from.insert(address, noticed);
        let report = move || {
            let peers: Vec<Address> = net.lock().endpoints.keys().copied().collect();
            for peer in peers.into_iter().filter(|peer| net.is_refused(*peer, address)) {
                net.tell(peer, PeerEvent::Unreachable(id));
            }
        };
        // The shipped transport finds out by itself.
        if self.transports.get().is_none() {
            self.host.at(noticed, Box::new(report));
        }
    }

    /// Whether the peers of an address can notice that its process has ended.
    pub(crate) fn refuses(&self, address: Address) -> bool {
        self.lock().refuses_from.contains_key(&address)
    }

    pub(super) fn is_refused(&self, from: Address, to: Address) -> bool {
        let is_noticed = self.lock().refuses_from.get(&to).is_some_and(|at| *at <= self.host.now());
        is_noticed && !self.link(from, to).cut && !self.link(to, from).cut
    }

    pub(crate) fn set_leader_priority(&self, id: NodeId, priority: i64) {
        self.lock().leader_priorities.insert(id, priority);
    }
}
