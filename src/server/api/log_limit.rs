//! Rate-limits log messages that any client can trigger, such as failed logins, so that clients can't flood the log. It
//! logs how many messages were suppressed.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use super::LocalMember;
use crate::sync::{Mutex, MutexGuard, lock};

const WINDOW: Duration = Duration::from_secs(1);
/// The maximum number of log lines of one kind per rate-limit `WINDOW`.
const LINES_MAX: u32 = 10;
/// The maximum number of log lines about one client IP address per `WINDOW`, so that a noisy client can't crowd out the
/// others.
const LINES_PER_SOURCE_MAX: u32 = 3;

/// The rate limiter for one kind of log message.
#[derive(Debug)]
pub(crate) struct LogLimit {
    /// A plural noun for the logged events, used in the "too many ..." warning.
    events: &'static str,
    window: Mutex<Window>,
}

impl LogLimit {
    pub fn new(events: &'static str) -> Arc<Self> {
        Arc::new(Self { events, window: Mutex::default() })
    }

    /// Returns whether a line about the client address `source` may be logged now. A suppressed line is counted, and
    /// the count is logged one `WINDOW` later.
    pub fn admit(self: &Arc<Self>, member: &dyn LocalMember, source: Option<IpAddr>) -> bool {
        let mut window = self.window();
        if window.admit(member.micros(), source) {
            return true;
        }
        let is_first = window.suppressed_lines == 1;
        drop(window);
        if is_first {
            let this = Arc::clone(self);
            let window_over = member.sleep(WINDOW);
            member.spawn(Box::pin(async move {
                window_over.await;
                let suppressed = std::mem::take(&mut this.window().suppressed_lines);
                tracing::warn!(suppressed, "too many {}; suppressed log messages", this.events);
            }));
        }
        false
    }

    fn window(&self) -> MutexGuard<'_, Window> {
        lock(&self.window)
    }
}

#[derive(Debug, Default)]
struct Window {
    end_micros: u64,
    /// The number of lines logged in the current window, by client IP address.
    lines: BTreeMap<Option<IpAddr>, u32>,
    /// The number of lines suppressed since that count was last logged.
    suppressed_lines: u64,
}

impl Window {
    fn admit(&mut self, now_micros: u64, source: Option<IpAddr>) -> bool {
        if now_micros >= self.end_micros {
            self.end_micros = now_micros + WINDOW.as_micros() as u64;
            self.lines.clear();
        }

        let source_lines = self.lines.get(&source).copied().unwrap_or(0);
        if source_lines >= LINES_PER_SOURCE_MAX || self.lines.values().sum::<u32>() >= LINES_MAX {
            self.suppressed_lines += 1;
            return false;
        }
        self.lines.insert(source, source_lines + 1);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_are_limited_per_source_and_in_total() {
        let mut window = Window::default();
        let mut admit = |micros, last: u8| window.admit(micros, Some([127, 0, 0, last].into()));
        assert_eq!((0..50).filter(|_| admit(5, 1)).count(), 3);
        assert_eq!((2..52).filter(|last| admit(1_000_004, *last)).count(), 7);
        assert!(admit(1_000_005, 1));
        assert_eq!((window.suppressed_lines, window.lines.len()), (90, 1));
    }
}
