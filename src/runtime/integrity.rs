//! The options that control how a member checks its stored data and repairs damage. They are set by flags, and used by
//! `server::integrity`.

use std::time::Duration;

/// The options of the scrubber and of self-repair. Start from [`IntegrityOptions::default`], which has the defaults of
/// the flags, and assign to its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IntegrityOptions {
    /// The pause between two consistency checks (`--corrupt-check-time`). Zero means a pause that follows what
    /// clients write, between a minute and a day. It also turns off the periodic `HashKV` comparison with members that
    /// run etcd.
    pub check_interval: Duration,
    /// The rate at which a consistency check reads stored data (`--scrub-bytes-per-second`). 0 means no limit.
    pub scrub_bytes_per_second: u64,
    /// Whether the member compares `HashKV` with its peers before it serves clients (the feature gate
    /// `InitialCorruptCheck`).
    pub initial_check: bool,
    /// Whether the member compares the hash of each compaction with its peers (the feature gate `CompactHashCheck`).
    pub compact_check: bool,
    /// How often the compaction hash check polls for a new compaction (`--compact-hash-check-time`).
    pub compact_check_interval: Duration,
    /// Whether a member with damaged data repairs itself from the other members (`--auto-repair`).
    pub repair: bool,
    /// The time window in which a member repairs itself at most [`IntegrityOptions::REPAIRS_MAX`] times.
    pub repair_window: Duration,
}

impl IntegrityOptions {
    /// The maximum number of self-repairs within one [`IntegrityOptions::repair_window`].
    pub const REPAIRS_MAX: usize = 3;
}

impl Default for IntegrityOptions {
    fn default() -> Self {
        Self {
            check_interval: Duration::ZERO,
            scrub_bytes_per_second: 32 << 20,
            initial_check: false,
            compact_check: false,
            compact_check_interval: Duration::from_secs(60),
            repair: true,
            repair_window: Duration::from_secs(3600),
        }
    }
}
