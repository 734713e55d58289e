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
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

pub(crate) use receive::receive;
pub(crate) use send::send;
use tokio::sync::Semaphore;

use crate::{
    raft::{Body, LogId, Message},
    server::{metrics::Metrics, transport::SNAPSHOT_RECEIVES_MAX},
    storage::snapshot_dir,
    sync::{Mutex, lock},
    types::{Index, Instant, NodeId},
};

/// How the paths of these requests begin.
const PATH: &str = "/kontiki/snapshot/";

/// The largest body of a request or a response.
const BODY_BYTES_MAX: usize = 8 << 20;

/// Checks that a directory holds a database that has applied an entry. The error says what is wrong.
pub(crate) type Check = fn(&Path, LogId) -> Result<(), String>;

/// What a member keeps for these transfers.
pub(crate) struct TableFiles {
    metrics: Arc<Metrics>,
    /// The backend's directory.
    home: PathBuf,
    check: Check,
    receiver: Mutex<receive::Receiver>,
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

impl TableFiles {
    /// For the backend in `home`.
    pub fn new(home: PathBuf, check: Check, metrics: Arc<Metrics>, now: Instant) -> Self {
        Self {
            metrics,
            receiver: Mutex::new(receive::Receiver::new(&home, now)),
            home,
            check,
            requests: Arc::new(Semaphore::new(SNAPSHOT_RECEIVES_MAX)),
            refusing: Mutex::default(),
            batches: AtomicU64::new(0),
            progress: AtomicU64::new(0),
            load: AtomicU64::new(0),
        }
    }

    pub fn note_batch(&self) {
        self.batches.fetch_add(1, Relaxed);
    }

    pub fn is_refused_by(&self, peer: NodeId) -> bool {
        lock(&self.refusing).contains(&peer)
    }

    /// The next snapshot for this peer may be files again.
    pub fn forget_refusal(&self, peer: NodeId) {
        lock(&self.refusing).remove(&peer);
    }

    /// The directory with the body of a snapshot message. None if the body is a file.
    pub async fn body_of(&self, message: &Message) -> Option<PathBuf> {
        let Body::Snapshot(snapshot) = &message.body else { return None };
        let dir = snapshot_dir::outgoing(&self.home, message.to, snapshot.meta.last.index);
        tokio::fs::try_exists(&dir).await.ok()?.then_some(dir)
    }

    /// Measures the load, and removes the files of a transfer that nobody has resumed. Call it once a second, on a thread
    /// that may block.
    pub fn tend(&self, applied: Index, now: Instant) {
        let progress = self.batches.load(Relaxed).wrapping_add(applied.0);
        self.load.store(progress.wrapping_sub(self.progress.swap(progress, Relaxed)), Relaxed);
        if let Ok(mut receiver) = self.receiver.try_lock() {
            receiver.expire(&self.metrics, now);
        }
    }
}
