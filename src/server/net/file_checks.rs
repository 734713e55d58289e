//! Runs the checks of TLS files for changes on blocking threads, on behalf of the handshakes that need them.
//!
//! Invariants: at most one check of the same files runs at a time, so a hung disk blocks only one thread. Unless the
//! files are slow to read, a handshake waits for a check that began after it did, and so sees every earlier change.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use crate::sync::{Mutex, lock};

/// How long after its beginning a check is waited for. After that, handshakes use the content that was loaded before.
const CHECK_WAIT_MAX: Duration = Duration::from_millis(500);

/// How long a check runs before it is reported as hung. A busy machine alone must not cause that report.
const HUNG_AFTER: Duration = Duration::from_secs(10);

/// One check of the files, which is running or has ended.
#[derive(Clone, Debug)]
struct Check {
    began: Instant,
    /// Nothing is sent on this channel. It closes when the check ends, even by a panic.
    running: watch::Receiver<()>,
}

impl Check {
    fn start(check_files: impl FnOnce() + Send + 'static) -> Self {
        let (sender, running) = watch::channel(());
        tokio::task::spawn_blocking(move || {
            check_files();
            drop(sender);
        });
        Self { began: Instant::now(), running }
    }

    fn is_running(&self) -> bool {
        self.running.has_changed().is_ok()
    }

    /// Waits until the check has ended, or has run for [`CHECK_WAIT_MAX`].
    async fn wait(&mut self) {
        let _ = timeout_at(self.began + CHECK_WAIT_MAX, self.running.changed()).await;
    }
}

/// Schedules the checks of one group of files. Concurrent handshakes share a check.
#[derive(Debug, Default)]
pub(super) struct FileChecks {
    latest: Mutex<Option<Check>>,
}

impl FileChecks {
    /// Waits for a check that begins after this call. It is `check_files`, unless another caller has started one first.
    /// Returns without such a check if the files are slow to read.
    pub async fn run(&self, check_files: impl FnOnce() + Send + 'static) {
        // A check that is already running may have looked at the files before they changed, so it does not count.
        let earlier = lock(&self.latest).clone();
        if let Some(mut earlier) = earlier {
            earlier.wait().await;
            if earlier.is_running() {
                return;
            }
        }
        self.join_or_start(check_files).wait().await;
    }

    /// Returns whether a check has been running for [`HUNG_AFTER`].
    pub fn is_hung(&self) -> bool {
        let latest = lock(&self.latest);
        latest.as_ref().is_some_and(|check| check.is_running() && check.began.elapsed() >= HUNG_AFTER)
    }

    fn join_or_start(&self, check_files: impl FnOnce() + Send + 'static) -> Check {
        let mut latest = lock(&self.latest);
        match &*latest {
            Some(check) if check.is_running() => check.clone(),
            _ => latest.insert(Check::start(check_files)).clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    /// Returns checks of which one is running, until the returned sender is dropped.
    fn with_running_check(began: Instant) -> (FileChecks, watch::Sender<()>) {
        let (sender, running) = watch::channel(());
        let latest = Mutex::new(Some(Check { began, running }));
        (FileChecks { latest }, sender)
    }

    /// Returns whether a handshake gets its own check started.
    async fn starts_check(checks: &FileChecks) -> bool {
        let (sender, started) = oneshot::channel();
        checks.run(move || sender.send(()).expect("the test waits")).await;
        started.await.is_ok()
    }

    #[tokio::test]
    async fn handshake_that_arrives_during_a_check_gets_a_later_one() {
        let (checks, running) = with_running_check(Instant::now() + Duration::from_secs(3600));
        let mut handshake = pin!(starts_check(&checks));
        assert_eq!(handshake.as_mut().now_or_never(), None);
        assert!(!checks.is_hung());
        drop(running);
        assert!(handshake.await);
    }

    #[tokio::test]
    async fn no_check_is_started_while_one_hangs() {
        let (checks, running) = with_running_check(Instant::now() - HUNG_AFTER);
        assert!(!starts_check(&checks).await);
        assert!(checks.is_hung());
        drop(running);
        assert!(!checks.is_hung());
        assert!(starts_check(&checks).await);
    }
}
