//! Divides a member's memory budget into fixed shares for requests, watches, the Raft log and the caches. Each of those
//! components takes its limit from [`MemoryBudget`].

/// The number of bytes that a member may use for caches and for work in flight. The key index, leases, users and
/// watches grow with what clients create, and are not counted in the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget(u64);

/// A consumer of memory that gets a fixed share of the [`MemoryBudget`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// Client requests and responses in flight.
    Requests,
    /// Watch events that are buffered for slow watchers.
    Watches,
    /// Raft log entries that are kept in memory.
    Log,
    /// The cache of keys' current values.
    Values,
    /// RocksDB's block cache.
    BlockCache,
    /// RocksDB's memtables: writes that are not flushed yet.
    Memtables,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self(1 << 30)
    }
}

impl MemoryBudget {
    /// The smallest allowed memory budget, in bytes.
    pub const BYTES_MIN: u64 = 64 << 20;

    /// Returns a budget of `bytes`, raised to [`Self::BYTES_MIN`] if it is smaller.
    pub fn of(bytes: u64) -> Self {
        Self(bytes.max(Self::BYTES_MIN))
    }

    /// Returns a budget of exactly `bytes`, even below [`Self::BYTES_MIN`]. Used by the simulator.
    #[cfg(feature = "internals")]
    pub(crate) fn unchecked(bytes: u64) -> Self {
        Self(bytes)
    }

    /// Returns the default budget for a process whose memory is limited to `limit` bytes: half of the limit, but at
    /// most the usual default of 1 GiB.
    pub(crate) fn within(limit: Option<u64>) -> Self {
        let default = Self::default();
        match limit {
            Some(limit) => Self::of(default.bytes().min(limit / 2)),
            None => default,
        }
    }

    /// Returns the total budget in bytes.
    pub fn bytes(self) -> u64 {
        self.0
    }

    /// Returns the number of bytes that `part` may use. The caches get little, because the operating system caches the
    /// backend's files in memory that it can reclaim. A tenth of the budget is left for allocator overhead.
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

    /// Returns the metrics label for this share of the memory budget.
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
    fn low_memory_limit_lowers_the_default_budget() {
        let limits = [Some(1 << 20), Some(512 << 20), Some(64 << 30), None];
        assert_eq!(limits.map(|limit| MemoryBudget::within(limit).bytes() >> 20), [64, 256, 1024, 1024]);
    }
}
