//! Clients of a run with [`Extra::Retries`] abandon calls, and repeat them on other members.
//!
//! The first member is not told, as when it is frozen or behind a load balancer. So the abandoned call may arrive
//! before or after its repetition, and may end long after the repetition has returned.

use std::future::Future;

use super::{client::Client, worker::Worker};
use crate::{base::units::Address, drivers::host::Host, plan::Extra};

/// How often one call is abandoned at most.
const ABANDONED_MAX: usize = 3;

/// Of a million calls that are answered at once, how many are abandoned.
pub(super) const SHORT_CALLS: u32 = 50_000;

/// Of a million calls that wait in a queue, how many are abandoned.
pub(super) const LONG_CALLS: u32 = 500_000;

impl<H: Host> Worker<H> {
    /// At `rate`, starts `call`, abandons it, and moves to another member, where the caller repeats it.
    pub(super) async fn abandon<F>(&mut self, rate: u32, call: impl Fn(Client<H>, Address) -> F)
    where
        F: Future<Output: Send> + Send + 'static,
    {
        for _ in 0..ABANDONED_MAX {
            if !self.world.has(Extra::Retries) || !self.rng.chance(rate) {
                return;
            }
            self.world.probe.count("call abandoned and repeated");
            let delay = if self.rng.chance(300_000) { self.moment() } else { 0 };
            let (abandoned, noticed) = (self.moment(), 4 * self.moment());
            self.beside(delay, call(self.client.patient(abandoned + noticed), self.member));
            self.world.host.sleep(abandoned).await;
            let mut others = self.world.addresses();
            others.retain(|other| *other != self.member);
            if !others.is_empty() {
                self.member = *self.rng.pick(&others);
            }
        }
    }
}
