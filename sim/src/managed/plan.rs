//! What the operator does in a run, decided before it begins. So a plan means the same whatever the server does.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::oracles::PODS_MAX;
use crate::base::{rng::Rng, units::Address};

/// How many episodes follow the installation in a drawn plan.
const EPISODES: u32 = 5;

/// A run of managed membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// Decides the timing, the network and the faults.
    pub seed: u64,
    episodes: Vec<Episode>,
}

/// One action of the operator, after which the members must converge to the pods.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Episode {
    pub action: Action,
    /// Whether pods are killed and links are cut meanwhile.
    pub faults: bool,
}

/// What happens to the set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Action {
    /// Creates the pods. The first `early` ones are from before the operator changed their mind, and list only themselves.
    Install {
        replicas: u32,
        early: u32,
    },
    /// Adds pods. Without a rolling update, the old pods keep their outdated lists.
    Grow {
        to: u32,
        rolls: bool,
        /// Whether the operator forces a new cluster at the old volumes that come back.
        #[serde(default)]
        forces: bool,
    },
    /// Deletes pods, and updates the lists of the others.
    Shrink {
        to: u32,
    },
    RestartAll,
    /// A minority of the pods lose their volumes.
    LoseVolumes(BTreeSet<Address>),
    /// All other pods lose their volumes, and the operator forces a new cluster at this one.
    LoseAllBut(Address),
    /// This pod is down for a while, and starts with an outdated request to force a new cluster.
    ForceInError(Address),
}

impl Plan {
    /// What a seed means.
    pub fn drawn(seed: u64) -> Self {
        let (rng, force_rng) = (Rng::of(seed, "managed plan"), Rng::of(seed, "managed plan: force"));
        let any = |replicas: u32| rng.between(1, replicas.into()) as Address;
        let mut replicas = *rng.pick(&[1, 1, 2, 3, 3, 3, 5]);
        let early = if rng.chance(250_000) { any(replicas) } else { replicas };
        let mut actions = vec![Action::Install { replicas, early }];
        for _ in 0..EPISODES {
            let to = *rng.pick(&[1, 1, 2, 3, 3, 3, 4, 5, 5, PODS_MAX]);
            let action = match rng.below(6) {
                0 if replicas >= 3 => {
                    Action::LoseVolumes((0..(replicas - 1) / 2).map(|_| any(replicas)).collect())
                }
                1 if replicas >= 2 => Action::LoseAllBut(any(replicas)),
                _ if to > replicas => {
                    Action::Grow { to, rolls: rng.chance(600_000), forces: force_rng.chance(500_000) }
                }
                _ if to < replicas => Action::Shrink { to },
                _ if force_rng.chance(300_000) => {
                    Action::ForceInError(force_rng.between(1, replicas.into()) as Address)
                }
                _ => Action::RestartAll,
            };
            replicas = action.replicas_after(replicas);
            actions.push(action);
        }
        let episodes = actions.into_iter().map(|action| Episode { action, faults: rng.chance(700_000) });
        Self { seed, episodes: episodes.collect() }
    }

    pub(super) fn episodes(&self) -> &[Episode] {
        &self.episodes
    }
}

impl Action {
    /// The number of pods after this action, in a set that had `replicas`.
    pub fn replicas_after(&self, replicas: u32) -> u32 {
        match *self {
            Self::Install { replicas: to, .. } | Self::Grow { to, .. } | Self::Shrink { to } => to,
            Self::RestartAll | Self::LoseVolumes(_) | Self::LoseAllBut(_) | Self::ForceInError(_) => replicas,
        }
    }
}
