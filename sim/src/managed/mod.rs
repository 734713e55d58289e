//! Simulates managed membership: the pods of a StatefulSet, each the shipped server under the shipped manager.
//!
//! A [`Plan`] is an installation and some episodes. In each the operator scales the set, or volumes are lost, mostly while pods
//! are killed and the network is partitioned. Nobody ever changes the members by hand. These runs have random streams of
//! their own.
//!
//! | oracle | fails if |
//! |---|---|
//! | `one-cluster` | pods serve under two cluster ids |
//! | `not-empty` | a write is acknowledged at a revision that an earlier one had |
//! | `durable` | a pod lacks an acknowledged write after an episode |
//! | `available` | writes stop for long in an episode without faults |
//! | `identity` | a member that kept its volume and its place in the set was replaced |
//! | `converges` | the voters are not exactly the pods, some time after the faults have ended |
//! | `exits` | a pod stops with an error although its disk works |
//! | `derived` | what a pod holds in memory differs from a fresh load of its backend |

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
        storm::{Executor, Order},
    },
};

/// The result of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// What the oracles found.
    pub violations: Vec<String>,
    /// What the operator, the faults and the pods did, a line each.
    pub log: Vec<String>,
    /// What happened how often.
    pub counts: BTreeMap<&'static str, u64>,
    /// The hash of all messages.
    pub hash: u64,
}

/// Runs one seed.
pub fn run(seed: u64) -> Outcome {
    run_plan(&Plan::drawn(seed))
}

/// Runs one plan.
pub fn run_plan(plan: &Plan) -> Outcome {
    let (seed, executor) = (plan.seed, Executor::new());
    let pods = Pods::new(AnyHost::EventLoop(executor.clone()), seed);
    knobs::begin(seed, pods.probe.clone());
    let panicked = panics::caught(|| {
        let episodes = episodes::run(pods.clone(), plan.clone());
        if executor.run(&Rng::of(seed, "managed order"), Order::Drawn, episodes).is_none() {
            pods.fail("the run is stuck".into());
        }
    });
    panicked.into_iter().for_each(|panic| pods.fail(panic));
    let outcome = pods.end();
    executor.clear();
    knobs::end();
    outcome
}
