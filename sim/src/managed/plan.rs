//! The plan of a managed-membership run: the operator's actions, as serializable data. They are drawn before the run
//! begins, so a saved plan keeps its meaning when the server's behaviour changes. `episodes` carries them out.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::oracles::PODS_MAX;
use crate::base::{rng::Rng, units::Address};

/// How many episodes follow the installation in a plan that is drawn from a seed.
const EPISODES: u32 = 5;

/// The plan of a simulated run of managed membership: a seed, and the operator's actions on the StatefulSet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The seed from which the run draws its timing, network behaviour and faults.
    pub seed: u64,
    episodes: Vec<Episode>,
}

/// One action of the operator, after which the cluster's members must converge to the set of pods.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Episode {
    pub action: Action,
    /// Whether pods are killed and network links are cut during the episode.
    pub faults: bool,
}

/// What happens to the StatefulSet in one episode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Action {
    /// Creates `replicas` pods. The first `early` pods date from before the operator raised the replica count, so their
    /// member lists name only those `early` pods.
    Install {
        replicas: u32,
        early: u32,
    },
    /// Scales up to `to` pods. If `rolls` is false there is no rolling update, and the old pods keep their outdated
    /// member lists.
    Grow {
        to: u32,
        rolls: bool,
        /// Whether the operator mistakenly forces a new cluster on those added pods that still have a volume from an
        /// earlier episode.
        #[serde(default)]
        forces: bool,
    },
    /// Scales down to `to` pods, and gives the remaining pods the shorter member list by a rolling update.
    Shrink {
        to: u32,
    },
    RestartAll,
    /// The given pods, a minority, lose their volumes.
    LoseVolumes(BTreeSet<Address>),
    /// All pods except the given one lose their volumes, and the operator forces a new cluster on the survivor.
    LoseAllBut(Address),
    /// The given pod is killed, and restarts with a stale request to force a new cluster.
    ForceInError(Address),
}

impl Plan {
    /// Draws the plan for `seed`: an installation, followed by random episodes.
    pub fn drawn(seed: u64) -> Self {
        let rng = Rng::of(seed, "managed plan");
        let force_rng = Rng::of(seed, "managed plan: force");
        let mut replicas = *rng.pick(&[1, 1, 2, 3, 3, 3, 5]);
        let early = if rng.chance(250_000) { draw_pod(&rng, replicas) } else { replicas };
        let mut actions = vec![Action::Install { replicas, early }];
        for _ in 0..EPISODES {
            let to = *rng.pick(&[1, 1, 2, 3, 3, 3, 4, 5, 5, PODS_MAX]);
            let action = match rng.below(6) {
                0 if replicas >= 3 => {
                    Action::LoseVolumes((0..(replicas - 1) / 2).map(|_| draw_pod(&rng, replicas)).collect())
                }
                1 if replicas >= 2 => Action::LoseAllBut(draw_pod(&rng, replicas)),
                _ if to > replicas => {
                    Action::Grow { to, rolls: rng.chance(600_000), forces: force_rng.chance(500_000) }
                }
                _ if to < replicas => Action::Shrink { to },
                _ if force_rng.chance(300_000) => Action::ForceInError(draw_pod(&force_rng, replicas)),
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

/// Draws one of the pods 1 to `replicas`.
pub(super) fn draw_pod(rng: &Rng, replicas: u32) -> Address {
    rng.between(1, replicas.into()) as Address
}

impl Action {
    /// Returns the number of pods after this action, given that there were `replicas` before it.
    pub fn replicas_after(&self, replicas: u32) -> u32 {
        match *self {
            Self::Install { replicas: to, .. } | Self::Grow { to, .. } | Self::Shrink { to } => to,
            Self::RestartAll | Self::LoseVolumes(_) | Self::LoseAllBut(_) | Self::ForceInError(_) => replicas,
        }
    }
}
