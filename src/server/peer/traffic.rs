//! Counts and times the Raft appends that a member sends and receives, for `/v2/stats`. `sockets.rs` feeds it with the
//! messages that the transport observes.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use serde::Serialize;
use tokio::time::Instant;

use crate::{
    raft::{Body, Message},
    server::transport::link::estimated_bytes,
    sync::{Mutex, MutexGuard, lock},
    types::{Index, NodeId},
};

/// The number of recent appends over which a send or receive rate is computed, as in etcd.
const SAMPLES_MAX: usize = 200;

/// The time without an append after which no rate is reported and the old samples are discarded.
const IDLE: Duration = Duration::from_secs(1);

/// Statistics on the Raft appends that this member sends and receives, for `/v2/stats`.
#[derive(Default)]
pub(crate) struct Traffic(Mutex<State>);

#[derive(Default)]
struct State {
    sent: Flow,
    received: Flow,
    followers: BTreeMap<NodeId, Follower>,
}

/// The rate of Raft appends, in messages per second and bytes per second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Rate {
    pub messages: f64,
    pub bytes: f64,
}

/// The total count and recent samples of the Raft appends in one direction, either sent or received.
#[derive(Default)]
struct Flow {
    count: u64,
    /// The time and the size in bytes of each recent append, oldest first.
    samples: VecDeque<(Instant, usize)>,
}

impl Flow {
    fn add(&mut self, now: Instant, bytes: usize) {
        self.count += 1;
        if self.samples.back().is_some_and(|(last, _)| now - *last > IDLE) {
            self.samples.clear();
        } else if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back((now, bytes));
    }

    fn rate(&self, now: Instant) -> Option<Rate> {
        let (first, _) = self.samples.front()?;
        let (last, _) = self.samples.back()?;
        let seconds = (*last - *first).as_secs_f64();
        if seconds == 0.0 || now - *last > IDLE {
            return None;
        }

        // The first message only marks the beginning.
        let messages = self.samples.len() - 1;
        let bytes: usize = self.samples.iter().skip(1).map(|(_, bytes)| bytes).sum();
        Some(Rate { messages: messages as f64 / seconds, bytes: bytes as f64 / seconds })
    }
}

/// A leader's append statistics for one follower, serialized as in etcd's `/v2/stats/leader`.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct FollowerStats {
    latency: Latency,
    counts: Counts,
}

/// Statistics on the time from sending an append to a follower until its acknowledgement, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct Latency {
    current: f64,
    average: f64,
    standard_deviation: f64,
    minimum: f64,
    maximum: f64,
    #[serde(skip)]
    samples: f64,
    /// The sum of the squared deviations from the average latency, from which the standard deviation is computed.
    #[serde(skip)]
    squares: f64,
}

impl Latency {
    /// Adds a latency sample in milliseconds, and updates the average and standard deviation by Welford's method.
    fn add(&mut self, millis: f64) {
        self.minimum = if self.samples == 0.0 { millis } else { self.minimum.min(millis) };
        self.maximum = self.maximum.max(millis);
        self.current = millis;
        self.samples += 1.0;
        let deviation = millis - self.average;
        self.average += deviation / self.samples;
        self.squares += deviation * (millis - self.average);
        self.standard_deviation = (self.squares / self.samples).sqrt();
    }
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Counts {
    /// The number of times that a message could not be sent to the follower.
    fail: u64,
    /// The number of appends that the follower has acknowledged.
    success: u64,
}

#[derive(Default)]
struct Follower {
    stats: FollowerStats,
    /// The one append to this follower whose latency is being measured: the index of its last entry, and when it was
    /// sent.
    timed_append: Option<(Index, Instant)>,
}

impl Traffic {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    pub(super) fn record_sent(&self, message: &Message) {
        let Body::Append { entries, .. } = &message.body else { return };
        let mut state = self.state();
        let now = Instant::now();
        state.sent.add(now, estimated_bytes(message));
        if let Some(last) = entries.last() {
            let follower = state.followers.entry(message.to).or_default();
            follower.timed_append.get_or_insert((last.index, now));
        }
    }

    pub(super) fn record_received(&self, message: &Message) {
        if let Body::Append { .. } = message.body {
            let mut state = self.state();
            state.received.add(Instant::now(), estimated_bytes(message));
            // This member does not lead, so what it has sent will not be acknowledged.
            for follower in state.followers.values_mut() {
                follower.timed_append = None;
            }
        } else if let Body::AppendAccepted { matched } = message.body
            && let Some(follower) = self.state().followers.get_mut(&message.from)
        {
            follower.stats.counts.success += 1;
            if let Some((last_index, sent_at)) = follower.timed_append
                && last_index <= matched
            {
                follower.timed_append = None;
                follower.stats.latency.add(sent_at.elapsed().as_secs_f64() * 1e3);
            }
        }
    }

    pub(super) fn record_send_failure(&self, to: NodeId) {
        if let Some(follower) = self.state().followers.get_mut(&to) {
            follower.stats.counts.fail += 1;
            follower.timed_append = None;
        }
    }

    pub(super) fn forget(&self, id: NodeId) {
        self.state().followers.remove(&id);
    }

    /// Returns the total number of Raft appends sent, and their current rate if there is recent traffic.
    pub fn appends_sent(&self) -> (u64, Option<Rate>) {
        let state = self.state();
        (state.sent.count, state.sent.rate(Instant::now()))
    }

    /// Returns the total number of Raft appends received, and their current rate if there is recent traffic.
    pub fn appends_received(&self) -> (u64, Option<Rate>) {
        let state = self.state();
        (state.received.count, state.received.rate(Instant::now()))
    }

    pub fn follower(&self, id: NodeId) -> FollowerStats {
        self.state().followers.get(&id).map(|follower| follower.stats).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_computed_from_recent_messages() {
        let mut flow = Flow::default();
        let start = Instant::now();
        let at = |quarters: u32| start + Duration::from_millis(250) * quarters;
        flow.add(at(0), 9_999);
        assert_eq!(flow.rate(at(0)), None);
        (1..=300).for_each(|n| flow.add(at(n), 10));
        assert_eq!(flow.rate(at(304)), Some(Rate { messages: 4.0, bytes: 40.0 }));
        assert_eq!((flow.rate(at(305)), flow.count, flow.samples.len()), (None, 301, SAMPLES_MAX));
    }

    #[test]
    fn latencies_are_summarized() {
        let mut latency = Latency::default();
        [6.0, 2.0].into_iter().for_each(|millis| latency.add(millis));
        let Latency { current, average, standard_deviation, minimum, maximum, .. } = latency;
        assert_eq!([current, average, standard_deviation, minimum, maximum], [2.0, 4.0, 2.0, 2.0, 6.0]);
    }
}
