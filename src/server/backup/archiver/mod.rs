//! Continuous backup: writes this cluster's [archive](crate::archive).
//!
//! ```text
//!         member ── feed ──▶ backlog ──▶ task ── deltas ─────────────▶ store
//!                                         │ ▲ cursor: what the listings said
//!                               schedule ─┘ └─▶ jobs ── snapshots, retention, rechecks ─▶ store
//! ```
//!
//! Each member with an archive keeps the entries that are not in it yet, and lists it to learn which those are. The leader
//! uploads. A follower does when entries stay missing, as under a leader that runs etcd. The members share nothing but
//! the store, and two that upload at once do no harm: committed entries are the same everywhere.
//!
//! Invariants:
//!
//! - Nothing but this module waits for the store. The WAL keeps the entries meanwhile. Beyond its limit they are lost to
//!   the archive, and a new chain begins with a full snapshot.
//! - A snapshot is uploaded only after its member's contents were compared with the others'.
//! - A delta is read back before another one follows it, and a snapshot before an older one is removed.
//! - A member writes to a timeline, and removes from it, only if the timeline's last entry is in its own log. If it has
//!   lost that part of the log, it first gives the others time to go on. Then it goes back to the timeline that its data
//!   directory names, or begins a new one. It leaves a timeline to which another cluster has written.
//! - A step of a clock is in the archive before any delta that this clock has dated since.
//!
//! `backlog`, `cursor`, `retention`, `schedule` and `timing` are pure.

mod backlog;
mod cursor;
pub(super) mod feed;
mod jobs;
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

/// A stop waits for the last uploads while a call of the store succeeds in each such period, for so many periods.
const LAST_CALL_MAX: Duration = Duration::from_secs(2);
const LAST_CALLS: u32 = 10;

/// The running archiver of a member.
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

    /// Uploads what is still missing, and warns if it can't.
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
    let (feed, (finish, finishing)) = (&remote.feed, oneshot::channel());
    let mut is_orderly = false;
    let overdue = async {
        let beside = join3(
            local::confirm(&handle, feed),
            local::watch_clock(feed, &remote.clock),
            local::keep_marks(&handle, &remote),
        );
        // A member that is dropped without a stop ends its archiver, too. Its directory may be about to move.
        is_orderly = tokio::select! {
            biased;
            stop = stopped => stop.is_ok(),
            _ = beside => false,
        };
        if is_orderly {
            feed.observe(&mut feed.timing(), &remote.clock);
            local::save_marks(&handle, &remote).await;
        }
        let _ = finish.send(());
        for _ in 0..if is_orderly { LAST_CALLS } else { 1 } {
            let calls = feed.calls.get();
            remote.clock.sleep(LAST_CALL_MAX).await;
            if feed.calls.get() == calls {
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
    let known = *feed.known();
    if is_pending || known.unrestorable_since.is_some() {
        tracing::warn!(
            revision = %handle.state().store().revision(),
            backup_revision = %known.revision,
            "stopping while the backup lacks changes; keep the data directory until another member or the next start has uploaded them"
        );
    }
}
