//! Which kind of world a seed stands for. Each costly kind has a fixed share of the seeds, and so of the CPU time.

/// A kind of simulated cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Worlds {
    /// All kinds, each with a fixed share of the seeds.
    Mixed,
    /// Very short runs of the state machine and the API, in which consensus costs little.
    Dense,
    /// Short runs of Raft, membership and storage under frequent faults, in which clients cost little.
    Consensus,
    /// Short runs in which all clients use the same few things, under any fault.
    Tiny,
    /// Long runs with many keys and features.
    Large,
    /// Faults that hit any number of members: the cluster may stop, but destroys no copy.
    Disasters,
    /// Lives of a backup's archive, with several clusters.
    Lives,
    /// Pods with managed membership.
    Managed,
    /// A tiny world and eleven mutants of it.
    Explored,
    /// A power loss at each disk operation of a snapshot install, a repair, a forced start, a takeover or a restore.
    PowerLosses,
}

/// A seed is of the first kind with `seed % period == remainder`, or else dense. The periods give each kind the share of the CPU time
/// that `docs/reference/simulator.md` states; `sim run` prints the shares.
const MIX: [(Worlds, u64, u64); 8] = [
    (Worlds::PowerLosses, 1_024, 509),
    (Worlds::Lives, 512, 253),
    (Worlds::Explored, 512, 381),
    (Worlds::Managed, 64, 29),
    (Worlds::Disasters, 64, 31),
    (Worlds::Large, 64, 0),
    (Worlds::Tiny, 8, 4),
    (Worlds::Consensus, 4, 2),
];

/// The same on madsim, where the others are tiny. That driver adds the network, which a dense world hardly uses.
const MIX_ON_MADSIM: [(Worlds, u64, u64); 3] =
    [(Worlds::Disasters, 32, 31), (Worlds::Large, 8, 0), (Worlds::Tiny, 1, 0)];

impl Worlds {
    /// The kind of a mixed `seed`, among the kinds that `is_possible`, and how many seeds of that kind come before it.
    pub fn of_mixed(seed: u64, on_madsim: bool, is_possible: impl Fn(Self) -> bool) -> (Self, u64) {
        let mix: &[_] = if on_madsim { &MIX_ON_MADSIM } else { &MIX };
        let found =
            mix.iter().find(|(kind, period, remainder)| seed % period == *remainder && is_possible(*kind));
        found.map_or((Self::Dense, seed), |(kind, period, _)| (*kind, seed / period))
    }

    /// The value of `--worlds`.
    pub fn name(self) -> String {
        clap::ValueEnum::to_possible_value(&self).map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_kind_takes_the_seeds_of_another() {
        for (kind, period, _) in MIX {
            let seeds = (0..4_096).filter(|seed| Worlds::of_mixed(*seed, false, |_| true).0 == kind);
            assert_eq!(seeds.count() as u64, 4_096 / period, "{kind:?}");
        }
    }
}
