//! Sends and receives a snapshot as the backend's own files, between members whose header says that they can.
//!
//! ```text
//!   POST /kontiki/snapshot/offer               names and sizes, as JSON  ──►  checksums of the files that it has
//!   POST /kontiki/snapshot/piece/NAME/OFFSET   bytes of a file           ──►  204 when they are written
//!   POST /kontiki/snapshot/finish              the message, all checksums ─►  204 when the body is durable
//! ```
//!
//! One piece is under way at a time. So little queues up on a slow link, and the sender learns how long the link and
//! both disks take (`pace`). `storage::snapshot_inbox` stores the files. If the receiver answers 404 or 422, it can't use
//! them, and the next snapshot goes to it as rows.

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

/// How the paths of these requests begin.
const PATH: &str = "/kontiki/snapshot/";

/// The largest body of a request or a response.
const BODY_BYTES_MAX: usize = 8 << 20;

/// Checks that a directory holds a database that has applied an entry. The error says what is wrong.
type Check<D> = fn(&D, &Path, LogId) -> Result<(), String>;

/// What a member keeps for these transfers.
pub(crate) struct TableFiles<D: Disk> {
    /// The backend's directory.
    home: PathBuf,
    check: Check<D>,
    receiver: Mutex<receive::Receiver<D>>,
    requests: Arc<Semaphore>,
    /// The peers that could not use the last files.
    refusing: Mutex<BTreeSet<NodeId>>,
    /// How many batches of messages were sent.
    batches: AtomicU64,
    /// That and the applied index, as a sum, a second ago.
    progress: AtomicU64,
    /// By how much the sum grew in the last second: a measure of how busy clients keep this member.
    load: AtomicU64,
}

impl<D: Disk> TableFiles<D> {
    pub fn note_batch(&self) {
        self.batches.fetch_add(1, Relaxed);
    }
}

#[doc(hidden)]
impl<E: Environment> Transport<E> {
    /// Sends and accepts snapshots as the files of the backend in `home`.
    pub fn use_table_files(&self, home: PathBuf, link: Link<E::Disk>, check: Check<E::Disk>) {
        let files = TableFiles {
            receiver: Mutex::new(receive::Receiver::new(
                Inbox::new(self.env.disk(), link, &home),
                self.env.now(),
            )),
            home,
            check,
            requests: Arc::new(Semaphore::new(SNAPSHOT_RECEIVES_MAX)),
            refusing: Mutex::default(),
            batches: AtomicU64::new(0),
            progress: AtomicU64::new(0),
            load: AtomicU64::new(0),
        };
        self.table_files.get_or_init(|| Arc::new(files));
    }

    /// The form of the next snapshot for a peer.
    pub fn snapshot_form(&self, peer: NodeId) -> SnapshotForm {
        let takes_files =
            || self.table_files.get().is_some_and(|files| !lock(&files.refusing).contains(&peer));
        let form = self.capabilities(peer).snapshots;
        if form == SnapshotForm::TableFiles && !takes_files() { SnapshotForm::Rows } else { form }
    }

    /// Measures the load, and removes the files of a transfer that nobody has resumed. Call it once a second, on a thread
    /// that may block.
    pub fn tend_transfers(&self, applied: Index) {
        let Some(files) = self.table_files.get() else { return };
        let progress = files.batches.load(Relaxed).wrapping_add(applied.0);
        files.load.store(progress.wrapping_sub(files.progress.swap(progress, Relaxed)), Relaxed);
        if let Ok(mut receiver) = files.receiver.try_lock()
            && receiver.expire(self.env.now())
        {
            receiver.fail(&self.env, "the sender has gone silent");
        }
    }

    /// None if the body of this snapshot message is no directory of table files.
    pub(super) async fn send_table_files(&self, message: &Message) -> Option<io::Result<()>> {
        let (files, Body::Snapshot(snapshot)) = (self.table_files.get()?, &message.body) else { return None };
        let (disk, dir) =
            (self.env.disk(), snapshot_dir::outgoing(&files.home, message.to, snapshot.meta.last.index));
        if let Ok(Some(dir)) = self.blocking(async move { Ok(disk.exists(&dir)?.then_some(dir)) }).await {
            return Some(send::send(self, files, message, dir).await);
        }
        // The next snapshot for this peer may be files again.
        lock(&files.refusing).remove(&message.to);
        None
    }

    /// Reads the body of a request or a response, in parts.
    async fn read_parts(&self, mut body: transport::Body) -> Result<Vec<Bytes>, String> {
        // Small parts are joined, so that a body of many takes no more memory than one of few.
        const SMALL: usize = 16 << 10;
        let (mut parts, mut small, mut length) = (Vec::new(), BytesMut::new(), 0);
        while let Some(part) = self.next_piece(&mut body).await? {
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
