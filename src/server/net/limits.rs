//! Logs and counts when a port reaches a limit. Its clients get no error that would name the cause.

use std::{sync::LazyLock, time::Duration};

use prometheus::{IntCounterVec, Opts};
use tokio::time::Instant;

use crate::sync::{Mutex, lock};

/// The shortest time between two log lines about one limit.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// The counts are those of the process, as its open-file limit is.
pub(crate) static REACHED: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let help = "How often a port of this process has reached a limit: `connections`, or `streams` on one connection.";
    let counters = IntCounterVec::new(Opts::new("kontiki_limit_reached_total", help), &["limit"])
        .expect("the name is valid");
    for limit in [Limit::Connections, Limit::Streams] {
        counters.with_label_values(&[limit.describe().0]);
    }
    counters
});

static LOGGED: LazyLock<Mutex<[Option<Instant>; 2]>> = LazyLock::new(Mutex::default);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    Connections,
    Streams,
}

impl Limit {
    /// The label and the log message.
    const fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Connections => (
                "connections",
                "closed a new connection because the port has too many; raise the open-file limit",
            ),
            Self::Streams => (
                "streams",
                "a connection has as many streams as it may, so its client's next calls wait; raise --max-concurrent-streams",
            ),
        }
    }

    pub fn reached(self) {
        let (limit, message) = self.describe();
        REACHED.with_label_values(&[limit]).inc();
        let logged = &mut lock(&LOGGED)[self as usize];
        if logged.is_none_or(|then| then.elapsed() >= LOG_EVERY) {
            *logged = Some(Instant::now());
            tracing::warn!(limit, "{message}");
        }
    }
}
