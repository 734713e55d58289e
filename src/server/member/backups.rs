//! Serves the Maintenance `Snapshot` RPC. Each backup is one consistent view of the backend, streamed as an etcd
//! database file as fast as its client reads it.
//!
//! A separate worker reads for all backups in turn, so that they delay neither checkpoints nor requests. Nothing is
//! copied: a backup needs disk space only for data that is removed from the backend while it is in progress.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::{
    context::Shared,
    jobs::{Backup, BackupJob},
};
use crate::{
    error::{Fault, Refusal},
    interchange::{BackupStream, Plan},
    runtime::{Clock, Runtime},
    server::limits::Limit,
    storage::{Backend, snapshot_body},
    types::Index,
};

/// A backup stream is aborted if its client reads nothing for this duration.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// A backend view with the computed layout of its etcd database file. Backups of the same applied index share one.
type Planned<R> = Plan<<<R as Runtime>::Backend as Backend>::View>;

/// The state of the worker that reads the backend for all backups that are being streamed to clients.
pub(crate) struct Backups<R: Runtime> {
    shared: Arc<Shared<R>>,
    /// The file layout of the most recent backup. While that backup is in progress, a new backup at the same applied
    /// index, `last_index`, reuses the layout.
    last_plan: Weak<Planned<R>>,
    last_index: Index,
    /// The maximum number of bytes that the worker reads for a backup in one step.
    chunk_bytes_max: usize,
}

impl<R: Runtime> Backups<R> {
    pub fn new(shared: Arc<Shared<R>>, chunk_bytes_max: usize) -> Self {
        Self { shared, last_plan: Weak::new(), last_index: Index(0), chunk_bytes_max }
    }

    pub fn work(&mut self, jobs: Vec<BackupJob<R>>) {
        // Sending a reply fails if the client has disconnected.
        for job in jobs {
            match job {
                BackupJob::Begin(reply) if reply.is_closed() => {}
                BackupJob::Begin(reply) => {
                    let result = self.begin().map(BackupStream::new);
                    drop(reply.send(result.map_err(|fault| refusal_for(&self.shared, &fault))));
                }
                BackupJob::Read(mut backup, reply) => {
                    let chunk = backup
                        .next_chunk(self.chunk_bytes_max)
                        .map_err(|fault| refusal_for(&self.shared, &fault));
                    drop(reply.send((backup, chunk.unwrap_or_default())));
                }
            }
        }
    }

    fn begin(&mut self) -> Result<Arc<Planned<R>>, Fault> {
        let Shared { stats, runtime, .. } = &*self.shared;
        let state = self.shared.state();
        let view = state.tables().snapshot()?;
        let applied = snapshot_body::applied_index(&view)?;
        if self.last_index == applied
            && let Some(plan) = self.last_plan.upgrade()
        {
            return Ok(plan);
        }
        let plan =
            stats.backend_snapshot_time.time(&runtime.clock(), || Plan::of_store(view, state.store()))?;
        let plan = Arc::new(plan);
        self.last_plan = Arc::downgrade(&plan);
        self.last_index = applied;
        Ok(plan)
    }
}

/// Logs a backend error during a backup, reports it to the integrity code, and returns the error for the client. A
/// failed backup does not stop the member.
fn refusal_for<R: Runtime>(shared: &Shared<R>, fault: &Fault) -> Refusal {
    shared.integrity.read_failed(fault);
    tracing::error!(error = %fault, "failed to create database snapshot for client");
    Refusal::BackupFailed
}

/// Streams a backup to its client in chunks, until it is complete or the client disconnects. After an error the stream
/// ends early, and the receiver detects that bytes are missing.
pub(crate) async fn stream_to_client<R: Runtime>(
    shared: Arc<Shared<R>>,
    mut backup: Backup<R>,
    chunks: mpsc::Sender<Bytes>,
) {
    let clock = shared.runtime.clock();
    loop {
        // Wait for channel capacity first, so that nothing is read before the client can receive it.
        let permit = tokio::select! {
            biased;
            permit = chunks.reserve() => permit,
            () = clock.sleep(IDLE_MAX) => {
                Limit::StalledClient.record_reached();
                tracing::warn!("aborted sending database snapshot: the client has stopped reading");
                return;
            }
        };
        let (reply, read) = oneshot::channel();
        let Ok(permit) = permit else { return };
        if shared.backups.send(BackupJob::Read(backup, reply)).is_err() {
            return;
        }
        let Ok((rest, Some(chunk))) = read.await else { return };
        backup = rest;
        permit.send(chunk);
    }
}
