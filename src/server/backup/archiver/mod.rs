//! Continuous backup: writes this cluster's [archive](crate::archive).
//!
//! ```text
//!         member ── feed ──▶ backlog ──▶ task ── deltas ─────────────▶ store
//!                                         │ ▲ cursor: what the listings said
//!                               schedule ─┘ └─▶ jobs ── snapshots, retention ─▶ store
//! ```
//!
//! Each member with an archive keeps the entries that are not in it yet, and lists it to learn which those are. The leader
//! uploads. A follower does when entries stay missing, as under a leader that runs etcd. The members share nothing but
//! the store, and two that upload at once do no harm: committed entries are the same everywhere.
//!
//! Invariants:
//!
//! - Nothing but this module waits for the store. If the backlog overflows, entries are lost to the archive, and a new
//!   chain begins with a full snapshot.
//! - A delta is read back before another one follows it, and a snapshot before an older one is removed.
//! - A member writes to a timeline, and removes from it, only if the timeline's last entry is in its own log. If it has
//!   lost that part of the log, it first gives the others time to go on. Then it goes back to the timeline that its data
//!   directory names, or begins a new one.
//!
//! `backlog`, `cursor` and `schedule` are pure.

mod backlog;
mod cursor;
pub(super) mod feed;
mod jobs;
mod memo;
mod remote;
mod schedule;
mod task;
mod timelines;

use std::{sync::Arc, time::Duration};

use tokio::sync::oneshot;

use self::feed::Feed;
use crate::{
    runtime::{Clock as _, Runtime, Task},
    server::integrity::CheckedMember,
};

/// For how long a stop waits for the last upload.
const LAST_UPLOAD_MAX: Duration = Duration::from_secs(2);

/// The running archiver of a member.
pub(crate) struct Archiver {
    stop: oneshot::Sender<()>,
    task: Task,
}

impl Archiver {
    pub fn start<R: Runtime>(handle: &CheckedMember<R>, feed: Arc<Feed>) -> Self {
        let (stop, stopped) = oneshot::channel();
        let (clock, (finish, finishing)) = (handle.runtime().clock(), oneshot::channel());
        let work = task::run(handle.clone(), feed, finishing);
        let overdue = async move {
            // A member that is dropped without a stop ends its archiver, too.
            let _ = stopped.await;
            let _ = finish.send(());
            clock.sleep(LAST_UPLOAD_MAX).await;
        };
        let bounded = async move {
            tokio::select! {
                biased;
                () = work => {}
                () = overdue => tracing::warn!("stopping without waiting longer for the backup's store"),
            }
        };
        Self { stop, task: Task::start(handle.runtime(), bounded) }
    }

    /// Uploads what is still missing, if that is quick.
    pub async fn stop(self) {
        let _ = self.stop.send(());
        self.task.ended().await;
    }
}
