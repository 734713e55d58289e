//! Backups: each is one consistent view of the backend, read as fast as its client takes it.
//!
//! A separate worker reads for all backups in turns, so that they delay neither checkpoints nor requests. Nothing
//! is copied: a backup needs disk space only for data that is removed from the backend while it lasts.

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
    interchange::{Plan, Sweep},
    runtime::{Clock, Runtime},
    server::limits::Limit,
    storage::{Backend, snapshot_body},
    types::Index,
};

/// A backup is given up if its client takes nothing for this long.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The plan that backups of the same moment share.
type Planned<R> = Plan<<<R as Runtime>::Backend as Backend>::View>;

/// Reads for all backups.
pub(crate) struct Backups<R: Runtime> {
    shared: Arc<Shared<R>>,
    /// The last plan and its applied index. While somebody reads it, a new backup of the same index shares it.
    last: (Index, Weak<Planned<R>>),
    /// How much one step reads.
    piece_bytes_max: usize,
}

impl<R: Runtime> Backups<R> {
    pub fn new(shared: Arc<Shared<R>>, piece_bytes_max: usize) -> Self {
        Self { shared, last: Default::default(), piece_bytes_max }
    }

    pub fn work(&mut self, jobs: Vec<BackupJob<R>>) {
        // Sending a reply fails if the client has disconnected.
        for job in jobs {
            match job {
                BackupJob::Begin(reply) if reply.is_closed() => {}
                BackupJob::Begin(reply) => {
                    let begun = self.begin().map(Sweep::new);
                    drop(reply.send(begun.map_err(|fault| refusal_for(&self.shared, &fault))));
                }
                BackupJob::Read(mut backup, reply) => {
                    let piece = backup
                        .next_piece(self.piece_bytes_max)
                        .map_err(|fault| refusal_for(&self.shared, &fault));
                    drop(reply.send((backup, piece.unwrap_or_default())));
                }
            }
        }
    }

    fn begin(&mut self) -> Result<Arc<Planned<R>>, Fault> {
        let Shared { stats, runtime, .. } = &*self.shared;
        let state = self.shared.state();
        let view = state.tables().snapshot()?;
        let at = snapshot_body::applied_index(&view)?;
        if let (last, Some(plan)) = (self.last.0, self.last.1.upgrade())
            && last == at
        {
            return Ok(plan);
        }
        let plan =
            stats.backend_snapshot_time.time(&runtime.clock(), || Plan::of_store(view, state.store()))?;
        let plan = Arc::new(plan);
        self.last = (at, Arc::downgrade(&plan));
        Ok(plan)
    }
}

/// Turns a fault into an error for the client. A failed backup does not stop the member.
fn refusal_for<R: Runtime>(shared: &Shared<R>, fault: &Fault) -> Refusal {
    shared.integrity.read_failed(fault);
    tracing::error!(error = %fault, "failed to create database snapshot for client");
    Refusal::BackupFailed
}

/// Sends a backup to its client, until its end or until the client disconnects. After an error the pieces end
/// early, and the receiver sees that some are missing.
pub(crate) async fn hand_out<R: Runtime>(
    shared: Arc<Shared<R>>,
    mut backup: Backup<R>,
    pieces: mpsc::Sender<Bytes>,
) {
    let clock = shared.runtime.clock();
    loop {
        // Wait for room first, so that nothing is read before the client can take it.
        let room = tokio::select! {
            biased;
            room = pieces.reserve() => room,
            () = clock.sleep(IDLE_MAX) => {
                Limit::StalledClient.reached();
                return tracing::warn!("aborted sending database snapshot: the client has stopped reading");
            }
        };
        let (reply, read) = oneshot::channel();
        let Ok(room) = room else { return };
        if shared.backups.send(BackupJob::Read(backup, reply)).is_err() {
            return;
        }
        let Ok((rest, Some(piece))) = read.await else { return };
        backup = rest;
        room.send(piece);
    }
}
