//! Simulates managed membership (`kontiki managed`): each pod of a Kubernetes StatefulSet runs the production server
//! under the production membership manager.
//!
//! A [`Plan`] is an installation followed by a few episodes. In each episode the operator scales or restarts the
//! StatefulSet, or volumes are lost, usually while pods are killed and the network is partitioned. The operator never
//! changes the membership by hand. These runs use their own random streams and oracles:
//!
//! | oracle | fails if |
//! |---|---|
//! | `one-cluster` | pods serve under two cluster ids |
//! | `not-empty` | a write is acknowledged at a revision that an earlier write had |
//! | `durable` | a pod lacks an acknowledged write after an episode |
//! | `available` | writes stall for too long in an episode without faults |
//! | `identity` | a member was replaced although its pod kept its volume and stayed in the StatefulSet |
//! | `converges` | the voters are not exactly the pods, some time after the faults have ended |
//! | `exits` | a pod stops with an error although its disk works |
//! | `derived` | a pod's in-memory state differs from a fresh load of its backend |

mod episodes;
mod oracles;
mod plan;
mod pods;

use std::collections::BTreeMap;

pub use self::plan::Plan;
use self::pods::Pods;
use crate::{
    base::{panics, rng::Rng},
    cluster::knobs,
    drivers::{
        AnyHost,
        event_loop::{Executor, Order},
    },
};

/// The result of one simulated run of managed membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The violations that the oracles found. Empty if the run passed.
    pub violations: Vec<String>,
    /// The run's log: one line for each action of the operator, fault, and event of a pod.
    pub log: Vec<String>,
    /// How often each counted event happened, by the event's name.
    pub counts: BTreeMap<&'static str, u64>,
    /// A hash over the run's events, such as its peer messages, for checking that a seed repeats exactly.
    pub hash: u64,
}

/// Draws the managed-membership plan for `seed`, and runs it.
pub fn run(seed: u64) -> Outcome {
    run_plan(&Plan::drawn(seed))
}

/// Runs a managed-membership plan on the event loop. A panic or a deadlock counts as a violation.
pub fn run_plan(plan: &Plan) -> Outcome {
    let seed = plan.seed;
    let executor = Executor::new();
    let pods = Pods::new(AnyHost::EventLoop(executor.clone()), seed);
    knobs::begin(seed, pods.probe.clone());
    let panicked = panics::caught(|| {
        let episodes = episodes::run(pods.clone(), plan.clone());
        if executor.run(&Rng::of(seed, "managed order"), Order::Drawn, episodes).is_none() {
            pods.fail("the run is stuck".into());
        }
    });
    if let Some(panic) = panicked {
        pods.fail(panic);
    }

    let outcome = pods.end();
    executor.clear();
    knobs::end();
    outcome
}
