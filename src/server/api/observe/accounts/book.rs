//! Defines `UsageStats`, the member-wide store of usage statistics: recent load, slow requests, and the clients behind
//! leases and watch streams. All connections write to it, and `inspect` reads it.
#![allow(clippy::disallowed_types, reason = "under madsim, tokio's Instant is std's on a simulated clock")]

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;
use tonic::Status;

use super::{
    caller::Caller,
    counts::Counts,
    holders::{Holder, Holders},
    refusals::Refusals,
    slow::Slow,
    window::{Load, Window},
};
use crate::{
    server::api::observe::usage::Subject,
    sync::{Mutex, lock},
    types::LeaseId,
    watch::StreamId,
};

/// The length of the time windows in which load is counted. A report covers the current window and the previous one.
const WINDOW: Duration = Duration::from_secs(10);

/// How many of the most recent slow requests are kept for reports.
pub(crate) const SLOW_MAX: usize = 100;

#[derive(Debug)]
pub(crate) struct UsageStats {
    load: Mutex<Windows>,
    refusals: Mutex<Refusals>,
    /// The most recent slow requests, newest first.
    pub(super) slow: Mutex<VecDeque<Slow>>,
    pub(super) holders: Mutex<Holders>,
    /// For each open watch stream that has created a watch: the client that opened the stream, and when.
    pub(super) streams: Mutex<BTreeMap<StreamId, (Arc<Caller>, Instant)>>,
}

#[derive(Debug)]
struct Windows {
    current: Window,
    /// When the current load window began.
    current_began_at: Instant,
    previous: Option<Window>,
    /// The number of failed requests since the member started, across all windows.
    errors: u64,
}

impl Windows {
    fn advance(&mut self, now: Instant) {
        let age = now.saturating_duration_since(self.current_began_at);
        if age < WINDOW {
            return;
        }

        let ended = std::mem::take(&mut self.current);
        if age < 2 * WINDOW {
            self.previous = Some(ended);
            self.current_began_at += WINDOW;
        } else {
            // A whole window has passed without a request.
            self.previous = Some(Window::default());
            self.current_began_at = now;
        }
    }
}

impl UsageStats {
    pub(in crate::server::api) fn new() -> Self {
        let load = Mutex::new(Windows {
            current: Window::default(),
            current_began_at: Instant::now(),
            previous: None,
            errors: 0,
        });
        Self {
            load,
            refusals: Mutex::default(),
            slow: Mutex::default(),
            holders: Mutex::default(),
            streams: Mutex::default(),
        }
    }

    pub(super) fn add(&self, now: Instant, caller: &Arc<Caller>, subject: Option<&Subject>, counts: Counts) {
        let mut load = lock(&self.load);
        load.advance(now);
        load.errors += counts.errors;
        load.current.add(caller, subject, counts);
    }

    /// Records that a request from `remote` has failed with `status`.
    pub(in crate::server::api) fn note_failure(&self, status: &Status, remote: Option<SocketAddr>) {
        lock(&self.refusals).note(status, remote);
    }

    pub fn refusals(&self) -> Refusals {
        *lock(&self.refusals)
    }

    /// Returns how many client requests have failed since the member started.
    pub fn errors(&self) -> u64 {
        lock(&self.load).errors
    }

    /// Returns the load in the previous and current time windows, oldest first, and the total time that they cover.
    pub fn load(&self, now: Instant) -> (Vec<Load>, Duration) {
        let mut load = lock(&self.load);
        load.advance(now);

        let mut period = now - load.current_began_at;
        if load.previous.is_some() {
            period += WINDOW;
        }
        let reports = load.previous.iter().chain([&load.current]).map(Window::report).collect();
        (reports, period)
    }

    /// Returns the most recent slow requests, newest first.
    pub fn slow(&self) -> Vec<Slow> {
        lock(&self.slow).iter().cloned().collect()
    }

    /// Returns the client that most recently granted or renewed `lease` through this member, if that is still recorded.
    pub fn holder(&self, lease: LeaseId) -> Option<Holder> {
        lock(&self.holders).get(lease)
    }

    /// Returns the client that opened a watch stream, and when. Returns `None` for a stream that the member opened
    /// internally.
    pub fn stream(&self, stream: StreamId) -> Option<(Arc<Caller>, Instant)> {
        lock(&self.streams).get(&stream).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_reported_for_one_to_two_windows() {
        let stats = UsageStats::new();
        let mut now = Instant::now();
        stats.add(now, &Arc::default(), None, Counts { others: 1, ..Counts::default() });
        for (wait, requests, period) in [(4, 1, 4), (8, 1, 12), (7, 1, 19), (2, 0, 11), (600, 0, 10)] {
            now += Duration::from_secs(wait);
            let (windows, lasted) = stats.load(now);
            let counted: u64 = windows.iter().map(|window| window.total.others).sum();
            assert_eq!((counted, lasted.as_secs()), (requests, period));
        }
    }
}
