//! Notes the rows that members write in the run's [`Ledger`].

use std::sync::Arc;

use super::World;
use crate::{
    base::{lock::lock, units::Address},
    check::ledger::{Ledger, is_checkpoint},
    cluster::backend::Wrote,
    drivers::host::Host,
    history::Micros,
};

impl<H: Host> World<H> {
    /// What hears of the batches of the member at an address.
    pub(super) fn on_rows(&self, member: Address) -> Wrote {
        let (ledger, host, net) = (self.ledger.clone(), self.host.clone(), self.net.clone());
        Arc::new(move |indices, writes| {
            // etcd's database has no checkpoints of leases. Beside a real etcd, members clear them.
            if writes.iter().any(is_checkpoint) {
                net.send_etcd_snapshots(false);
            }
            lock(&ledger).take(member, Micros(host.now()), indices, writes);
        })
    }

    /// The ledger so far, for the oracles.
    pub(crate) fn ledger(&self) -> Ledger {
        let mut ledger = lock(&self.ledger).clone();
        lock(&self.hasher.0).iter().for_each(|(hash, password)| ledger.hashed(hash, password));
        ledger
    }
}
