//! How long a peer takes to acknowledge entries. That is all a leader can know of the peer's disk, and it needs no
//! message that etcd lacks.

use crate::types::Index;

/// A wait is remembered for at least this many election timeouts, and at most for twice as many.
const WINDOW_ELECTIONS: u64 = 5;

/// Times one entry after another, in ticks, and keeps the longest recent wait.
#[derive(Debug, Default)]
pub(super) struct Latency {
    /// The entry that is being timed, and for how long the peer has lacked it.
    awaited: Index,
    waited: u64,
    /// The longest wait in the current window, and in the one before.
    longest: u64,
    longest_before: u64,
    window_ticks: u64,
}

impl Latency {
    /// A tick has passed. The peer has acknowledged up to `matched`, and the leader's log ends at `last`.
    pub fn tick(&mut self, matched: Index, last: Index, election_ticks: u64) {
        if matched >= self.awaited {
            (self.awaited, self.waited) = (last, 0);
        }
        self.waited += u64::from(matched < self.awaited);
        self.window_ticks += 1;
        if self.window_ticks >= WINDOW_ELECTIONS * election_ticks {
            (self.window_ticks, self.longest_before) = (0, std::mem::take(&mut self.longest));
        }
        self.longest = self.longest.max(self.waited);
    }

    /// The longest recent wait, which may not be over yet.
    pub fn worst(&self) -> u64 {
        self.longest.max(self.longest_before)
    }
}
