//! How a member checks its stored data, and what it does about damage.

use std::time::Duration;

/// The options of the scrubber and of self-repair. Start from [`IntegrityOptions::default`], which has the defaults of the
/// flags, and assign to its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IntegrityOptions {
    /// The pause between two checks (`--corrupt-check-time`). With zero it is a minute, or more if a check takes long, and
    /// members that run etcd are not asked for `HashKV`.
    pub check_interval: Duration,
    /// How fast a check reads (`--scrub-bytes-per-second`); 0 for no limit.
    pub scrub_bytes_per_second: u64,
    /// Whether `HashKV` is compared before clients are served (the feature gate `InitialCorruptCheck`).
    pub initial_check: bool,
    /// Whether the hash of each compaction is compared (the feature gate `CompactHashCheck`).
    pub compact_check: bool,
    /// How often that check looks for a new compaction (`--compact-hash-check-time`).
    pub compact_check_interval: Duration,
    /// Whether a damaged member repairs itself from the others (`--auto-repair`).
    pub repair: bool,
    /// A member repairs itself at most [`IntegrityOptions::REPAIRS_MAX`] times in this span.
    pub repair_window: Duration,
}

impl IntegrityOptions {
    /// See [`IntegrityOptions::repair_window`].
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
