//! The keeper: does long work on the tables, so that applying and appending do not wait for it.

use std::{path::Path, sync::Arc};

use super::{
    context::Shared,
    exit::Exit,
    jobs::{KeepJob, LogJob},
};
use crate::{
    error::Fault,
    interchange::{self, ForEtcd},
    mvcc::{Changed, Occasion, SavedIndexName},
    node::Event,
    raft::Snapshot,
    runtime::{PeerNet as _, Runtime},
    state::State,
    storage::{
        Backend, Disk, OpenMode, Paths,
        index_file::{self, NotWritten},
        snapshot_body,
    },
    types::{Index, NodeId, Term},
};

/// Does the keeper's jobs one by one.
pub(crate) struct Keeper<R: Runtime> {
    pub shared: Arc<Shared<R>>,
    pub log: tokio::sync::mpsc::UnboundedSender<LogJob>,
    /// About how many bytes a frame of a snapshot's body has.
    pub frame_bytes_max: usize,
}

impl<R: Runtime> Keeper<R> {
    pub fn work(&mut self, jobs: Vec<KeepJob>) {
        for job in jobs {
            if let Err(fault) = self.job(job) {
                self.shared.exits.tell(Exit::Fault(fault));
            }
        }
    }

    fn job(&mut self, job: KeepJob) -> Result<(), Fault> {
        match job {
            KeepJob::Checkpoint => self.checkpoint(),
            KeepJob::Compacted => self.compacted(),
            // Sending fails if the caller has given up.
            KeepJob::Close(done) => self.close().map(|()| _ = done.send(())),
            KeepJob::BuildSnapshot(to) => self.build(to),
            KeepJob::Verify { from, term, snapshot, body } => self.verify(from, term, snapshot, &body),
            // A snapshot that is not applied yet may have been received again, and be needed now.
            KeepJob::Discard(index) if index > self.shared.facts.applied() => Ok(()),
            KeepJob::Discard(index) => self.remove(&self.shared.paths.received(index)),
            KeepJob::Sent(to) => self.remove_outgoing(to),
        }
    }

    fn checkpoint(&self) -> Result<(), Fault> {
        let state = self.shared.state();
        // Described before the flush, so that the flushed tables reach at least this index. Read from one view,
        // because entries are applied meanwhile.
        let snapshot = snapshot_body::describe(&state.tables().snapshot()?)?;
        self.save_index(&state, Occasion::Checkpoint)?;
        self.flush(state.tables())?;
        if let Err(error) = self.remove_received(snapshot.meta.last.index) {
            tracing::warn!(%error, "old snapshots could not be removed; the next checkpoint tries again");
        }
        let _ = self.log.send(LogJob::Checkpoint(snapshot));
        Ok(())
    }

    fn compacted(&self) -> Result<(), Fault> {
        self.save_index(&self.shared.state(), Occasion::Compaction)
    }

    fn close(&self) -> Result<(), Fault> {
        let state = self.shared.state();
        self.save_index(&state, Occasion::Stop)?;
        self.flush(state.tables())
    }

    fn flush(&self, tables: &R::Backend) -> Result<(), Fault> {
        let Shared { runtime, paths, .. } = &*self.shared;
        let named = SavedIndexName::load(tables)?;
        tables.flush()?;
        // Older files may be removed only now: the tables that no longer name them are durable.
        if let Some(name) = named
            && let Err(error) = index_file::purge(&runtime.disk(), paths, name.at)
        {
            tracing::warn!(%error, "old files of the key index could not be removed; the next checkpoint tries again");
        }
        Ok(())
    }

    /// Saves the key index if enough has changed. A failure does not stop the member: its next start takes longer.
    fn save_index(&self, state: &State<R::Backend>, occasion: Occasion) -> Result<(), Fault> {
        let Shared { runtime, paths, .. } = &*self.shared;
        let (store, tables) = (state.store(), state.tables());
        let changed = Changed {
            saved: SavedIndexName::load(tables)?.map(|name| name.at),
            now: store.revision(),
            compacted: store.compacted(),
            keys: self.shared.stats.keys.get(),
        };
        if !changed.is_enough(occasion) {
            return Ok(());
        }
        let Some(mut cut) = store.cut()? else { return Ok(()) };
        match index_file::write(&runtime.disk(), paths, store, &mut cut) {
            Ok(name) => {
                tables.write(name.batch())?;
                assert!(
                    SavedIndexName::load(tables)? == Some(name),
                    "the tables name what a start is to read"
                );
                Ok(())
            }
            Err(NotWritten::Overtaken) => Ok(()),
            Err(NotWritten::Failed(error)) => {
                tracing::warn!(%error, "the key index could not be saved; the next start takes longer");
                Ok(())
            }
        }
    }

    /// Checks the body of a received snapshot. An incomplete one does not stop the member: the sender tries again.
    fn verify(&self, from: NodeId, term: Term, snapshot: Snapshot, body: &Path) -> Result<(), Fault> {
        match self.try_verify(&snapshot, body) {
            Ok(()) => {
                let _ = self.shared.driver.send(Event::SnapshotReceived { from, term, snapshot });
                Ok(())
            }
            Err(error) => {
                tracing::warn!(%from, %error, "a received snapshot can't be used; the sender will try again");
                let _ = self.shared.driver.send(Event::SnapshotUnfit);
                self.remove(body)
            }
        }
    }

    fn try_verify(&self, snapshot: &Snapshot, body: &Path) -> Result<(), Fault> {
        let Shared { runtime, paths, .. } = &*self.shared;
        let (disk, index) = (runtime.disk(), snapshot.meta.last.index);
        let received = paths.received(index);
        if body == received {
            return snapshot_body::verify(&disk, paths, index);
        }
        tracing::info!(%index, "the leader sent a database of etcd; it is converted");
        interchange::adopt(&disk, body, snapshot, &received)?;
        self.remove(body)
    }

    /// Writes a snapshot's body for a peer. A failure does not stop the member: the peer stays behind, and the node
    /// tries again.
    fn build(&self, to: NodeId) -> Result<(), Fault> {
        let built = self.try_build(to);
        if let Err(error) = &built {
            tracing::warn!(%to, %error, "no snapshot could be made for a member that is behind; this member tries again");
            // If this fails, too, the next try removes it.
            let _ = self.remove_outgoing(to);
        }
        let _ = self.shared.driver.send(Event::SnapshotBuilt { to, snapshot: built.ok() });
        Ok(())
    }

    fn try_build(&self, to: NodeId) -> Result<Snapshot, Fault> {
        self.remove_outgoing(to)?;
        let state = self.shared.state();
        let view = state.tables().snapshot()?;
        let snapshot = snapshot_body::describe(&view)?;
        let disk = self.shared.runtime.disk();
        let path = self.shared.paths.outgoing(to, snapshot.meta.last.index);
        let mut room = || snapshot_body::check_room(&disk, &self.shared.paths.snap);
        if self.shared.peers.takes_kontiki_snapshots(to) {
            snapshot_body::write_body(&disk, &path, &view, self.frame_bytes_max, &mut room)?;
        } else {
            let fault = |error| Fault::io(format!("write {}", path.display()), error);
            interchange::write_database_within(
                disk.open(&path, OpenMode::Truncate).map_err(fault)?,
                &ForEtcd(&view),
                &mut room,
            )?;
        }
        Ok(snapshot)
    }

    /// Removes the bodies of received snapshots that the tables have gone beyond. A crash, or another leader, may have left
    /// them.
    fn remove_received(&self, until: Index) -> Result<(), Fault> {
        self.remove_snapshots(|name| Paths::received_index(name).is_some_and(|index| index <= until))
    }

    fn remove_outgoing(&self, to: NodeId) -> Result<(), Fault> {
        self.remove_snapshots(|name| name.starts_with(&format!("tmp-{to}-")))
    }

    fn remove_snapshots(&self, which: impl Fn(&str) -> bool) -> Result<(), Fault> {
        let dir = &self.shared.paths.snap;
        let names = self.shared.runtime.disk().list(dir);
        let names = names.map_err(|e| Fault::io(format!("list {}", dir.display()), e))?;
        names.iter().filter(|name| which(name)).try_for_each(|name| self.remove(&dir.join(name)))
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
