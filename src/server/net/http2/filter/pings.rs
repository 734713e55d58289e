//! Detects a client that pings too often (`--grpc-keepalive-min-time`), by the rules of grpc-go's server, so that its
//! connection can be closed. h2 answers pings but does not count them, so the filter counts them in the frames that
//! pass through.
//!
//! ```text
//!   in:   HEADERS opens a stream          PING is a strike, if it comes too soon
//!   out:  END_STREAM, RST_STREAM end it   HEADERS, DATA reset the strikes
//! ```

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;

use super::frames::{ACK, DATA, Frame, HEADERS, PING, RST_STREAM};

/// The number of too-early pings that are tolerated before the client's connection is closed.
const STRIKES_MAX: u32 = 2;

/// The minimum interval between a client's pings while it has no open stream.
const IDLE_TIME_MIN: Duration = Duration::from_secs(2 * 3600);

/// The encoded GOAWAY frame for a client that pings too often: `ENHANCE_YOUR_CALM` with grpc-go's text
/// `too_many_pings`. Its last stream id is the maximum, so it names no particular stream.
pub(in crate::server::net) const TOO_MANY_PINGS_GOAWAY: &[u8] =
    b"\0\0\x16\x07\0\0\0\0\0\x7f\xff\xff\xff\0\0\0\x0btoo_many_pings";

/// Counts the HTTP/2 pings that a client sends sooner than the keepalive policy allows.
pub(in crate::server::net) struct Pings {
    time_min: Duration,
    /// The ids of the client's open HTTP/2 streams.
    open: BTreeSet<u32>,
    last: Option<Instant>,
    /// Whether the client was sent headers or data since its last ping.
    data_sent: bool,
    strikes: u32,
}

impl Pings {
    /// Creates a counter that requires pings to be at least `time_min` apart while a stream is open.
    pub fn new(time_min: Duration) -> Self {
        Self { time_min, open: BTreeSet::new(), last: None, data_sent: false, strikes: 0 }
    }

    /// Whether the client has pinged too often.
    pub fn has_too_many(&self) -> bool {
        self.strikes > STRIKES_MAX
    }

    /// Records a frame received from the client: tracks the open streams, and counts a ping that comes too soon.
    pub fn read(&mut self, frame: Frame) {
        match frame.kind {
            HEADERS => _ = self.open.insert(frame.stream),
            RST_STREAM => _ = self.open.remove(&frame.stream),
            PING if !frame.has(ACK) => {
                let now = Instant::now();
                let interval_min = if self.open.is_empty() { IDLE_TIME_MIN } else { self.time_min };
                let too_soon = self.last.is_some_and(|last| now < last + interval_min);
                self.last = Some(now);
                if self.data_sent {
                    self.data_sent = false;
                    self.strikes = 0;
                } else if too_soon {
                    self.strikes += 1;
                }
            }
            _ => {}
        }
    }

    /// Records a frame sent to the client: tracks the end of streams, and notes headers and data, which reset the count
    /// of early pings.
    pub fn record_sent(&mut self, frame: Frame) {
        self.data_sent |= matches!(frame.kind, DATA | HEADERS);
        if frame.ends_response() {
            self.open.remove(&frame.stream);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pings: &mut Pings, kind: u8, flags: u8, stream: u32) {
        pings.read(Frame { kind, flags, stream, length: 0 });
    }

    fn written(pings: &mut Pings, kind: u8, flags: u8, stream: u32) {
        pings.record_sent(Frame { kind, flags, stream, length: 1 });
    }

    #[test]
    fn repeated_pings_without_an_open_stream_exceed_the_limit() {
        let mut pings = Pings::new(Duration::ZERO);
        for _ in 0..3 {
            assert!(!pings.has_too_many());
            read(&mut pings, PING, 0, 0);
            // An answer to a ping of the server does not count.
            read(&mut pings, PING, ACK, 0);
        }
        assert!(!pings.has_too_many());
        read(&mut pings, PING, 0, 0);
        assert!(pings.has_too_many());
    }

    #[test]
    fn active_client_may_ping_at_the_minimum_interval_or_after_data() {
        for (time_min, too_many) in [(Duration::ZERO, false), (Duration::from_secs(3600), true)] {
            let mut pings = Pings::new(time_min);
            read(&mut pings, HEADERS, 4, 1);
            (0..9).for_each(|_| read(&mut pings, PING, 0, 0));
            assert_eq!(pings.has_too_many(), too_many);
        }
        let mut pings = Pings::new(Duration::from_secs(3600));
        for _ in 0..9 {
            read(&mut pings, PING, 0, 0);
            written(&mut pings, DATA, 0, 1);
        }
        assert!(!pings.has_too_many());
    }

    #[test]
    fn stream_counts_as_open_until_response_ends_or_reset() {
        let mut pings = Pings::new(Duration::ZERO);
        for stream in [1, 3, 5] {
            read(&mut pings, HEADERS, 5, stream);
        }
        written(&mut pings, HEADERS, 5, 1);
        written(&mut pings, DATA, 0, 3);
        read(&mut pings, RST_STREAM, 0, 5);
        assert_eq!(pings.open, BTreeSet::from([3]));
    }
}
