//! Frees the old key index before a snapshot is installed, so that the member never holds two, and makes readers wait
//! for the new one. etcd's readers also wait while it restores a snapshot.
//!
//! ```text
//!   apply worker   holds its jobs back ···································· installs the snapshot
//!   this module      └► retires the store ─► waits for reads ─► frees the index ─┘        │
//!   readers                └► new ones wait ·············································· continue
//! ```
//!
//! Slow clients don't delay this: responses, streams and backups need no key index while they wait for their client.

use std::{sync::Arc, time::Duration};

use tokio::sync::mpsc;

use super::{
    context::{Handle, Shared},
    jobs::ApplyJob,
};
use crate::{
    error::Refusal,
    runtime::{Clock as _, Runtime, purge_allocator},
    server::api::Requester,
    state::State,
};

/// How long an install waits for the reads that use the old key index, in milliseconds. It then goes on with both
/// indexes in memory, because a member that does not catch up is worse.
const READS_WAIT_MAX_MS: u64 = 60_000;

/// The interval at which an install checks whether those reads have finished.
const POLL_EVERY: Duration = Duration::from_millis(10);

/// Starts the task that waits on behalf of the apply worker, and returns its inbox. For each request, the task frees
/// the key index of the current state, and then lets the apply worker resume.
pub(super) fn start<R: Runtime>(shared: &Arc<Shared<R>>) -> mpsc::UnboundedSender<()> {
    let (inbox, mut requests) = mpsc::unbounded_channel();
    let member = Arc::downgrade(shared);
    shared.runtime.spawn(async move {
        while requests.recv().await.is_some() {
            let Some(shared) = member.upgrade() else { return };
            tokio::select! {
                biased;
                () = shared.driver.closed() => {}
                // An error means that the member is stopping.
                _ = free_index(&shared) => {}
            }
            let _ = shared.applier.send(ApplyJob::Resume);
        }
    });
    inbox
}

async fn free_index<R: Runtime>(shared: &Arc<Shared<R>>) -> Result<(), Refusal> {
    let clock = shared.runtime.clock();
    let store = shared.state().store().clone();

    // The watch worker retires the store, so that this can't happen while it looks up previous values.
    let retiring = store.clone();
    shared.handle().inspect_hub(move |_| retiring.retire()).await?;

    let deadline = clock.now().after(READS_WAIT_MAX_MS);
    while store.open_reads() > 0 && clock.now() < deadline {
        clock.sleep(POLL_EVERY).await;
    }

    // Freeing millions of keys takes seconds.
    let free = move || {
        let is_freed = store.free_index();
        // The new index can't reuse this memory, because the allocator keeps it for the threads that allocated it.
        purge_allocator();
        Some(is_freed)
    };
    if !shared.readers.chunked.run(Requester::default(), free).await? {
        tracing::warn!("a read still uses the old key index; installing the snapshot beside it");
    }
    Ok(())
}

impl<R: Runtime> Handle<R> {
    /// Returns the current state, once its key index is readable. That is at once, unless a snapshot is being
    /// installed.
    pub(crate) async fn readable_state(&self) -> Result<Arc<State<R::Backend>>, Refusal> {
        loop {
            // Create this before the check, so that an install which ends in between is not missed.
            let installed = self.shared.facts.installed.notified();
            let state = self.shared.state();
            if !state.store().is_retired() {
                return Ok(state);
            }
            drop(state);
            tokio::select! {
                biased;
                () = installed => {}
                () = self.shared.driver.closed() => return Err(Refusal::Stopped),
            }
        }
    }

    /// Runs `read` on the current state. If that state's store is retired before the read has begun, runs it again on
    /// the state from the snapshot.
    pub(crate) async fn read_state<T, F: Future<Output = Result<T, Refusal>>>(
        &self,
        read: impl Fn(Arc<State<R::Backend>>) -> F,
    ) -> Result<T, Refusal> {
        loop {
            let state = self.readable_state().await?;
            match read(state.clone()).await {
                Err(Refusal::Compacted) if state.store().is_retired() => {}
                result => return result,
            }
        }
    }
}
