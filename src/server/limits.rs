//! Logs and counts each time the server reaches a limit that etcd does not have. The client only waits, or gets an
//! error that names no cause, so the log line and the metric are how an operator finds out.
#![allow(clippy::disallowed_types, reason = "the clock only spaces out log lines")]

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use prometheus::{IntCounterVec, Opts};

use crate::error::Refusal;

/// The minimum interval between two log lines about the same limit.
const LOG_EVERY_SECONDS: u64 = 10;

/// Defines the enum `Limit` and the table `LIMITS` from a list of variant names, each with its metric label and log
/// message.
macro_rules! limits {
    ($($name:ident $label:literal $message:literal)*) => {
        #[derive(Clone, Copy, Debug)]
        pub(crate) enum Limit { $($name),* }

        const LIMITS: &[(&str, &str)] = &[$(($label, $message)),*];
    };
}

limits! {
    Connections "connections" "closed a new connection because too many are open; raise the hard open-file limit, and restart"
    Streams "streams" "a connection has as many streams as it may, so its client's next calls wait; raise --max-concurrent-streams, \
        whose default stands for 16384"
    Frames "frames" "closed a connection whose client has reset too many unread streams, or sent far too many headers"
    Headers "headers" "refused a request whose headers have more than 16 KiB; send less metadata, or a shorter token"
    Requests "requests" "a connection has as many requests in progress as it may, so its next ones wait; use more connections"
    Memory "memory" "requests wait or are refused because their share of memory is in use; raise --memory-budget-bytes"
    StalledClient "stalled_client" "ended a transfer that held resources while its client made no progress"
    WriteWindow "write_window" "refused a write that has waited for earlier ones until its timeout; repair the stalled disk or link"
    Backlog "backlog" "refused a request because too many proposals, reads or unapplied entries are pending; send less at once"
    Jobs "jobs" "refused a request because too many long reads or password checks are queued; send fewer at once"
    Nesting "nesting" "refused a transaction that is nested too deeply; flatten it"
    Watches "watches" "refused a watch because its stream has too many; use more streams"
    Tokens "tokens" "the table of simple tokens is full, so each login drops the least recently used; lower --auth-token-ttl"
    V2Watchers "v2_watchers" "refused a v2 watcher because the member has too many; use other members, too"
    PeerBodies "peer_bodies" "refused a POST to the peer port because it is too large, alone or with the others in flight"
}

/// The metric `kontiki_limit_reached_total`, which counts by label how often each limit was reached. It is
/// process-wide, so members that are embedded in one program share it.
pub(crate) static REACHED: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let help = "How often this process has reached a limit that etcd does not have.";
    let counters = IntCounterVec::new(Opts::new("kontiki_limit_reached_total", help), &["limit"])
        .expect("the name is valid");
    for (label, _) in LIMITS {
        counters.with_label_values(&[label]);
    }
    counters
});

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// For each limit, the earliest time at which it may be logged again, in seconds since [`START`], the first use of a
/// limit in this process.
static NEXT_LOG: [AtomicU64; LIMITS.len()] = [const { AtomicU64::new(0) }; LIMITS.len()];

impl Limit {
    pub fn record_reached(self) {
        let (limit, message) = LIMITS[self as usize];
        let now = START.elapsed().as_secs();
        REACHED.with_label_values(&[limit]).inc();

        // Of the threads that find the log line due, only one moves the time forward, and only that one logs.
        let postponed = NEXT_LOG[self as usize].fetch_update(Relaxed, Relaxed, |due| {
            if now >= due { Some(now + LOG_EVERY_SECONDS) } else { None }
        });
        if postponed.is_ok() {
            tracing::warn!(limit, "{message}");
        }
    }

    /// Counts and logs that this limit was reached, and returns etcd's "too many requests" error for the client.
    pub fn refuse(self) -> Refusal {
        self.record_reached();
        Refusal::TooManyRequests
    }
}
