//! Accounts for the requests of this member's clients: by prefix, user and client, in bounded memory.
//!
//! ```text
//!   handler ─ notes ─▶ Tab (a request) ─▶ Account (a connection) ─▶ Accounts: two windows of load, slow requests,
//!                                                                             who holds leases and watch streams
//! ```
//!
//! Totals, users and clients are counted exactly. Under much load, prefixes are estimated from a sample of the requests.
//!
//! Left out: the v2 API, and the size of the store (`inspect` counts that in the key index).
#![allow(clippy::disallowed_types, reason = "wall-clock time, for display only")]

mod busiest;
mod holders;
mod prefixes;
mod tab;
mod window;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

use tokio::time::Instant;
use tonic::Code;

use self::{holders::Holders, window::Window};
use super::{Stage, notes::Subject};
use crate::{types::LeaseId, watch::StreamId};

pub(crate) use holders::Holder;
pub(super) use tab::{Account, Tab};
pub(crate) use window::{Counts, Load, REQUEST_BYTES};

/// Load is counted in windows of this length. A report has the current one and the one before it.
const WINDOW: Duration = Duration::from_secs(10);

/// How many slow requests are kept.
pub(crate) const SLOW_MAX: usize = 100;

/// Where a name or a summary is cut.
const TEXT_CHARS_MAX: usize = 200;

fn cut(text: &str) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// All connections of one user from one host and program.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Caller {
    pub user: String,
    pub host: String,
    pub agent: String,
    /// Hashes of the user's whole name, and of all three.
    user_id: u64,
    id: u64,
}

/// A request that took longer than expected.
#[derive(Clone, Debug)]
pub(crate) struct Slow {
    pub method: String,
    pub summary: String,
    pub code: Code,
    pub caller: Arc<Caller>,
    pub at: SystemTime,
    pub stages: Vec<(Stage, Duration)>,
    started: Instant,
    ended: Instant,
}

impl Slow {
    pub(super) fn new(method: &str, summary: &str, code: Code, started: Instant, ended: Instant) -> Self {
        let (method, summary) = (cut(method), cut(summary.trim_end()));
        let (caller, at) = (Arc::default(), SystemTime::now());
        Self { method, summary, code, caller, at, stages: Vec::new(), started, ended }
    }
}

#[derive(Debug)]
pub(crate) struct Accounts {
    load: Mutex<Windows>,
    /// The newest first.
    slow: Mutex<VecDeque<Slow>>,
    holders: Mutex<Holders>,
    /// Each open stream that has had a watch: its caller, and when it was opened.
    streams: Mutex<BTreeMap<StreamId, (Arc<Caller>, Instant)>>,
}

#[derive(Debug)]
struct Windows {
    current: Window,
    /// When it began.
    since: Instant,
    previous: Option<Window>,
}

impl Windows {
    fn advance(&mut self, now: Instant) {
        let age = now.saturating_duration_since(self.since);
        if age >= WINDOW {
            let ended = std::mem::take(&mut self.current);
            let (previous, since) =
                if age < 2 * WINDOW { (ended, self.since + WINDOW) } else { (Window::default(), now) };
            (self.previous, self.since) = (Some(previous), since);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Accounts {
    pub(super) fn new() -> Self {
        let load = Mutex::new(Windows { current: Window::default(), since: Instant::now(), previous: None });
        Self { load, slow: Mutex::default(), holders: Mutex::default(), streams: Mutex::default() }
    }

    fn add(&self, now: Instant, caller: &Arc<Caller>, subject: Option<&Subject>, counts: Counts) {
        let mut load = lock(&self.load);
        load.advance(now);
        load.current.add(caller, subject, counts);
    }

    /// The load of the last windows, and how long they have lasted.
    pub fn load(&self, now: Instant) -> (Vec<Load>, Duration) {
        let mut load = lock(&self.load);
        load.advance(now);
        let period = now - load.since + load.previous.as_ref().map_or(Duration::ZERO, |_| WINDOW);
        (load.previous.iter().chain([&load.current]).map(Window::report).collect(), period)
    }

    /// The last slow requests, the newest first.
    pub fn slow(&self) -> Vec<Slow> {
        lock(&self.slow).iter().cloned().collect()
    }

    /// Who granted or renewed a lease last, of this member's clients.
    pub fn holder(&self, lease: LeaseId) -> Option<Holder> {
        lock(&self.holders).get(lease)
    }

    /// The caller of a watch stream, and when it was opened. None for a stream that the member has opened itself.
    pub fn stream(&self, stream: StreamId) -> Option<(Arc<Caller>, Instant)> {
        lock(&self.streams).get(&stream).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_reported_for_one_to_two_windows() {
        let accounts = Accounts::new();
        let mut now = Instant::now();
        accounts.add(now, &Arc::default(), None, Counts { others: 1, ..Counts::default() });
        for (wait, requests, period) in [(4, 1, 4), (8, 1, 12), (7, 1, 19), (2, 0, 11), (600, 0, 10)] {
            now += Duration::from_secs(wait);
            let (windows, lasted) = accounts.load(now);
            let counted: u64 = windows.iter().map(|window| window.total.others).sum();
            assert_eq!((counted, lasted.as_secs()), (requests, period));
        }
    }

    #[test]
    fn long_texts_are_cut_between_characters() {
        assert_eq!(cut(&"ä".repeat(200)).chars().count(), 200);
        assert_eq!(cut(&"ä".repeat(900)), "ä".repeat(200) + "…");
    }
}
