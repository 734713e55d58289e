//! How large the pieces of a transfer are, and how long the sender pauses between them.

use std::time::Duration;

use crate::knob::Knob;

const PIECE_BYTES_MIN: Knob<usize> = Knob::new("pace.piece_bytes_min", 64 << 10, 256..=8_192);
const PIECE_BYTES_MAX: usize = 4 << 20;

/// About how long a piece may occupy the link and the disks. A heartbeat or an append may have to wait that long.
const PIECE_TIME_MAX: Duration = Duration::from_millis(50);

/// Up to this load, in entries and batches of messages a second, a member counts as idle. Heartbeats alone stay below.
const IDLE: u64 = 50;
/// From this load on, a transfer pauses half of the time.
const BUSY: u64 = 250;

/// One stalled piece must not stall the transfer for as long again.
const PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) struct Pace {
    piece_bytes: usize,
    /// The shortest time that a piece took. It stands for the round trip, during which the link is free.
    fastest: Duration,
}

impl Pace {
    pub fn new() -> Self {
        Self { piece_bytes: PIECE_BYTES_MIN.get(), fastest: Duration::MAX }
    }

    pub fn piece_bytes(&self) -> usize {
        self.piece_bytes
    }

    /// Notes how long it took until a piece of `bytes` was confirmed.
    pub fn sent(&mut self, bytes: usize, took: Duration) {
        self.fastest = self.fastest.min(took);
        let occupied = took - self.fastest;
        if occupied > PIECE_TIME_MAX {
            self.piece_bytes = (self.piece_bytes / 2).max(PIECE_BYTES_MIN.get());
        } else if occupied < PIECE_TIME_MAX / 2 && bytes >= self.piece_bytes {
            self.piece_bytes = (self.piece_bytes * 2).min(PIECE_BYTES_MAX);
        }
    }
}

/// How long to pause after work that `took` so long, under a `load`.
pub(super) fn pause(took: Duration, load: u64) -> Duration {
    let share = (load.clamp(IDLE, BUSY) - IDLE) as u32;
    took.min(PAUSE_MAX) * share / (BUSY - IDLE) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_fit_the_bandwidth_whatever_the_round_trip() {
        let settled = |bytes_per_second: f64, round_trip_ms| {
            let mut pace = Pace::new();
            for _ in 0..20 {
                let busy = Duration::from_secs_f64(pace.piece_bytes() as f64 / bytes_per_second);
                pace.sent(pace.piece_bytes(), busy + Duration::from_millis(round_trip_ms));
            }
            pace.piece_bytes()
        };
        for round_trip_ms in [0, 200] {
            assert_eq!(settled(1e9, round_trip_ms), PIECE_BYTES_MAX);
            assert_eq!(settled(1e7, round_trip_ms), 512 << 10);
            assert!(settled(1e5, round_trip_ms) <= 2 * PIECE_BYTES_MIN.get());
        }
    }

    #[test]
    fn an_idle_member_does_not_pause_and_a_busy_one_half_of_the_time() {
        let took = Duration::from_millis(40);
        assert_eq!(
            [0, IDLE, 150, BUSY, u64::MAX].map(|load| pause(took, load).as_millis()),
            [0, 0, 20, 40, 40]
        );
        assert_eq!(pause(Duration::from_secs(60), BUSY), PAUSE_MAX);
    }
}
