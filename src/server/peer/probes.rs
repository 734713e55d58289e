//! Keeps what the periodic probes of one peer have measured: round trips, and the difference between the two clocks. It
//! does no I/O. The probes use etcd's `/raft/probing`, so they also work with a peer that runs etcd.

use std::{collections::VecDeque, time::Duration};

use serde::Deserialize;

/// For how long a round trip is kept.
const WINDOW: Duration = Duration::from_secs(60);

/// The maximum number of round trips that are kept. After a pause of the process, the missed probes come in a burst.
const ROUND_TRIPS_MAX: usize = 16;

/// The results of the recent probes of one peer. Times are those of the transport's monotonic clock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Probes {
    /// When each probe was sent, and its round trip. A probe that has timed out counts with its timeout.
    round_trips: VecDeque<(Duration, Duration)>,
    /// By how many seconds the peer's clock was certainly ahead at the last probe. It is negative if the clock was
    /// behind, and 0 if the round trip could explain the whole difference.
    pub clock_ahead_seconds: f64,
}

impl Probes {
    pub(super) fn record_round_trip(&mut self, sent_at: Duration, round_trip: Duration) {
        self.round_trips.retain(|(earlier, _)| sent_at < *earlier + WINDOW);
        if self.round_trips.len() == ROUND_TRIPS_MAX {
            self.round_trips.pop_front();
        }
        self.round_trips.push_back((sent_at, round_trip));
    }

    /// Compares the peer's time in the response `body` with this member's, which was `sent` before the probe and
    /// `received` after it, in Unix seconds.
    pub(super) fn record_clock_drift(&mut self, body: &str, sent: f64, received: f64) {
        #[derive(Deserialize)]
        struct Json {
            #[serde(rename = "Now")]
            now: String,
        }
        let Ok(json) = serde_json::from_str::<Json>(body) else { return };
        let Ok(time) = json.now.parse::<prost_types::Timestamp>() else { return };
        let peer_time = time.seconds as f64 + f64::from(time.nanos) / 1e9;

        // The peer read its clock between `sent` and `received`, so only a time outside of that range is a difference.
        self.clock_ahead_seconds =
            if peer_time > received { peer_time - received } else { (peer_time - sent).min(0.0) };
    }

    /// Returns the round trips of the probes that were sent in the minute before `now`, oldest first.
    pub(super) fn round_trips(&self, now: Duration) -> Vec<Duration> {
        self.round_trips
            .iter()
            .filter(|(sent_at, _)| now < *sent_at + WINDOW)
            .map(|(_, round_trip)| *round_trip)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_difference_excludes_the_round_trip() {
        let ahead = |now: &str| {
            let mut probes = Probes::default();
            probes.record_clock_drift(&format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n"), 10.0, 14.0);
            probes.clock_ahead_seconds
        };
        assert_eq!(ahead("1970-01-01T00:00:13.5Z"), 0.0);
        assert_eq!(ahead("1970-01-01T00:00:16.5Z"), 2.5);
        // etcd sends its local time.
        assert_eq!(ahead("1970-01-01T01:00:07+01:00"), -3.0);
    }

    #[test]
    fn round_trips_are_kept_for_a_minute() {
        let seconds = Duration::from_secs;
        let mut probes = Probes::default();
        for number in 0..100 {
            probes.record_round_trip(seconds(4 * number), seconds(number));
        }
        assert_eq!(probes.round_trips.len(), 15);
        assert_eq!(probes.round_trips(seconds(450)), [seconds(98), seconds(99)]);

        for _ in 0..100 {
            probes.record_round_trip(seconds(1000), seconds(0));
        }
        assert_eq!(probes.round_trips.len(), ROUND_TRIPS_MAX);
    }
}
