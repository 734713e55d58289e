//! Limits the rate of log lines about rejected connections and requests.

use std::{collections::BTreeSet, net::IpAddr};

use tokio::time::Instant;

use crate::sync::{Mutex, lock};

/// Limits the log's lines about rejected connections.
#[derive(Debug)]
pub(crate) struct Refusals {
    start: Instant,
    window: Mutex<LogWindow>,
}

impl Refusals {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now(), window: Mutex::default() }
    }

    /// Returns None if this rejection must not be logged. Otherwise returns how many were not logged since the last
    /// line.
    pub(crate) fn should_log(&self, source: Option<IpAddr>, error: &str) -> Option<u64> {
        let second = self.start.elapsed().as_secs();
        lock(&self.window).should_log(second, source, error)
    }
}

/// What was logged in a second: one line for the same source with the same error, and [`LogWindow::LINES_MAX`] in all.
#[derive(Debug, Default)]
struct LogWindow {
    second: u64,
    lines: BTreeSet<(Option<IpAddr>, String)>,
    /// How many rejections were not logged since the last line.
    suppressed: u64,
}

impl LogWindow {
    const LINES_MAX: usize = 10;

    fn should_log(&mut self, second: u64, source: Option<IpAddr>, error: &str) -> Option<u64> {
        if self.second != second {
            (self.second, self.lines) = (second, BTreeSet::new());
        }
        if self.lines.len() >= Self::LINES_MAX || !self.lines.insert((source, error.to_owned())) {
            self.suppressed += 1;
            return None;
        }
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::LogWindow;

    #[test]
    fn a_noisy_client_hides_no_other() {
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
