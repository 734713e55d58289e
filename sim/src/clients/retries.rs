//! Makes the plan's clients abandon calls and retry them on other members, in runs with [`Extra::Retries`].
//!
//! The first member does not notice the cancellation at once, as when it is frozen or behind a load balancer. So the
//! abandoned call may arrive before or after its retry, and may finish long after the retry has returned.

use std::future::Future;

use super::{client::Client, worker::Worker};
use crate::{base::units::Address, drivers::host::Host, plan::Extra};

/// The maximum number of times that one call is abandoned and retried.
const ABANDONED_MAX: usize = 3;

/// The probability, per million, of abandoning a call that normally returns at once.
pub(super) const SHORT_CALLS: u32 = 50_000;

/// The probability, per million, of abandoning a call that waits for a lock or an election.
pub(super) const LONG_CALLS: u32 = 500_000;

impl<H: Host> Worker<H> {
    /// With probability `rate` per million, starts `call` in the background, abandons it and switches to another
    /// member, up to `ABANDONED_MAX` times. The caller then sends the same call as the retry. Does nothing without
    /// [`Extra::Retries`].
    pub(super) async fn abandon<F>(&mut self, rate: u32, call: impl Fn(Client<H>, Address) -> F)
    where
        F: Future<Output: Send> + Send + 'static,
    {
        for _ in 0..ABANDONED_MAX {
            if !self.world.has(Extra::Retries) || !self.rng.chance(rate) {
                return;
            }
            self.world.probe.count("call abandoned and repeated");
            let delay = if self.rng.chance(300_000) { self.random_delay() } else { 0 };
            let (abandoned, noticed) = (self.random_delay(), 4 * self.random_delay());
            self.spawn_after(delay, call(self.client.patient(abandoned + noticed), self.member));
            self.world.host.sleep(abandoned).await;
            let mut others = self.world.addresses();
            others.retain(|other| *other != self.member);
            if !others.is_empty() {
                self.member = *self.rng.pick(&others);
            }
        }
    }
}
