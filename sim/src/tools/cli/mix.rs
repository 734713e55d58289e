//! Maps each seed to a kind of simulation for `--worlds mixed`, the default. Each expensive kind gets a fixed share of
//! the seeds, which bounds its share of the CPU time.

/// A kind of simulation, as selected by `--worlds`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum RunKind {
    /// All kinds, each with a fixed share of the seeds.
    Mixed,
    /// Very short runs that exercise MVCC, watches, leases and auth, and spend little time on consensus.
    Dense,
    /// Short runs that exercise Raft, membership and storage under frequent faults, with a light client load.
    Consensus,
    /// Short runs under any kind of fault, in which all clients use one feature and the same few keys.
    Tiny,
    /// Long runs with many keys and features.
    Large,
    /// Faults that hit any number of members, even a majority. The cluster may stop, but must not destroy a surviving
    /// copy of the data.
    Disasters,
    /// Backup scenarios, in which several clusters write to and restore from one continuous backup archive.
    Lives,
    /// Kubernetes pods with managed membership, which scale, restart and lose volumes.
    Managed,
    /// A short coverage-guided search: one `tiny` run and eleven mutations of it.
    Explored,
    /// Repeats a snapshot install, a repair, a forced start, a takeover or a restore, with a power loss at each of its
    /// disk operations.
    PowerLosses,
    /// Disks with a size, which the clients or another program fill.
    FillingDisks,
}

/// The seeds of each kind of simulation, as (kind, period, remainder). A seed belongs to the first kind with
/// `seed % period == remainder`, or else to `Dense`. The periods give each kind the share of CPU time that
/// `docs/reference/simulator.md` states and `sim run` prints.
const MIX: [(RunKind, u64, u64); 9] = [
    (RunKind::PowerLosses, 1_024, 509),
    (RunKind::Lives, 64, 45),
    (RunKind::Explored, 512, 381),
    (RunKind::FillingDisks, 64, 13),
    (RunKind::Managed, 64, 29),
    (RunKind::Disasters, 32, 31),
    (RunKind::Large, 64, 0),
    (RunKind::Tiny, 8, 4),
    (RunKind::Consensus, 4, 2),
];

/// The seeds of each kind of simulation on the madsim driver, as (kind, period, remainder). The remaining seeds are
/// `Tiny` rather than `Dense`, because this driver adds the network stack, which a dense run hardly uses.
const MIX_ON_MADSIM: [(RunKind, u64, u64); 3] =
    [(RunKind::Disasters, 32, 31), (RunKind::Large, 8, 0), (RunKind::Tiny, 1, 0)];

impl RunKind {
    /// Returns the kind of simulation that `seed` has under `--worlds mixed`, and the seed's index among the seeds of
    /// that kind. Kinds that `is_possible` rejects are skipped.
    pub fn of_mixed(seed: u64, on_madsim: bool, is_possible: impl Fn(Self) -> bool) -> (Self, u64) {
        let mix: &[_] = if on_madsim { &MIX_ON_MADSIM } else { &MIX };
        for &(kind, period, remainder) in mix {
            if seed % period == remainder && is_possible(kind) {
                return (kind, seed / period);
            }
        }
        (Self::Dense, seed)
    }

    /// Returns the name of this kind as a value of `--worlds`.
    pub fn name(self) -> String {
        clap::ValueEnum::to_possible_value(&self).map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_gets_its_full_share_of_seeds() {
        for (kind, period, _) in MIX {
            let seeds = (0..4_096).filter(|seed| RunKind::of_mixed(*seed, false, |_| true).0 == kind);
            assert_eq!(seeds.count() as u64, 4_096 / period, "{kind:?}");
        }
    }
}
