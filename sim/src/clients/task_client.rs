//! The client with which a [`Task`](crate::plan::Task) makes its calls, and the calls that it repeats until the faults
//! let them through.

use kontiki::wire::etcdserverpb as pb;

use super::client::Client;
use crate::{
    base::units::Micros,
    cluster::simulated::SimCluster,
    drivers::host::Host,
    history::{Call, Outcome},
};

const FIRST_CLIENT: u32 = 110_000;

const TIMEOUT: Micros = 2_000_000;
const RETRY_INTERVAL: Micros = 250_000;

impl<H: Host> Client<H> {
    /// Returns a new root client. It has a certificate, because a token might expire while the task waits.
    pub(super) fn for_task(cluster: &SimCluster<H>) -> Self {
        let number = FIRST_CLIENT + cluster.probe.turn("client of a task");
        Self::new(cluster.clone(), number, TIMEOUT).certified(true).as_root()
    }

    /// Sends `call` to the leader until its outcome is known, which may be after the faults. Returns whether it has
    /// succeeded.
    pub(super) async fn call_eventually(&self, call: impl Into<Call>) -> bool {
        let call = call.into();
        let attempts = async {
            loop {
                if let Some(leader) = self.cluster.leader() {
                    match self.call(leader, call.clone()).await {
                        Outcome::Ok(_) => return true,
                        Outcome::Refused { .. } => return false,
                        Outcome::Unknown(_) => {}
                    }
                }
                self.cluster.host.sleep(RETRY_INTERVAL).await;
            }
        };
        self.cluster.eventually(attempts).await.unwrap_or(false)
    }

    /// Revokes the lease `id`, if it exists. A run ends early only without leases.
    pub(super) async fn revoke_eventually(&self, id: i64) {
        self.call_eventually(pb::LeaseRevokeRequest { id }).await;
    }
}
