//! Paces the sender of a snapshot's table files, so that the transfer does not delay Raft messages or clients for long.
//! It adapts the chunk size to the measured transfer times, and the pause between chunks to the member's load.

use std::time::Duration;

use crate::knob::Knob;

const CHUNK_BYTES_MIN: Knob<usize> = Knob::new("pace.piece_bytes_min", 64 << 10, 256..=8_192);
const CHUNK_BYTES_MAX: usize = 4 << 20;

/// The target for how long one snapshot chunk may occupy the link and the disks. A heartbeat or an append may be
/// delayed by that long.
const CHUNK_TIME_MAX: Duration = Duration::from_millis(50);

/// The most extra time per chunk that is attributed to network jitter rather than to the chunk's size. It is capped
/// because a varying bandwidth looks like jitter that grows with the chunks.
const JITTER_MAX: Duration = Duration::from_millis(250);

/// The load, in applied entries plus message batches per second, up to which a snapshot transfer does not pause.
/// Heartbeats alone stay below it.
const IDLE: u64 = 50;
/// The load, in applied entries plus message batches per second, from which a snapshot transfer pauses half of the
/// time.
const BUSY: u64 = 250;

/// The longest pause between two snapshot chunks, so that one stalled chunk does not cause an equally long pause.
const PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) struct Pace {
    chunk_bytes: usize,
    /// The shortest time that a chunk has taken. It estimates the round-trip time, during which the link is free for
    /// other traffic.
    fastest_chunk_time: Duration,
    /// The moving average of the difference in transfer time between consecutive chunks of equal size. Smaller chunks
    /// would not avoid that delay.
    jitter: Duration,
    /// The size in bytes and the transfer time of the previous chunk.
    last_chunk: (usize, Duration),
}

impl Pace {
    pub fn new() -> Self {
        Self {
            chunk_bytes: CHUNK_BYTES_MIN.get(),
            fastest_chunk_time: Duration::MAX,
            jitter: Duration::ZERO,
            last_chunk: (0, Duration::ZERO),
        }
    }

    pub fn chunk_bytes(&self) -> usize {
        self.chunk_bytes
    }

    /// Records that a chunk of `bytes` bytes was confirmed after the time `took`, and adjusts the size of the next
    /// chunks.
    pub fn record_chunk(&mut self, bytes: usize, took: Duration) {
        // Four deviations, as in TCP's retransmission timeout.
        let allowed = CHUNK_TIME_MAX + (4 * self.jitter).min(JITTER_MAX);
        let (last_bytes, last_took) = std::mem::replace(&mut self.last_chunk, (bytes, took));
        if bytes == last_bytes {
            // The cap keeps a single stall from counting for much.
            self.jitter = (7 * self.jitter + took.abs_diff(last_took).min(allowed)) / 8;
        }
        self.fastest_chunk_time = self.fastest_chunk_time.min(took);
        let occupied = took - self.fastest_chunk_time;
        if occupied >= allowed / 2 && bytes <= CHUNK_BYTES_MIN.get() {
            // The chunk already has the minimum size, so the round-trip time must have grown.
            self.fastest_chunk_time = took;
        } else if occupied > allowed {
            self.chunk_bytes = (self.chunk_bytes / 2).max(CHUNK_BYTES_MIN.get());
        } else if occupied < allowed / 2 && bytes >= self.chunk_bytes {
            self.chunk_bytes = (self.chunk_bytes * 2).min(CHUNK_BYTES_MAX);
        }
    }
}

/// Returns how long a snapshot transfer pauses after a step that lasted `took`. The pause grows with the member's
/// `load`, from zero when idle to the step's own duration when busy, and is capped at `PAUSE_MAX`.
pub(super) fn pause_after(took: Duration, load: u64) -> Duration {
    let share = (load.clamp(IDLE, BUSY) - IDLE) as u32;
    took.min(PAUSE_MAX) * share / (BUSY - IDLE) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a transfer and returns the sizes of its first 100 chunks. The closures give the bandwidth and
    /// round-trip time for each chunk number. As in the real sender, each chunk is read before the previous one is
    /// confirmed.
    fn sizes(bytes_per_second: impl Fn(u64) -> f64, round_trip_ms: impl Fn(u64) -> u64) -> Vec<usize> {
        let mut pace = Pace::new();
        let mut next = pace.chunk_bytes();
        let send = |number| {
            let bytes = std::mem::replace(&mut next, pace.chunk_bytes());
            let busy = Duration::from_secs_f64(bytes as f64 / bytes_per_second(number));
            pace.record_chunk(bytes, busy + Duration::from_millis(round_trip_ms(number)));
            bytes
        };
        (0..100).map(send).collect()
    }

    #[test]
    fn jitter_does_not_keep_chunks_small() {
        for spread_ms in [100, 200, 400] {
            let sizes =
                sizes(|_| 1e9, |number| (number * number * 7_919 + number * 31) % 1_009 * spread_ms / 1_009);
            let mean = sizes.iter().sum::<usize>() / sizes.len();
            assert!(mean > CHUNK_BYTES_MAX / 2, "{mean} bytes with {spread_ms} ms");
        }
    }

    #[test]
    fn varying_bandwidth_keeps_chunks_small() {
        let sizes = sizes(|number| [125e3, 1e6, 3e6, 250e3][number as usize % 4], |_| 1);
        assert!(sizes.iter().all(|bytes| *bytes <= 512 << 10), "{sizes:?}");
    }

    #[test]
    fn chunks_grow_again_after_round_trip_time_increases() {
        assert_eq!(sizes(|_| 1e9, |number| if number < 20 { 1 } else { 200 })[99], CHUNK_BYTES_MAX);
    }

    #[test]
    fn stall_does_not_let_chunks_outgrow_the_bandwidth() {
        for stalled in 0..30 {
            let sizes = sizes(|_| 1e7, |number| if number == stalled { 10_000 } else { 1 });
            assert!(sizes.iter().all(|bytes| *bytes <= 1 << 20), "{sizes:?}");
        }
    }

    #[test]
    fn chunk_size_fits_bandwidth_regardless_of_round_trip_time() {
        let settled =
            |bytes_per_second: f64, round_trip_ms| sizes(|_| bytes_per_second, |_| round_trip_ms)[99];
        for round_trip_ms in [0, 200] {
            assert_eq!(settled(1e9, round_trip_ms), CHUNK_BYTES_MAX);
            assert_eq!(settled(1e7, round_trip_ms), 512 << 10);
            assert!(settled(1e5, round_trip_ms) <= 2 * CHUNK_BYTES_MIN.get());
        }
    }

    #[test]
    fn transfer_pauses_never_when_idle_and_half_the_time_when_busy() {
        let took = Duration::from_millis(40);
        assert_eq!(
            [0, IDLE, 150, BUSY, u64::MAX].map(|load| pause_after(took, load).as_millis()),
            [0, 0, 20, 40, 40]
        );
        assert_eq!(pause_after(Duration::from_secs(60), BUSY), PAUSE_MAX);
    }
}
