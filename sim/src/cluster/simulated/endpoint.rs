//! Sets up the gRPC services of a simulated member: behind the production listeners with the madsim driver, and
//! otherwise as a router that clients call directly. With `ScenarioOption::Relay`, a degraded member can also forward
//! calls to a peer.

use std::sync::Arc;

use kontiki::{internals::Endpoint, server::api::Api};

use super::{SimCluster, SimHandle};
use crate::{
    base::units::Address,
    cluster::{net::Serving, seams::SimRuntime},
    drivers::host::Host,
    plan::ScenarioOption,
};

impl<H: Host> SimCluster<H> {
    /// Creates the gRPC services of a member that has just started.
    pub(super) fn open_endpoint(&self, address: Address, handle: &SimHandle<H>) -> Serving<SimRuntime<H>> {
        let on_wire = self.net.serve_ports(address, handle, self.has(ScenarioOption::Relay));
        on_wire.unwrap_or_else(|| Serving::without_listeners(self.open_router(address, handle)))
    }

    fn open_router(&self, address: Address, handle: &SimHandle<H>) -> Api<SimHandle<H>> {
        if !self.has(ScenarioOption::Relay) {
            return Api::new(handle.clone());
        }
        let Some(process) = self.process(address) else { return Api::new(handle.clone()) };

        let election = self.knobs.election_timeout();
        let endpoint = Endpoint::new(handle.clone(), self.net.relay_links(address, election));
        self.host.spawn(process, Box::pin(endpoint.clone().monitor()));
        let api = endpoint.api();
        self.net.accept_relayed(
            address,
            Arc::new(move |request| Box::pin(endpoint.clone().serve_relayed(request))),
        );
        api
    }
}
