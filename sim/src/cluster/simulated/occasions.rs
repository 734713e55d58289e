//! Tells workloads about the moments at which a member is most likely to serve something wrong, so that they can send
//! their requests right then.

use std::sync::{Arc, Mutex};

use tokio::sync::mpsc;

use super::SimCluster;
use crate::{
    base::{lock::lock, rng::Rng, units::Address},
    cluster::backend::BeforePublication,
    drivers::host::Host,
    plan::ScenarioOption,
};

/// The chance, in a million, that an apply batch waits for readers before it is published.
const LATE_PUBLICATIONS: u32 = 20_000;

/// A moment in a member that a workload can act on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Occasion {
    /// The member has rebuilt its state: it has started, also after a repair, or installed a snapshot.
    Recovered,
    /// The member has applied a change of users or roles.
    RightsChanged,
    /// The member has written an apply batch, and waits for a moment before it makes the batch visible.
    Unpublished,
}

type Subscriber = mpsc::UnboundedSender<(Address, Occasion)>;

/// The workloads that want to hear of each [`Occasion`]. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Occasions(Arc<Mutex<Vec<Subscriber>>>);

impl Occasions {
    /// Returns a receiver of all later occasions, each with its member.
    pub fn subscribe(&self) -> mpsc::UnboundedReceiver<(Address, Occasion)> {
        let (sender, receiver) = mpsc::unbounded_channel();
        lock(&self.0).push(sender);
        receiver
    }

    pub(super) fn report(&self, member: Address, occasion: Occasion) {
        lock(&self.0).retain(|subscriber| subscriber.send((member, occasion)).is_ok());
    }
}

impl<H: Host> SimCluster<H> {
    /// Returns the callback that sometimes delays the publication of an apply batch of `member`, for long enough that a
    /// request can arrive. Returns `None` without [`ScenarioOption::SlowReaders`].
    pub(super) fn before_publication(&self, member: Address, rng: Rng) -> Option<BeforePublication> {
        if !self.has(ScenarioOption::SlowReaders) {
            return None;
        }
        let cluster = self.clone();
        Some(Arc::new(move || {
            let delay = 2 * cluster.knobs.link.delay.1;
            if cluster.fault_phase_left() <= delay || !rng.chance(LATE_PUBLICATIONS) {
                return None;
            }
            cluster.occasions.report(member, Occasion::Unpublished);
            Some(delay)
        }))
    }
}
