//! The archiver's loops that must keep running while the store hangs: confirming that the member keeps up with its
//! cluster, watching the wall clock, and saving the times of entries that await their upload.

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

/// How long changes may await their upload, in multiples of the maximum backup lag, before their revisions and times
/// are saved to disk.
const SAVE_AFTER_LAGS: u64 = 2;

const WATCH_CLOCK_EVERY: Duration = Duration::from_millis(500);

/// Makes a linearizable read every `CONFIRM_EVERY_MS` and after each change of leader. [`super::timing`] uses these
/// reads to bound when entries were committed. Never returns.
pub(super) async fn confirm<R: Runtime>(handle: &Handle<R>, feed: &Feed) {
    let clock = handle.runtime().clock();
    let mut leader = handle.leaders();
    loop {
        if handle.known_leader().is_some() {
            let began = read_clocks(&clock);
            let term = handle.term();
            if handle.catch_up().await.is_ok() {
                let led = if handle.leads() && handle.term() == term { Some(term) } else { None };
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

/// Polls the wall clock, so that a clock step is noticed even while the member applies no entries. Never returns.
pub(super) async fn watch_clock(feed: &Feed, clock: &impl Clock) {
    loop {
        clock.sleep(WATCH_CLOCK_EVERY).await;
        feed.observe(&mut feed.timing(), clock);
    }
}

/// Saves the backlog's marks (revisions and times) to disk while the backup is behind, and removes their file when it
/// has caught up. Also saves the clock steps when they change. Never returns.
pub(super) async fn persist_marks<R: Runtime>(handle: &Handle<R>, remote: &Remote<R::Clock>) {
    let feed = &remote.feed;
    let lag = remote.schedule.lag();
    // A file may be left from before the restart.
    let mut has_file = true;
    let mut saved_steps = feed.timing().steps.clone();
    loop {
        tokio::select! {
            biased;
            () = feed.save.notified() => {}
            () = remote.clock.sleep(Duration::from_millis(lag)) => {}
        }

        let unsaved_bytes = feed.backlog().unsaved_bytes();
        let pending = feed.backlog().pending();
        let is_late = pending
            .is_some_and(|pending| remote.clock.now().since(pending.waiting_since) >= SAVE_AFTER_LAGS * lag);
        let steps = feed.timing().steps.clone();
        let needs_saving = unsaved_bytes >= UNSAVED_BYTES_MAX || (unsaved_bytes > 0 && is_late);
        let is_file_obsolete = has_file && pending.is_none();
        if needs_saving || is_file_obsolete || steps != saved_steps {
            saved_steps = steps;
            has_file = save_marks(handle, remote).await;
        }
    }
}

/// Writes the pending clock steps, and then the marks (revisions and times) of the entries that await their upload, to
/// disk. Returns whether there were any marks to save.
pub(super) async fn save_marks<R: Runtime>(handle: &Handle<R>, remote: &Remote<R::Clock>) -> bool {
    let marks = {
        let mut backlog = remote.feed.backlog();
        if backlog.pending().is_some() { backlog.take_for_saving() } else { Vec::new() }
    };
    let disk = handle.runtime().disk();
    let paths = handle.paths().clone();
    let has_marks = !marks.is_empty();
    let steps = remote.feed.timing().steps.clone();
    let write = move || {
        steps_file::write(&disk, &paths, &steps)?;
        marks_file::write(&disk, &paths, &marks)
    };
    if let Ok(Err(error)) = remote.blocking(write).await {
        tracing::warn!(%error, "failed to save the times of the changes that the backup lacks; a restart would lose them");
    }
    has_marks
}
