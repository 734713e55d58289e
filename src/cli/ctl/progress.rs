//! The progress line that `ctl check` prints on standard output while it runs. As in etcdctl, the line is rewritten in
//! place.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{emit, fail::Outcome};
use crate::go;

/// How often the progress line is redrawn.
const PERIOD: Duration = Duration::from_millis(200);

/// A progress line for a task with a known total amount of work.
pub struct Progress {
    start: Instant,
    total: u64,
}

impl Progress {
    /// Starts timing a task that has `total` units of work.
    pub fn start(total: u64) -> Self {
        Self { start: Instant::now(), total }
    }

    /// Returns the time since the task started.
    pub fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Redraws the progress line periodically with the count that `done` returns. The future completes only if writing
    /// to standard output fails.
    pub async fn show(&self, done: impl Fn() -> u64) -> Outcome {
        loop {
            emit(line(done(), self.total, self.elapsed()).into())?;
            sleep(PERIOD).await;
        }
    }

    /// Prints the final progress line, with `done` units completed, followed by a newline.
    pub fn finish(&self, done: u64) -> Outcome {
        emit((line(done, self.total, self.elapsed()) + "\n").into())
    }
}

/// Formats a progress line such as ` 575 / 10000    5.75% 00m03s`. The time is an estimate of what remains or, once the
/// work is done, the total time taken.
fn line(done: u64, total: u64, elapsed: Duration) -> String {
    let percent = 100.0 * done as f64 / total as f64;
    let time = if done >= total {
        let rounded = Duration::from_secs(elapsed.as_secs_f64().round() as u64);
        format!(" {}", go::format_duration(rounded))
    } else {
        let remaining = elapsed.as_secs_f64() * (total - done) as f64 / done.max(1) as f64;
        match remaining as u64 {
            0 => String::new(),
            _ if done == 0 => String::new(),
            seconds => format!(" {:02}m{:02}s", seconds / 60, seconds % 60),
        }
    };
    format!("\r {done} / {total}  {percent:6.2}%{time}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_line_matches_etcdctl() {
        let line = |done, total, millis| line(done, total, Duration::from_millis(millis));
        assert_eq!(line(0, 60, 200), "\r 0 / 60    0.00%");
        assert_eq!(line(575, 10_000, 200), "\r 575 / 10000    5.75% 00m03s");
        assert_eq!(line(7866, 10_000, 3200), "\r 7866 / 10000   78.66%");
        assert_eq!(line(60, 60, 60_100), "\r 60 / 60  100.00% 1m0s");
    }
}
