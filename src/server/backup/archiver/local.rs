//! The archiver's work that must go on while the store hangs: confirming that the member keeps up, and saving the times.

use std::time::Duration;

use super::{
    feed::{Feed, UNSAVED_BYTES_MAX, read_clocks},
    marks_file,
    remote::Remote,
    steps_file,
    timing::CONFIRM_EVERY_MS,
};
use crate::{
    runtime::{Clock, Runtime},
    server::member::Handle,
};

/// Changes that wait for so many lags have their marks saved.
const SAVE_AFTER_LAGS: u64 = 2;

const WATCH_CLOCK_EVERY: Duration = Duration::from_millis(500);

/// Makes the linearizable reads of [`super::timing`].
pub(super) async fn confirm<R: Runtime>(handle: &Handle<R>, feed: &Feed) {
    let (clock, mut leader) = (handle.runtime().clock(), handle.leaders());
    loop {
        if handle.known_leader().is_some() {
            let (began, term) = (read_clocks(&clock), handle.term());
            if handle.catch_up().await.is_ok() {
                let led = (handle.leads() && handle.term() == term).then_some(term);
                feed.timing().confirm(began, led);
            }
        }
        tokio::select! {
            biased;
            Ok(()) = leader.changed() => {}
            () = clock.sleep(Duration::from_millis(CONFIRM_EVERY_MS)) => {}
        }
    }
}

/// Notices steps of the wall clock while the member is idle.
pub(super) async fn watch_clock(feed: &Feed, clock: &impl Clock) {
    loop {
        clock.sleep(WATCH_CLOCK_EVERY).await;
        feed.observe(&mut feed.timing(), clock);
    }
}

/// Saves the marks while the backup is behind, and removes their file when it has caught up.
pub(super) async fn keep_marks<R: Runtime>(handle: &Handle<R>, remote: &Remote<R::Clock>) {
    let (feed, lag, mut has_file) = (&remote.feed, remote.schedule.lag(), true);
    let mut saved_steps = feed.timing().steps.clone();
    loop {
        tokio::select! {
            biased;
            () = feed.save.notified() => {}
            () = remote.clock.sleep(Duration::from_millis(lag)) => {}
        }
        let unsaved = feed.backlog().unsaved_bytes();
        let pending = feed.backlog().pending();
        let is_late =
            pending.is_some_and(|pending| remote.clock.now().since(pending.since) >= SAVE_AFTER_LAGS * lag);
        let steps = feed.timing().steps.clone();
        let is_due = unsaved >= UNSAVED_BYTES_MAX || unsaved > 0 && is_late || has_file && pending.is_none();
        if is_due || steps != saved_steps {
            saved_steps = steps;
            has_file = save_marks(handle, remote).await;
        }
    }
}

/// Saves the marks, after the steps of the clock that has dated them. Returns whether there were any marks.
pub(super) async fn save_marks<R: Runtime>(handle: &Handle<R>, remote: &Remote<R::Clock>) -> bool {
    let marks = {
        let mut backlog = remote.feed.backlog();
        if backlog.pending().is_some() { backlog.take_for_saving() } else { Vec::new() }
    };
    let (disk, paths, any) = (handle.runtime().disk(), handle.paths().clone(), !marks.is_empty());
    let steps = remote.feed.timing().steps.clone();
    let write = move || {
        steps_file::write(&disk, &paths, &steps).and_then(|()| marks_file::write(&disk, &paths, &marks))
    };
    if let Ok(Err(error)) = remote.blocking(write).await {
        tracing::warn!(%error, "failed to save the times of the changes that the backup lacks; a restart would lose them");
    }
    any
}
