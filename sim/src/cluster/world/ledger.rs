//! Notes the rows that members write in the run's [`Ledger`].

use std::sync::Arc;

use super::World;
use crate::{
    base::{lock::lock, units::Address},
    check::ledger::Ledger,
    cluster::backend::Wrote,
    drivers::host::Host,
    history::Micros,
};

impl<H: Host> World<H> {
    /// What hears of the batches of the member at an address.
    pub(super) fn on_rows(&self, member: Address) -> Wrote {
        let (ledger, host) = (self.ledger.clone(), self.host.clone());
        Arc::new(move |indices, writes| lock(&ledger).take(member, Micros(host.now()), indices, writes))
    }

    /// The ledger so far, for the oracles.
    pub(crate) fn ledger(&self) -> Ledger {
        let mut ledger = lock(&self.ledger).clone();
        lock(&self.hasher.0).iter().for_each(|(hash, password)| ledger.hashed(hash, password));
        ledger
    }
}
