//! Compares all that a member derives from its backend with a fresh load: after its start and each snapshot, and at random times.

use kontiki::internals;

use super::World;
use crate::{
    base::{
        fiber::atomically,
        rng::Rng,
        units::{Address, Micros},
    },
    check::Excuse,
    drivers::host::Host,
    plan::Extra,
};

/// The longest pause between two audits is this, and half of the run's time so far: tables grow, and faults end.
const PAUSE_MAX: Micros = 200_000;

impl<H: Host> World<H> {
    /// Audits the member at an address until its process ends.
    pub(super) fn keep_auditing(&self, address: Address) {
        let Some(process) = self.process(address).filter(|_| self.has(Extra::Audits)) else { return };
        let (world, rng) = (self.clone(), Rng::of(self.seed ^ self.host.now(), "audits"));
        let audits = async move {
            loop {
                world.audit(address);
                world.host.sleep(rng.below(PAUSE_MAX + world.host.now() / 2)).await;
            }
        };
        self.host.spawn(process, Box::pin(audits));
    }

    /// Audits the member at an address, once its apply worker has done its current work.
    pub(super) fn audit(&self, address: Address) {
        let running = self.process(address).zip(self.handle(address));
        let Some((process, handle)) = running.filter(|_| self.has(Extra::Audits)) else { return };
        let world = self.clone();
        let audit = async move {
            // It fails only if the member stops.
            let _ = internals::audit(&handle, move |audit| {
                world.probe.count("memory audited");
                if let Some(Err(fault)) = atomically(|| world.copy_of_tables(address).map(audit)) {
                    world.fail(format!(
                        "derived/load: the backend of member {address} can't be loaded: {fault}"
                    ));
                }
            })
            .await;
            Excuse::LockedNode.applies(internals::audit_node(&handle).await == Ok(false));
        };
        self.host.spawn(process, Box::pin(audit));
    }
}
