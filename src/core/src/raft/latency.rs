//! Measures how long a peer takes to acknowledge entries. A leader whose disk has stalled uses this to find a faster
//! voter to step down for. It is all that a leader can know about a peer's disk, and needs no message that etcd lacks.

use crate::types::Index;

/// The length of a latency measurement window, in election timeouts. A measurement is remembered for one to two
/// windows.
const WINDOW_ELECTIONS: u64 = 5;

/// Tracks the longest recent time, in ticks, that a peer took to acknowledge an entry. It times one entry at a time.
#[derive(Debug, Default)]
pub(super) struct Latency {
    /// The index of the entry whose acknowledgement is being timed. `waited_ticks` counts the ticks so far.
    awaited_index: Index,
    waited_ticks: u64,
    /// The longest wait for an acknowledgement in the current window, in ticks. `longest_before` is that of the
    /// previous window.
    longest: u64,
    longest_before: u64,
    window_ticks: u64,
}

impl Latency {
    /// Advances the measurement by one tick. `matched` is the peer's match index, and `last` is the leader's last
    /// index.
    pub fn tick(&mut self, matched: Index, last: Index, election_ticks: u64) {
        if matched >= self.awaited_index {
            self.awaited_index = last;
            self.waited_ticks = 0;
        }
        if matched < self.awaited_index {
            self.waited_ticks += 1;
        }

        self.window_ticks += 1;
        if self.window_ticks >= WINDOW_ELECTIONS * election_ticks {
            self.window_ticks = 0;
            self.longest_before = std::mem::take(&mut self.longest);
        }
        self.longest = self.longest.max(self.waited_ticks);
    }

    /// Returns the longest recent wait for an acknowledgement, in ticks, including a wait that is still going on.
    pub fn worst_ticks(&self) -> u64 {
        self.longest.max(self.longest_before)
    }
}
