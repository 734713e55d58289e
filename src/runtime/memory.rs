//! How a member divides its memory budget.

/// The memory that a member may use for caches and for work in progress. The key index, leases, users and watches
/// themselves grow with what clients store, and come on top of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget(u64);

/// What takes a share of a [`MemoryBudget`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// Requests and responses under way.
    Requests,
    /// Events that wait for slow watchers.
    Watches,
    /// Entries of the Raft log.
    Log,
    /// Current values.
    Values,
    /// RocksDB's blocks.
    BlockCache,
    /// RocksDB's writes that are not flushed yet.
    Memtables,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self(1 << 30)
    }
}

impl MemoryBudget {
    /// The smallest budget.
    pub const BYTES_MIN: u64 = 64 << 20;

    /// A budget of `bytes`, or the smallest one.
    pub fn of(bytes: u64) -> Self {
        Self(bytes.max(Self::BYTES_MIN))
    }

    /// A budget that may be below the smallest one, for a simulation.
    #[cfg(feature = "internals")]
    pub(crate) fn unchecked(bytes: u64) -> Self {
        Self(bytes)
    }

    /// The default for a process that may use `limit` bytes in all: half of that, if it is less than usual.
    pub(crate) fn within(limit: Option<u64>) -> Self {
        Self::of(limit.map_or(u64::MAX, |limit| limit / 2).min(Self::default().0))
    }

    /// The whole budget.
    pub fn bytes(self) -> u64 {
        self.0
    }

    /// The bytes that a part may take. The caches are small, because the system caches the backend's files, and can take
    /// that memory back. The shares leave a tenth to the allocator.
    pub(crate) fn share(self, part: Part) -> usize {
        let sixty_fourths = match part {
            Part::Requests => 24,
            Part::Log => 16,
            Part::Watches => 8,
            Part::Memtables => 6,
            Part::Values => 2,
            Part::BlockCache => 1,
        };
        usize::try_from(self.0 / 64 * sixty_fourths).unwrap_or(usize::MAX)
    }
}

impl Part {
    pub const ALL: [Self; 6] =
        [Self::Requests, Self::Watches, Self::Log, Self::Values, Self::BlockCache, Self::Memtables];

    /// Its label in the metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Watches => "watches",
            Self::Log => "log",
            Self::Values => "values",
            Self::BlockCache => "block_cache",
            Self::Memtables => "memtables",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_fit_into_the_budget() {
        for budget in [0, 100_000_000, 1 << 30, u64::MAX].map(MemoryBudget::of) {
            let shared: u64 = Part::ALL.map(|part| budget.share(part) as u64).iter().sum();
            assert!(shared <= budget.bytes() / 10 * 9, "{budget:?}");
        }
    }

    #[test]
    fn a_small_limit_lowers_the_default() {
        let limits = [Some(1 << 20), Some(512 << 20), Some(64 << 30), None];
        assert_eq!(limits.map(|limit| MemoryBudget::within(limit).bytes() >> 20), [64, 256, 1024, 1024]);
    }
}
