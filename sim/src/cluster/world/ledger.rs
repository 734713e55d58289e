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

    /// Takes the ledger, for the oracles.
    pub(crate) fn take_ledger(&self) -> Ledger {
        let mut ledger = std::mem::take(&mut *lock(&self.ledger));
        lock(&self.hasher.0).iter().for_each(|(hash, password)| ledger.hashed(hash, password));
        ledger
    }
}
