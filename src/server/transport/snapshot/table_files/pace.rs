//! How large the pieces of a transfer are, and how long the sender pauses between them.

use std::time::Duration;

use crate::knob::Knob;

const PIECE_BYTES_MIN: Knob<usize> = Knob::new("pace.piece_bytes_min", 64 << 10, 256..=8_192);
const PIECE_BYTES_MAX: usize = 4 << 20;

/// About how long a piece may occupy the link and the disks. A heartbeat or an append may have to wait that long.
const PIECE_TIME_MAX: Duration = Duration::from_millis(50);

/// How much more is put down to jitter. A bandwidth that varies looks like jitter that grows with the pieces.
const JITTER_MAX: Duration = Duration::from_millis(250);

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
    /// The mean difference in time between consecutive pieces of equal size. Smaller pieces would not avoid that delay.
    jitter: Duration,
    /// The size and the time of the last piece.
    last: (usize, Duration),
}

impl Pace {
    pub fn new() -> Self {
        Self {
            piece_bytes: PIECE_BYTES_MIN.get(),
            fastest: Duration::MAX,
            jitter: Duration::ZERO,
            last: (0, Duration::ZERO),
        }
    }

    pub fn piece_bytes(&self) -> usize {
        self.piece_bytes
    }

    /// Notes how long it took until a piece of `bytes` was confirmed.
    pub fn sent(&mut self, bytes: usize, took: Duration) {
        // Four deviations, as in TCP's retransmission timeout.
        let allowed = PIECE_TIME_MAX + (4 * self.jitter).min(JITTER_MAX);
        let (last_bytes, last_took) = std::mem::replace(&mut self.last, (bytes, took));
        if bytes == last_bytes {
            // The cap keeps a single stall from counting for much.
            self.jitter = (7 * self.jitter + took.abs_diff(last_took).min(allowed)) / 8;
        }
        self.fastest = self.fastest.min(took);
        let occupied = took - self.fastest;
        if occupied >= allowed / 2 && bytes <= PIECE_BYTES_MIN.get() {
            // Its size is not the cause, so the round trip has become longer.
            self.fastest = took;
        } else if occupied > allowed {
            self.piece_bytes = (self.piece_bytes / 2).max(PIECE_BYTES_MIN.get());
        } else if occupied < allowed / 2 && bytes >= self.piece_bytes {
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

    /// The sizes of the first 100 pieces. As in the sender, each is read before the one before it is confirmed.
    fn sizes(bytes_per_second: impl Fn(u64) -> f64, round_trip_ms: impl Fn(u64) -> u64) -> Vec<usize> {
        let mut pace = Pace::new();
        let mut next = pace.piece_bytes();
        let send = |number| {
            let bytes = std::mem::replace(&mut next, pace.piece_bytes());
            let busy = Duration::from_secs_f64(bytes as f64 / bytes_per_second(number));
            pace.sent(bytes, busy + Duration::from_millis(round_trip_ms(number)));
            bytes
        };
        (0..100).map(send).collect()
    }

    #[test]
    fn jitter_does_not_keep_the_pieces_small() {
        for spread_ms in [100, 200, 400] {
            let sizes =
                sizes(|_| 1e9, |number| (number * number * 7_919 + number * 31) % 1_009 * spread_ms / 1_009);
            let mean = sizes.iter().sum::<usize>() / sizes.len();
            assert!(mean > PIECE_BYTES_MAX / 2, "{mean} bytes with {spread_ms} ms");
        }
    }

    #[test]
    fn a_bandwidth_that_varies_keeps_the_pieces_small() {
        let sizes = sizes(|number| [125e3, 1e6, 3e6, 250e3][number as usize % 4], |_| 1);
        assert!(sizes.iter().all(|bytes| *bytes <= 512 << 10), "{sizes:?}");
    }

    #[test]
    fn pieces_grow_again_after_the_round_trip_has_become_longer() {
        assert_eq!(sizes(|_| 1e9, |number| if number < 20 { 1 } else { 200 })[99], PIECE_BYTES_MAX);
    }

    #[test]
    fn a_stall_does_not_let_the_pieces_outgrow_the_bandwidth() {
        for stalled in 0..30 {
            let sizes = sizes(|_| 1e7, |number| if number == stalled { 10_000 } else { 1 });
            assert!(sizes.iter().all(|bytes| *bytes <= 1 << 20), "{sizes:?}");
        }
    }

    #[test]
    fn pieces_fit_the_bandwidth_whatever_the_round_trip() {
        let settled =
            |bytes_per_second: f64, round_trip_ms| sizes(|_| bytes_per_second, |_| round_trip_ms)[99];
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
