//! Rate-limits the log lines about rejected connections and requests, so that one noisy client can neither flood the
//! log nor hide other clients' errors. The TLS acceptor is among its users.

use std::{collections::BTreeSet, net::IpAddr};

use tokio::time::Instant;

use crate::sync::{Mutex, lock};

/// A rate limiter for log lines about rejected connections and requests.
#[derive(Debug)]
pub(crate) struct RejectionLog {
    start: Instant,
    window: Mutex<LogWindow>,
}

impl RejectionLog {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now(), window: Mutex::default() }
    }

    /// Records a rejection of `source` with `error`. Returns `None` if it must not be logged, and otherwise the number
    /// of rejections suppressed since the last logged one.
    pub(crate) fn should_log(&self, source: Option<IpAddr>, error: &str) -> Option<u64> {
        let second = self.start.elapsed().as_secs();
        lock(&self.window).should_log(second, source, error)
    }
}

/// The rejections logged during the current second. It allows one line for each pair of source address and error, and
/// [`LogWindow::LINES_MAX`] lines in total.
#[derive(Debug, Default)]
struct LogWindow {
    second: u64,
    lines: BTreeSet<(Option<IpAddr>, String)>,
    /// The number of rejections that were suppressed since the last one was logged.
    suppressed: u64,
}

impl LogWindow {
    const LINES_MAX: usize = 10;

    fn should_log(&mut self, second: u64, source: Option<IpAddr>, error: &str) -> Option<u64> {
        if self.second != second {
            self.second = second;
            self.lines = BTreeSet::new();
        }
        if self.lines.len() < Self::LINES_MAX {
            let is_new = self.lines.insert((source, error.to_owned()));
            if is_new {
                return Some(std::mem::take(&mut self.suppressed));
            }
        }
        self.suppressed += 1;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::LogWindow;

    #[test]
    fn noisy_client_does_not_suppress_log_lines_of_others() {
        let mut window = LogWindow::default();
        let mut should_log =
            |second, last, error| window.should_log(second, Some([127, 0, 0, last].into()), error);
        assert_eq!(should_log(0, 1, "EOF"), Some(0));
        assert_eq!(should_log(0, 1, "EOF"), None);
        assert_eq!(should_log(0, 2, "EOF"), Some(1));
        assert_eq!(should_log(0, 1, "expired"), Some(0));
        assert_eq!(
            (3..100).filter(|last| should_log(0, *last, "EOF").is_some()).count(),
            LogWindow::LINES_MAX - 3
        );
        assert_eq!(should_log(1, 1, "EOF"), Some(90));
    }
}
