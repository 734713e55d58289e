//! Keeps a member alive on a disk that fills up. `storage::marks` has the marks of free space.
//!
//! | the member is | then |
//! |---|---|
//! | scarce | it removes WAL segments as early as it can. If no quorum has more, few writes are in flight at once |
//! | low | it still stores and applies entries. If no quorum has more, writes that add data get `NoSpace` |
//! | full | it stores no entries, like a member whose disk stalls: it leads no more, and relays its clients |
//!
//! `free_space` measures, `guard` acts on that in the log worker, `admission` checks clients' writes, and `start` gets
//! a member started on a full disk. Each state ends by itself when space is freed.
//!
//! Another program can fill the disk between a measurement and a write. That write is not retried: the member stops
//! with `StopReason::OutOfSpace`, and its process starts again as after a crash.

mod admission;
mod free_space;
mod guard;
mod start;
pub(super) mod status;

use std::time::Duration;

pub(crate) use self::start::boot_with_space;
pub(super) use self::{free_space::FreeSpace, guard::DiskGuard};
use super::{context::Handle, jobs::LogJob};
use crate::{
    node::{Request, Response},
    runtime::{Headroom, PeerNet as _, Runtime},
    server::api::LocalMember as _,
    types::NodeId,
};

/// How often the free space is measured while no entries are stored.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// Runs the task that has the log worker measure the free space regularly, and that transfers the leadership of a full
/// member. The log worker measures, because a file system call may block.
pub(super) async fn watch<R: Runtime>(handle: Handle<R>) {
    while let Some(log) = handle.shared.log.upgrade() {
        let _ = log.send(LogJob::MeasureSpace);
        drop(log);
        handle.sleep(MEASURE_EVERY).await;
        // Raft would notice the stall only after a client's write has waited for an election timeout.
        if handle.shared.disk.is_full()
            && handle.leads()
            && let Some(to) = transferee(&handle).await
        {
            tracing::warn!(%to, "this member's disk is full, so it transfers its leadership");
            // If this fails, the next round tries again.
            let _ = handle.shared.request(|waiter| Request::Transfer { to, waiter }).await;
        }
    }
}

/// Completes once the member is full or lacks the space for a snapshot, and has applied all that it knew to be
/// committed when it started. It then knows as much as a member that got there while it ran, and can relay its clients
/// as that one does.
pub(crate) async fn wait_until_stalled<R: Runtime>(handle: &Handle<R>) {
    if !FreeSpace::is_limited(&handle.shared) {
        return std::future::pending().await;
    }
    let status = &handle.shared.disk;
    loop {
        let is_stalled = status.is_full() || handle.shared.peers.refused_snapshot_bytes().is_some();
        if is_stalled && handle.applied() >= status.committed_at_start {
            return;
        }
        handle.sleep(MEASURE_EVERY / 4).await;
    }
}

/// Returns the voter with the longest log among those that are not low, if they form a quorum.
async fn transferee<R: Runtime>(handle: &Handle<R>) -> Option<NodeId> {
    if handle.quorum_headroom() == Headroom::Low {
        return None;
    }
    let Ok(Response::Progress(matched)) = handle.shared.request(|waiter| Request::Progress { waiter }).await
    else {
        return None;
    };
    let voters = handle.connected_voters(&handle.shared.peers.short_of_space());
    voters
        .into_iter()
        .filter(|(headroom, _)| *headroom > Headroom::Low)
        .map(|(_, id)| id)
        .max_by_key(|id| matched.get(id))
}
