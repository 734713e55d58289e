//! Sends and receives a snapshot as the backend's own RocksDB files, between Kontiki members that announce support for
//! it in their headers.
//!
//! ```text
//!   POST /kontiki/snapshot/offer               names and sizes, as JSON  ──►  checksums of files that the receiver has
//!   POST /kontiki/snapshot/piece/NAME/OFFSET   a chunk of a file         ──►  204 when it is written
//!   POST /kontiki/snapshot/finish              the message, all checksums ─►  204 when the snapshot is durable
//! ```
//!
//! Only one chunk is in flight at a time. So little data queues up on a slow link, and the sender learns how fast the
//! link and both disks are (`pace`). `storage::snapshot_inbox` stores the files. If the receiver responds with 404 or
//! 422, it can't use them, and the next snapshot is sent to it as backend rows.

mod pace;
mod receive;
mod send;

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::{Bytes, BytesMut};
use tokio::sync::Semaphore;

use crate::{
    raft::{Body, LogId, Message},
    runtime::SnapshotForm,
    server::transport::{self, Environment, SNAPSHOT_RECEIVES_MAX, Transport},
    storage::{
        Disk, snapshot_dir,
        snapshot_inbox::{Inbox, Link},
    },
    sync::{Mutex, lock},
    types::{Index, NodeId},
};

/// The common prefix of the URL paths for transferring a snapshot as table files.
const PATH: &str = "/kontiki/snapshot/";

/// The maximum size in bytes of a request or response body in a transfer of table files.
const BODY_BYTES_MAX: usize = 8 << 20;

/// A function that verifies received table files: the directory must hold a readable database that has applied the
/// given log entry. The error describes what is wrong.
type Check<D> = fn(&D, &Path, LogId) -> Result<(), String>;

/// A member's state for sending and receiving snapshots as RocksDB table files.
pub(crate) struct TableFiles<D: Disk> {
    /// The directory of this member's backend.
    home: PathBuf,
    check: Check<D>,
    receiver: Mutex<receive::Receiver<D>>,
    requests: Arc<Semaphore>,
    /// The peers that rejected the last snapshot sent as table files. Their next snapshot is sent as backend rows.
    refusing_peers: Mutex<BTreeSet<NodeId>>,
    /// The number of batches of Raft messages that this member has sent, as an input to the load estimate.
    batches: AtomicU64,
    /// The sum of `batches` and the applied index when the load was last measured, about a second ago.
    progress: AtomicU64,
    /// An estimate of how busy clients keep this member: the number of entries applied plus message batches sent in the
    /// last second. Snapshot transfers pause more as it rises.
    load: AtomicU64,
}

impl<D: Disk> TableFiles<D> {
    pub fn record_batch(&self) {
        self.batches.fetch_add(1, Relaxed);
    }
}

#[doc(hidden)]
impl<E: Environment> Transport<E> {
    /// Enables sending and receiving snapshots as the table files of the backend in the directory `home`. `link`
    /// creates a hard link, and `check` verifies a received directory.
    pub fn use_table_files(&self, home: PathBuf, link: Link<E::Disk>, check: Check<E::Disk>) {
        let files = TableFiles {
            receiver: Mutex::new(receive::Receiver::new(
                Inbox::new(self.env.disk(), link, &home),
                self.env.now(),
            )),
            home,
            check,
            requests: Arc::new(Semaphore::new(SNAPSHOT_RECEIVES_MAX)),
            refusing_peers: Mutex::default(),
            batches: AtomicU64::new(0),
            progress: AtomicU64::new(0),
            load: AtomicU64::new(0),
        };
        self.table_files.get_or_init(|| Arc::new(files));
    }

    /// Returns the format in which to prepare the next snapshot for `peer`. It falls back from table files to backend
    /// rows if this member has none, or if the peer rejected the last ones.
    pub fn snapshot_form(&self, peer: NodeId) -> SnapshotForm {
        let form = self.capabilities(peer).snapshots;
        if form != SnapshotForm::TableFiles {
            return form;
        }
        let Some(files) = self.table_files.get() else { return SnapshotForm::Rows };
        if lock(&files.refusing_peers).contains(&peer) {
            SnapshotForm::Rows
        } else {
            SnapshotForm::TableFiles
        }
    }

    /// Updates the load estimate that paces snapshot transfers, given this member's `applied` index, and removes the
    /// files of an abandoned incoming transfer. Call it once a second, on a thread that may block.
    pub fn tend_transfers(&self, applied: Index) {
        let Some(files) = self.table_files.get() else { return };
        let progress = files.batches.load(Relaxed).wrapping_add(applied.0);
        let previous_progress = files.progress.swap(progress, Relaxed);
        files.load.store(progress.wrapping_sub(previous_progress), Relaxed);

        if let Ok(mut receiver) = files.receiver.try_lock()
            && receiver.expire(self.env.now())
        {
            receiver.fail(&self.env, "the sender has gone silent");
        }
    }

    /// Sends the snapshot of `message` as table files, and returns the outcome. Returns `None` if no table files were
    /// prepared for it, so that the caller must send it as a single file.
    pub(super) async fn send_table_files(&self, message: &Message) -> Option<io::Result<()>> {
        let files = self.table_files.get()?;
        let Body::Snapshot(snapshot) = &message.body else { return None };
        let disk = self.env.disk();
        let dir = snapshot_dir::outgoing(&files.home, message.to, snapshot.meta.last.index);
        let find_dir = async move { if disk.exists(&dir)? { Ok(Some(dir)) } else { Ok(None) } };
        if let Ok(Some(dir)) = self.run_blocking(find_dir).await {
            return Some(send::send(self, files, message, dir).await);
        }
        // This snapshot is a single file, so the next one for this peer may try table files again.
        lock(&files.refusing_peers).remove(&message.to);
        None
    }

    /// Reads a request or response body of at most `BODY_BYTES_MAX` bytes, and returns it as a list of buffers.
    async fn read_parts(&self, mut body: transport::Body) -> Result<Vec<Bytes>, String> {
        // Small parts are joined, so that a body of many takes no more memory than one of few.
        const SMALL: usize = 16 << 10;
        let mut parts = Vec::new();
        let mut small = BytesMut::new();
        let mut length = 0;
        while let Some(part) = self.next_chunk(&mut body).await? {
            length += part.len();
            if length > BODY_BYTES_MAX {
                return Err(format!("the body exceeds the limit of {BODY_BYTES_MAX} bytes"));
            }
            if part.len() < SMALL {
                small.extend_from_slice(&part);
            } else {
                parts.extend([small.split().freeze(), part]);
            }
        }
        parts.push(small.freeze());
        parts.retain(|part| !part.is_empty());
        Ok(parts)
    }
}
