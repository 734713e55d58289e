//! Decides when the backup at `member/snap/db` is rewritten, unless `--snap-db-interval` is given.
//!
//! Each rewrite writes all data, so the rewrites share a budget that follows what clients write. An outdated backup is
//! rewritten once the budget covers the size of the data, or once the backup is a day old. The rewrite of a large or
//! busy store also waits for a time that is proportional to its size. A small store whose clients pause may overdraw
//! the budget by a few rewrites.

use std::time::Duration;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// The budget of a member that has just started, and the most that a rewrite can leave of it. It pays for the rewrites
/// of a small store whose operator tries this way of backup by hand.
const SPARE_BYTES: u64 = 4 * MIB;

/// The bytes by which the budget grows each second, in addition to what clients write. Without them, a few small writes
/// would wait for a day.
const BYTES_PER_SECOND: u64 = 4 * KIB;

/// The age at which an outdated backup is rewritten whatever the budget.
const AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// The largest store whose backup is rewritten without a delay. A larger one would compete with clients' next requests.
const SMALL_BYTES: u64 = 20 * MIB;

/// The time without writes after which a small store may overdraw its budget. An operator who writes a key by hand
/// pauses, and a client that renews a key all day doesn't.
const PAUSE: Duration = Duration::from_secs(2);

/// The number of rewrites by which a small store may overdraw its budget. An operator tries more than once.
const OVERDRAWN_REWRITES_MAX: i64 = 3;

/// A store is busy for [`BUSY_FOR`] after clients have written this much between two polls, which are a second apart.
/// A rewrite in the middle of such a burst would spend the budget on a backup that lacks the rest of it.
const BUSY_BYTES: u64 = 64 * KIB;
const BUSY_FOR: Duration = Duration::from_millis(1500);

/// The delay before the backup of a large or busy store is rewritten, for each MiB of data.
const DELAY_PER_MIB: Duration = Duration::from_secs(4);

/// The maximum of that delay for each GiB of data, rounded up. It grows with the store, so that the rewrite of a very
/// large one takes only a small part of the time, and does not fall into the import that fills it.
const DELAY_MAX_PER_GIB: Duration = Duration::from_secs(600);

/// The state of the file `member/snap/db`, relative to the member's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Backup {
    /// The file is the placeholder, is damaged, or is no backup of this member.
    None,
    /// The backup lacks some writes. `age` is the time since it was written.
    Outdated {
        age: Duration,
    },
    Current,
}

/// The measurements that the refresher takes once a second.
#[derive(Clone, Copy, Debug)]
pub(super) struct Poll {
    /// The monotonic time.
    pub now: Duration,
    /// The bytes that the member has appended to its WAL since it started.
    pub logged_bytes: u64,
    pub data_bytes: u64,
    pub backup: Backup,
}

/// The budget for rewrites of `member/snap/db`, and the timers that delay them.
#[derive(Debug)]
pub(super) struct Pace {
    /// The budget, which is negative while it is overdrawn.
    budget_bytes: i64,
    previous: Option<Poll>,
    last_write_at: Duration,
    busy_until: Duration,
    /// The bytes that clients have written in the current burst.
    burst_bytes: u64,
    /// Since when the file has needed a rewrite, or `None` while it is current.
    waiting_since: Option<Duration>,
    has_failed: bool,
}

impl Pace {
    pub fn new() -> Self {
        Self {
            budget_bytes: SPARE_BYTES as i64,
            previous: None,
            last_write_at: Duration::ZERO,
            busy_until: Duration::ZERO,
            burst_bytes: 0,
            waiting_since: None,
            has_failed: false,
        }
    }

    /// Accounts for the writes and the time since the previous poll, and returns whether a rewrite is due.
    pub fn poll(&mut self, poll: Poll) -> bool {
        self.earn(poll);
        let is_affordable = match poll.backup {
            Backup::Current => {
                self.waiting_since = None;
                return false;
            }
            Backup::Outdated { age } => self.budget_allows(poll) || age >= AGE_MAX,
            Backup::None => true,
        };
        let waiting_since = *self.waiting_since.get_or_insert(poll.now);
        is_affordable && poll.now >= waiting_since + self.delay(poll)
    }

    /// Charges the budget for an attempt to rewrite a backup of `data_bytes`.
    pub fn note_rewrite(&mut self, data_bytes: u64, has_failed: bool) {
        let overdraft_max =
            if data_bytes <= SMALL_BYTES { OVERDRAWN_REWRITES_MAX * data_bytes as i64 } else { 0 };
        self.budget_bytes = (self.budget_bytes - data_bytes as i64).max(-overdraft_max);
        self.waiting_since = None;
        self.has_failed = has_failed;
    }

    fn budget_allows(&self, poll: Poll) -> bool {
        let may_overdraw = poll.data_bytes <= SMALL_BYTES && poll.now >= self.last_write_at + PAUSE;
        let data_bytes = poll.data_bytes as i64;
        let overdraft_max = if may_overdraw { OVERDRAWN_REWRITES_MAX * data_bytes } else { 0 };
        self.budget_bytes - data_bytes >= -overdraft_max
    }

    fn earn(&mut self, poll: Poll) {
        let previous = self.previous.replace(poll).unwrap_or(poll);
        let logged_bytes = poll.logged_bytes.saturating_sub(previous.logged_bytes);
        // Small keys take more space in the backend than in the WAL, and a received snapshot bypasses the WAL.
        let grown_bytes = poll.data_bytes.saturating_sub(previous.data_bytes);
        let written_bytes = logged_bytes.max(grown_bytes);
        if logged_bytes > 0 {
            self.last_write_at = poll.now;
        }
        if written_bytes >= BUSY_BYTES {
            self.busy_until = poll.now + BUSY_FOR;
            self.burst_bytes += written_bytes;
        }

        let elapsed_ms = poll.now.saturating_sub(previous.now).as_millis() as u64;
        let mut earned_bytes = written_bytes + BYTES_PER_SECOND * elapsed_ms / 1000;
        // A burst counts again when it ends. Rewrites during a long import would otherwise leave nothing for its
        // result.
        if poll.now >= self.busy_until {
            earned_bytes += std::mem::take(&mut self.burst_bytes);
        }
        let budget_max = (poll.data_bytes + SPARE_BYTES) as i64;
        self.budget_bytes = (self.budget_bytes + earned_bytes as i64).min(budget_max);
    }

    fn delay(&self, poll: Poll) -> Duration {
        let is_busy = poll.now < self.busy_until;
        if poll.data_bytes <= SMALL_BYTES && !is_busy && !self.has_failed {
            return Duration::ZERO;
        }
        let delay = DELAY_PER_MIB.mul_f64(poll.data_bytes as f64 / MIB as f64);
        let delay_max = DELAY_MAX_PER_GIB.mul_f64(poll.data_bytes.div_ceil(GIB) as f64);
        delay.min(delay_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_SECONDS: u64 = 24 * 3600;

    /// A member that polls its pace once a second, and rewrites its backup when that is due.
    struct Member {
        pace: Pace,
        poll: Poll,
        written_at: Duration,
    }

    impl Member {
        /// Starts a member that has `data_bytes` of data, and a current backup of them.
        fn with_data(data_bytes: u64) -> Self {
            let poll = Poll { now: Duration::ZERO, logged_bytes: 0, data_bytes, backup: Backup::Current };
            let mut pace = Pace::new();
            pace.poll(poll);
            Self { pace, poll, written_at: Duration::ZERO }
        }

        /// Runs for `seconds`, in each of which clients overwrite `bytes`. Returns the number of rewrites.
        fn update(&mut self, seconds: u64, bytes: u64) -> u64 {
            let mut rewrites = 0;
            for _ in 0..seconds {
                self.poll.now += Duration::from_secs(1);
                self.poll.logged_bytes += bytes;
                let is_changed = bytes > 0 || self.poll.backup != Backup::Current;
                if is_changed && self.poll.backup != Backup::None {
                    self.poll.backup = Backup::Outdated { age: self.poll.now - self.written_at };
                }
                if self.pace.poll(self.poll) {
                    self.pace.note_rewrite(self.poll.data_bytes, false);
                    self.poll.backup = Backup::Current;
                    self.written_at = self.poll.now;
                    rewrites += 1;
                }
            }
            rewrites
        }

        fn idle(&mut self, seconds: u64) -> u64 {
            self.update(seconds, 0)
        }
    }

    #[test]
    fn rewrites_follow_what_clients_write() {
        for data_bytes in [30 * KIB, 2 * MIB, 10 * MIB, 100 * MIB, 2048 * MIB] {
            for bytes_per_second in [300, 15 * KIB, 10 * MIB] {
                let rewrites = Member::with_data(data_bytes).update(DAY_SECONDS, bytes_per_second);
                let budget_bytes = SPARE_BYTES + DAY_SECONDS * (bytes_per_second + BYTES_PER_SECOND);
                let rewrites_max = (budget_bytes / data_bytes).max(1);
                assert!(
                    (1..=rewrites_max).contains(&rewrites),
                    "{data_bytes} {bytes_per_second}: {rewrites}"
                );
            }
            assert_eq!(Member::with_data(data_bytes).idle(2 * DAY_SECONDS), 0);
        }
    }

    #[test]
    fn small_store_is_rewritten_after_each_write_by_hand() {
        let mut member = Member::with_data(200 * KIB);
        for _ in 0..20 {
            assert_eq!(member.update(1, 100), 1);
            member.idle(3);
        }
    }

    #[test]
    fn pause_lets_a_small_store_overdraw_its_budget_by_three_rewrites() {
        let mut member = Member::with_data(10 * MIB);
        assert_eq!(member.update(30, 100), 0);
        assert_eq!(member.idle(2), 1);
        for _ in 0..2 {
            assert_eq!(member.update(1, 100) + member.idle(2), 1);
        }
        assert_eq!(member.update(1, 100) + member.idle(600), 0);
    }

    #[test]
    fn burst_is_saved_once_as_soon_as_it_ends() {
        let mut member = Member::with_data(30 * KIB);
        for _ in 0..10 {
            member.poll.data_bytes += MIB;
            assert_eq!(member.update(1, MIB), 0);
        }
        assert_eq!(member.update(2, 300), 1);
        assert_eq!(member.update(300, 15 * KIB), 0);
    }

    #[test]
    fn slow_import_is_saved_as_soon_as_it_ends() {
        let mut member = Member::with_data(30 * KIB);
        for _ in 0..100 {
            member.poll.data_bytes += 100 * KIB;
            member.update(1, 100 * KIB);
        }
        assert!(member.written_at > Duration::ZERO, "the import never spent any budget");
        member.idle(2);
        assert_eq!(member.poll.backup, Backup::Current);
    }

    #[test]
    fn large_store_without_a_backup_gets_one_after_its_delay() {
        for (data_bytes, delay_seconds) in [(100 * MIB, 400), (GIB, 600), (GIB + 1, 1200), (8 * GIB, 4800)] {
            let mut member = Member::with_data(data_bytes);
            member.poll.backup = Backup::None;
            assert_eq!(member.idle(delay_seconds), 0);
            assert_eq!(member.idle(1), 1);
        }
    }

    #[test]
    fn one_small_write_to_a_large_store_is_saved_within_a_day() {
        let mut member = Member::with_data(8192 * MIB);
        assert_eq!(member.update(1, 100) + member.idle(DAY_SECONDS), 1);
    }

    #[test]
    fn failed_rewrite_is_retried_after_the_delay() {
        let mut member = Member::with_data(10 * MIB);
        member.poll.backup = Backup::None;
        member.pace.note_rewrite(10 * MIB, true);
        assert_eq!(member.idle(40), 0);
        assert_eq!(member.idle(1), 1);
    }
}
