//! The archiver: the background task with which a member writes its cluster's continuous backup to an
//! [archive](crate::archive).
//!
//! ```text
//!         member ── feed ──▶ backlog ──▶ task ── deltas ─────────────▶ store
//!                                         │ ▲ cursor: what the listings said
//!                               schedule ─┘ └─▶ jobs ── snapshots, retention, rechecks ─▶ store
//! ```
//!
//! Each member with an archive keeps the entries that are not archived yet, and lists the archive to learn which those
//! are. Normally the leader uploads. A follower uploads when entries stay missing, as under a leader that runs etcd.
//! The members coordinate only through the store, and two that upload at once do no harm, because committed entries are
//! the same everywhere.
//!
//! Invariants:
//!
//! - Only this module waits for the store. The WAL keeps the entries meanwhile. Entries beyond the WAL's limit are lost
//!   to the archive, and a new chain begins with a full snapshot.
//! - A snapshot is uploaded only after its member's contents were compared with those of the other members.
//! - A delta is read back before the next delta follows it, and a snapshot before an older snapshot is removed.
//! - A member writes to a timeline, or removes objects from it, only if the timeline's last entry is in its own log. If
//!   it has lost that part of the log, it first gives the other members time to continue the timeline. Then it resumes
//!   the timeline that its data directory names, or begins a new one. It abandons a timeline to which another cluster
//!   has written.
//! - A member that has seen a switch to a key begins no upload without that key. It never takes an object whose key it
//!   lacks for damaged, so only retention removes one.
//! - A clock step is recorded in the archive before any delta that this clock has timestamped since.
//!
//! `backlog`, `cursor`, `key_choice`, `retention`, `schedule` and `timing` do no I/O.

mod backlog;
mod cursor;
pub(super) mod feed;
mod jobs;
mod key_choice;
mod local;
mod log;
mod marks_file;
mod memo;
mod remote;
mod retention;
mod schedule;
mod steps_file;
mod task;
mod timelines;
mod timing;

use std::{sync::Arc, time::Duration};

use futures_util::future::join3;
use tokio::sync::oneshot;

use self::{feed::Feed, remote::Remote};
use crate::{
    runtime::{Clock as _, Runtime, Task},
    server::integrity::CheckedMember,
};

/// How long a shutdown waits for the final uploads without any store operation succeeding. While operations succeed, it
/// waits for up to `LAST_CALLS` such periods.
const LAST_CALL_MAX: Duration = Duration::from_secs(2);
const LAST_CALLS: u32 = 10;

/// The handle of a member's archiver, the background task that uploads the continuous backup.
pub(crate) struct Archiver {
    stop: oneshot::Sender<()>,
    task: Task,
}

impl Archiver {
    pub fn start<R: Runtime>(handle: &CheckedMember<R>, feed: Arc<Feed>) -> Self {
        let (stop, stopped) = oneshot::channel();
        let remote = Arc::new(Remote::new(handle.runtime(), feed, "archiver"));
        Self { stop, task: Task::start(handle.runtime(), run(handle.clone(), remote, stopped)) }
    }

    /// Stops the archiver after it has uploaded the changes that the archive still lacks. Logs a warning if that fails
    /// or takes too long.
    pub async fn stop(self) {
        let _ = self.stop.send(());
        self.task.ended().await;
    }
}

async fn run<R: Runtime>(
    handle: CheckedMember<R>,
    remote: Arc<Remote<R::Clock>>,
    stopped: oneshot::Receiver<()>,
) {
    let feed = &remote.feed;
    let (finish, finishing) = oneshot::channel();
    let mut is_orderly = false;
    let overdue = async {
        let local_loops = join3(
            local::confirm(&handle, feed),
            local::watch_clock(feed, &remote.clock),
            local::persist_marks(&handle, &remote),
        );
        // The archiver also exits if its member is dropped without a clean stop, because the data directory may be
        // about to move.
        is_orderly = tokio::select! {
            biased;
            stop = stopped => stop.is_ok(),
            _ = local_loops => false,
        };
        if is_orderly {
            feed.observe(&mut feed.timing(), &remote.clock);
            local::save_marks(&handle, &remote).await;
        }
        let _ = finish.send(());

        // The final uploads get more time as long as store operations keep succeeding.
        let periods = if is_orderly { LAST_CALLS } else { 1 };
        for _ in 0..periods {
            let calls = feed.successful_calls.get();
            remote.clock.sleep(LAST_CALL_MAX).await;
            if feed.successful_calls.get() == calls {
                break;
            }
        }
    };
    tokio::select! {
        biased;
        () = task::run(handle.clone(), remote.clone(), finishing) => {}
        () = overdue => tracing::warn!("stopping without waiting longer for the backup's store or snapshot"),
    }

    let is_pending = feed.backlog().pending().is_some();
    if is_orderly {
        local::save_marks(&handle, &remote).await;
    }
    let summary = *feed.summary();
    if is_pending || summary.unrestorable_since.is_some() {
        tracing::warn!(
            revision = %handle.state().store().revision(),
            backup_revision = %summary.revision,
            "stopping while the backup lacks changes; keep the data directory until another member or the next start has uploaded them"
        );
    }
}
