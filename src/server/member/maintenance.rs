//! The maintenance worker: makes checkpoints, saves the key index, and builds, verifies and deletes snapshots. It does
//! this slow disk work on its own thread, so that the log and apply workers don't wait for it.

use std::{path::Path, sync::Arc};

use tokio::sync::mpsc::UnboundedSender;

use super::{
    context::Shared,
    disk::FreeSpace,
    jobs::{LogJob, MaintenanceJob},
    log_worker::SnapshotFiles,
};
use crate::{
    error::Fault,
    interchange::{self, ForEtcd},
    mvcc::{Occasion, SavedIndexName},
    node::Event,
    raft::Snapshot,
    runtime::{PeerNet as _, Runtime, SnapshotForm},
    state::State,
    storage::{
        Backend, Disk, OpenMode, Paths,
        index_file::{self, NotWritten},
        snapshot_body, snapshot_dir,
    },
    types::{Index, NodeId, Revision, Term},
};

/// The state of the maintenance worker, which runs checkpoint and snapshot jobs one at a time.
pub(crate) struct MaintenanceWorker<R: Runtime> {
    shared: Arc<Shared<R>>,
    log: UnboundedSender<LogJob>,
    files: SnapshotFiles<R::Disk>,
    /// The largest size in bytes that has proved too small for the saved key index.
    too_small_for_index: u64,
    /// The indexes of the received snapshots that were passed to the node, and are neither discarded nor applied. A
    /// snapshot that has arrived twice is listed twice, but has one body.
    unapplied_snapshots: Vec<Index>,
}

impl<R: Runtime> MaintenanceWorker<R> {
    pub fn new(shared: Arc<Shared<R>>, log: UnboundedSender<LogJob>, files: SnapshotFiles<R::Disk>) -> Self {
        Self { shared, log, files, too_small_for_index: 0, unapplied_snapshots: Vec::new() }
    }

    pub fn work(&mut self, jobs: Vec<MaintenanceJob>) {
        for job in jobs {
            if let Err(fault) = self.run_job(job) {
                self.shared.exits.report(fault);
            }
        }
    }

    fn run_job(&mut self, job: MaintenanceJob) -> Result<(), Fault> {
        match job {
            MaintenanceJob::Checkpoint => self.checkpoint(),
            MaintenanceJob::Purge(segments, index) => {
                segments.remove(&self.files.disk)?;
                self.files.purge(index)
            }
            MaintenanceJob::Compacted => self.handle_compaction(),
            MaintenanceJob::Close(done) => {
                self.close()?;
                // Sending fails if the caller has given up.
                let _ = done.send(());
                Ok(())
            }
            MaintenanceJob::BuildSnapshot(to) => self.build_snapshot(to),
            MaintenanceJob::Verify { from, term, snapshot, body } => {
                self.verify_snapshot(from, term, snapshot, &body)
            }
            MaintenanceJob::Discard(index) => self.discard(index),
            MaintenanceJob::Sent(to) => self.remove_outgoing(to),
        }
    }

    fn can_flush(&self) -> Result<bool, Fault> {
        Ok(FreeSpace::measure(&self.shared)?.can_flush())
    }

    fn checkpoint(&mut self) -> Result<(), Fault> {
        let state = self.shared.state();
        // Take the snapshot metadata before the flush, so that the flushed backend reaches at least this index. Read it
        // from one view, because entries are applied meanwhile.
        let snapshot = snapshot_body::describe(&state.tables().snapshot()?)?;
        self.save_index(&state, Occasion::Checkpoint)?;
        if !self.can_flush()? {
            let _ = self.log.send(LogJob::CheckpointPostponed);
            return Ok(());
        }
        self.flush(state.tables())?;
        if let Err(error) = self.remove_received(snapshot.meta.last.index) {
            tracing::warn!(%error, "failed to purge old snapshots; retrying at the next checkpoint");
        }
        self.files.write(&snapshot, &self.shared.stats, &self.shared.runtime.clock())?;
        let _ = self.log.send(LogJob::Checkpoint(snapshot.meta));
        Ok(())
    }

    fn handle_compaction(&mut self) -> Result<(), Fault> {
        let state = self.shared.state();
        let had_saved_index = SavedIndexName::load(state.tables())?.is_some();
        let has_saved = self.save_index(&state, Occasion::Compaction)?;
        // The replaced key index file is deleted only after a flush.
        if has_saved && had_saved_index && self.can_flush()? {
            self.flush(state.tables())?;
        }
        Ok(())
    }

    fn close(&mut self) -> Result<(), Fault> {
        // The next start then applies the entries from the WAL again.
        if !self.can_flush()? {
            return Ok(());
        }
        let state = self.shared.state();
        self.save_index(&state, Occasion::Stop)?;
        self.flush(state.tables())
    }

    fn flush(&self, backend: &R::Backend) -> Result<(), Fault> {
        let Shared { runtime, paths, .. } = &*self.shared;
        let named = SavedIndexName::load(backend)?;
        backend.flush()?;
        // Older files may be removed only now: the backend that no longer references them is durable.
        if let Some(name) = named
            && let Err(error) = index_file::purge(&runtime.disk(), paths, name.at)
        {
            tracing::warn!(%error, "failed to purge old key index files; retrying at the next checkpoint");
        }
        Ok(())
    }

    /// Saves the key index to disk if enough has changed, and returns whether it did. A failure does not stop the
    /// member, and only makes its next start slower.
    fn save_index(&mut self, state: &State<R::Backend>, occasion: Occasion) -> Result<bool, Fault> {
        let Shared { runtime, paths, .. } = &*self.shared;
        let store = state.store();
        let backend = state.tables();
        if !store.is_due_for_saving(occasion)? {
            return Ok(false);
        }
        // The file may take half of the spare space. After a failure, that must double before the next attempt.
        let bytes_max = FreeSpace::measure(&self.shared)?.spare() / 2;
        if bytes_max < 2 * self.too_small_for_index {
            return Ok(false);
        }
        let Some(mut cut) = store.cut()? else { return Ok(false) };
        match index_file::write(&runtime.disk(), paths, store, &mut cut, bytes_max) {
            Ok(name) => {
                backend.write(name.batch())?;
                store.note_saved(&cut);
                self.too_small_for_index = 0;
                assert!(
                    SavedIndexName::load(backend)? == Some(name),
                    "backend does not reference the key index file that was just saved"
                );
                Ok(true)
            }
            Err(NotWritten::Overtaken) => Ok(false),
            Err(NotWritten::TooLarge) => {
                tracing::info!("the disk has no room to save the key index; the next start will take longer");
                self.too_small_for_index = bytes_max.max(1);
                self.drop_saved_index(state)?;
                Ok(false)
            }
            Err(NotWritten::Failed(error)) => {
                tracing::warn!(%error, "failed to save the key index; the next start will take longer");
                Ok(false)
            }
        }
    }

    /// Removes the saved key index. One that is never replaced would make compactions record their tombstones for ever.
    fn drop_saved_index(&self, state: &State<R::Backend>) -> Result<(), Fault> {
        state.tables().write(state.store().give_up_saved_index())?;
        // A crash may bring the file's name back. The start then rebuilds the index, as it does without a name.
        if let Err(error) = index_file::purge(&self.shared.runtime.disk(), &self.shared.paths, Revision(0)) {
            tracing::warn!(%error, "failed to remove the saved key index");
        }
        Ok(())
    }

    /// Verifies the data of a received snapshot, and reports the result to the driver. An incomplete snapshot does not
    /// stop the member: it is deleted, and the sender retries.
    fn verify_snapshot(
        &mut self,
        from: NodeId,
        term: Term,
        snapshot: Snapshot,
        body: &Path,
    ) -> Result<(), Fault> {
        match self.try_verify(&snapshot, body) {
            Ok(()) => {
                let applied = self.shared.facts.applied();
                self.unapplied_snapshots.retain(|index| *index > applied);
                self.unapplied_snapshots.push(snapshot.meta.last.index);
                let _ = self.shared.driver.send(Event::SnapshotReceived { from, term, snapshot });
                Ok(())
            }
            Err(error) => {
                tracing::warn!(%from, %error, "failed to verify received snapshot; the sender will retry");
                let _ = self.shared.driver.send(Event::SnapshotUnfit);
                // Table files fail only if they are gone.
                if body.starts_with(&self.shared.paths.backend) { Ok(()) } else { self.remove(body) }
            }
        }
    }

    fn try_verify(&self, snapshot: &Snapshot, body: &Path) -> Result<(), Fault> {
        let Shared { runtime, paths, .. } = &*self.shared;
        let disk = runtime.disk();
        let index = snapshot.meta.last.index;
        let received = paths.received(index);
        if body == received {
            return snapshot_body::verify(&disk, paths, index);
        }
        if body == snapshot_dir::received(&paths.backend, index) {
            // Table files are checked before they get this name. But `discard` may have removed them since.
            if snapshot_dir::is_received(&disk, paths, index)? {
                return Ok(());
            }
            return Err(Fault::Refused("it was discarded while it arrived again".into()));
        }
        tracing::info!(%index, "received an etcd database snapshot from the leader; converting it");
        interchange::adopt(&disk, body, snapshot, &received)?;
        self.remove(body)
    }

    /// Writes a snapshot to disk for the peer `to`, and reports it to the driver. A failure does not stop the member:
    /// the peer stays behind, and the node retries.
    fn build_snapshot(&mut self, to: NodeId) -> Result<(), Fault> {
        let built = self.try_build(to);
        if let Err(error) = &built {
            tracing::warn!(%to, %error, "failed to create snapshot for a slow follower; will retry");
            self.shared.integrity.read_failed(error);
            // If this fails, too, the next attempt deletes the partial files.
            let _ = self.remove_outgoing(to);
        }
        let _ = self.shared.driver.send(Event::SnapshotBuilt { to, snapshot: built.ok() });
        Ok(())
    }

    fn try_build(&mut self, to: NodeId) -> Result<Snapshot, Fault> {
        self.remove_outgoing(to)?;
        let state = self.shared.state();
        let form = self.shared.peers.capabilities(to).snapshots;
        if form == SnapshotForm::TableFiles
            && let Some(snapshot) = self.link_files(&state, to)?
        {
            return Ok(snapshot);
        }

        let view = state.tables().snapshot()?;
        let for_kontiki = form != SnapshotForm::EtcdDatabase;
        let snapshot =
            if for_kontiki { snapshot_body::describe(&view)? } else { ForEtcd(&view).snapshot()? };
        let disk = self.shared.runtime.disk();
        let path = self.shared.paths.outgoing(to, snapshot.meta.last.index);
        let snap_dir = &self.shared.paths.snap;
        // Check for the whole body first, so that each retry does not write until the disk is nearly full.
        snapshot_body::check_free_space(&disk, snap_dir, state.tables().size_in_use()?)?;
        let mut check_space = || snapshot_body::check_free_space(&disk, snap_dir, 0);
        if for_kontiki {
            let frame_bytes_max = self.shared.settings.tuning.snapshot_frame_bytes_max;
            snapshot_body::write_body(&disk, &path, &view, frame_bytes_max, &mut check_space)?;
        } else {
            let file = disk
                .open(&path, OpenMode::Truncate)
                .map_err(|error| Fault::io(format!("write {}", path.display()), error))?;
            interchange::write_database_within(file, &ForEtcd(&view), &mut check_space)?;
        }
        Ok(snapshot)
    }

    /// Builds a snapshot for the peer `to` from the backend's own table files. Returns `None` if the backend does not
    /// support that.
    fn link_files(&mut self, state: &State<R::Backend>, to: NodeId) -> Result<Option<Snapshot>, Fault> {
        let shared = self.shared.clone();
        let disk = shared.runtime.disk();
        let paths = &shared.paths;
        if !self.can_flush()? {
            return Err(Fault::Refused("the disk is too full to flush the backend".into()));
        }
        // The receiver opens the files like a member that restarts after a clean stop.
        self.save_index(state, Occasion::Stop)?;
        // A failed flush stops the member, even if it was only for a snapshot.
        let flushed = self.flush(state.tables());
        if self.shared.exits.check(flushed).is_none() {
            return Err(Fault::Refused("the member stops".into()));
        }

        let Some(view) = snapshot_dir::build(&disk, paths, state.tables(), to)? else { return Ok(None) };
        let snapshot = snapshot_body::describe(&view)?;
        drop(view);
        snapshot_dir::rename_for_index(&disk, paths, to, snapshot.meta.last.index)?;
        Ok(Some(snapshot))
    }

    /// Deletes the data of a received snapshot that the node has rejected. Kept, it could take the space that the next
    /// snapshot needs.
    fn discard(&mut self, index: Index) -> Result<(), Fault> {
        if let Some(position) = self.unapplied_snapshots.iter().position(|listed| *listed == index) {
            self.unapplied_snapshots.remove(position);
        }
        // The same snapshot may have been received again, and be needed now.
        if self.unapplied_snapshots.contains(&index) && index > self.shared.facts.applied() {
            return Ok(());
        }
        snapshot_dir::remove_received(&self.shared.runtime.disk(), &self.shared.paths, |at| at == index)?;
        self.remove(&self.shared.paths.received(index))
    }

    /// Deletes the data of received snapshots up to index `until`, which the backend has already reached. A crash or a
    /// leader change may have left them behind.
    fn remove_received(&self, until: Index) -> Result<(), Fault> {
        snapshot_dir::remove_received(&self.shared.runtime.disk(), &self.shared.paths, |at| at <= until)?;
        self.remove_snapshots(|name| Paths::received_index(name).is_some_and(|index| index <= until))
    }

    fn remove_outgoing(&self, to: NodeId) -> Result<(), Fault> {
        snapshot_dir::remove_outgoing(&self.shared.runtime.disk(), &self.shared.paths, to)?;
        self.remove_snapshots(|name| name.starts_with(&format!("tmp-{to}-")))
    }

    fn remove_snapshots(&self, should_remove: impl Fn(&str) -> bool) -> Result<(), Fault> {
        let dir = &self.shared.paths.snap;
        let names = self
            .shared
            .runtime
            .disk()
            .list(dir)
            .map_err(|e| Fault::io(format!("list {}", dir.display()), e))?;
        for name in &names {
            if should_remove(name) {
                self.remove(&dir.join(name))?;
            }
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> Result<(), Fault> {
        match self.shared.runtime.disk().remove_file(path) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                Err(Fault::io(format!("remove {}", path.display()), e))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
}
