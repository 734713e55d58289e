//! What production and the simulator do differently: time, randomness, links to peers, files and tables, in one trait.
//!
//! Production uses tokio, real files, RocksDB, and HTTP between peers. The simulator uses madsim's tasks and time, a
//! simulated disk and backend, and encoded messages over a simulated network. All other code is the same.
//!
//! A default method keeps a runtime that was written for an earlier release compiling, and does without the feature. The
//! runtimes in this repository implement each one that is not deprecated; `tests/tidy` checks that.

use std::{
    collections::BTreeMap,
    future::Future,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::{
    archive::Archive,
    error::{Fault, Refusal},
    membership::Member,
    node::NodeOptions,
    raft::{Message, Snapshot},
    storage::{Backend, Disk},
    types::{ClusterId, Instant, LeaseId, NodeId, Revision},
};

mod capabilities;
mod integrity;
mod memory;
pub(crate) mod task;

pub use capabilities::{PeerCapabilities, SnapshotForm};
pub use integrity::IntegrityOptions;
pub use memory::MemoryBudget;
pub(crate) use memory::Part;
pub use task::Task;

pub use crate::deprecated::runtime::*;

/// What the links to peers need to know of this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Local {
    /// Its id.
    pub id: NodeId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The URLs at which its peers reach it.
    pub peer_urls: Vec<String>,
    /// The directory for the bodies of received snapshots.
    pub snap_dir: PathBuf,
}

/// Why a peer does not count an id among its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Absence {
    /// It has neither added nor removed it.
    Unknown,
    /// It has removed it.
    Removed,
}

/// What production and the simulator do differently.
pub trait Runtime: Clone + Send + Sync + 'static {
    /// The source of time and timers.
    type Clock: Clock;
    /// The source of random numbers.
    type Entropy: Entropy;
    /// Links to the other members.
    type PeerNet: PeerNet;
    /// The file system, for the WAL and snapshots.
    type Disk: Disk;
    /// The key-value store that holds the applied state.
    type Backend: Backend;

    /// The clock.
    fn clock(&self) -> Self::Clock;

    /// The source of randomness.
    fn entropy(&self) -> Self::Entropy;

    /// The disk.
    fn disk(&self) -> Self::Disk;

    /// How much memory the member may use.
    #[deprecated = "only `server::start` reads this"]
    fn memory(&self) -> MemoryBudget {
        MemoryBudget::default()
    }

    /// Where the member keeps its continuous backup; None if it has none. A start asks once.
    #[deprecated = "only `server::start` reads this"]
    fn archive(&self) -> Option<Archive> {
        None
    }

    /// How the member checks its data. By default it does not repair itself: that needs [`Runtime::call_member`].
    #[deprecated = "only `server::start` reads this"]
    fn integrity(&self) -> IntegrityOptions {
        IntegrityOptions { repair: false, ..IntegrityOptions::default() }
    }

    /// Lowers limits of the node that no setting reaches. For the simulator.
    #[doc(hidden)]
    #[deprecated = "only `server::start` reads this"]
    fn lower_limits(&self, node: NodeOptions) -> NodeOptions {
        node
    }

    /// Opens the tables in a directory, and makes them if they do not exist.
    fn open_backend(&self, dir: &Path) -> Result<Self::Backend, Fault>;

    /// Opens the tables in a directory for reading, and changes nothing there. None if it has none. A start reads through
    /// these until it is sure to go on.
    fn read_backend(&self, dir: &Path) -> Result<Option<Self::Backend>, Fault> {
        self.open_backend(dir).map(Some)
    }

    /// Opens the links of the member `local`. What arrives over them goes to `inbox`.
    fn open_peers(&self, local: &Local, inbox: mpsc::Sender<PeerEvent>) -> Result<Self::PeerNet, Fault>;

    /// Asks the members at some peer URLs for their cluster and its members. None if none of them answers.
    fn fetch_cluster(
        &self,
        urls: Vec<String>,
    ) -> impl Future<Output = Option<(ClusterId, Vec<Member>)>> + Send;

    /// Asks the member at some peer URLs why its cluster lacks a member. None if it has it, or does not answer.
    fn fetch_absence(
        &self,
        _urls: Vec<String>,
        _cluster: ClusterId,
        _member: NodeId,
    ) -> impl Future<Output = Option<Absence>> + Send {
        std::future::ready(None)
    }

    /// Passes a request about checks or repairs to `Handle::answer_member` of the member at some peer URLs, and returns
    /// the response or why there is none. `timeout` applies to each URL.
    fn call_member(
        &self,
        _urls: Vec<String>,
        _request: Bytes,
        _timeout: Duration,
    ) -> impl Future<Output = Result<Bytes, String>> + Send {
        std::future::ready(Err("this runtime can't call other members".into()))
    }

    /// Looks up host names: the IP addresses of each, or why it has none. By default names are not looked up, and so
    /// URLs are equal only if their names are.
    fn resolve_hosts(
        &self,
        _hosts: Vec<String>,
    ) -> impl Future<Output = BTreeMap<String, Result<Vec<String>, String>>> + Send {
        std::future::ready(BTreeMap::new())
    }

    /// Starts a task. It runs until it is done, or until the member's process ends.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static);

    /// Starts a worker that may block: a thread in production, a task in the simulator. `work` gets what has arrived
    /// since its last call, in order, at most `batch_max` at a time. The worker ends when all senders are dropped.
    fn spawn_worker<T: Send + 'static>(
        &self,
        name: &str,
        inbox: mpsc::UnboundedReceiver<T>,
        batch_max: usize,
        work: impl FnMut(Vec<T>) + Send + 'static,
    );
}

/// A source of time and timers.
pub trait Clock: Clone + Send + Sync + 'static {
    /// Monotonic time since some start.
    fn now(&self) -> Instant;

    /// The same in microseconds, to measure how long things take. No decision depends on it.
    fn micros(&self) -> u64 {
        self.now().0 * 1000
    }

    /// Wall-clock milliseconds since 1970, for ids, texts and the TTLs of the v2 API. No other decision depends on it.
    fn unix_millis(&self) -> u64;

    /// Waits for `duration`.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send;
}

/// A source of random numbers.
pub trait Entropy: Clone + Send + Sync + 'static {
    /// 64 random bits.
    fn next_u64(&self) -> u64;
}

/// Links to the other members. Sending never blocks: each peer's queue is bounded, and a full queue drops messages.
pub trait PeerNet: Clone + Send + Sync + 'static {
    /// Queues messages. They are lost if the link is down or its queue is full.
    fn send(&self, messages: Vec<Message>);

    /// Starts links to a member. If there are links already, they go to its new URLs.
    fn add_peer(&self, id: NodeId, urls: Vec<String>);

    /// Ends the links to a member.
    fn remove_peer(&self, id: NodeId);

    /// What a peer can do. The default asks the deprecated methods below.
    #[allow(deprecated)]
    fn capabilities(&self, id: NodeId) -> PeerCapabilities {
        let runs_kontiki = self.takes_kontiki_snapshots(id);
        PeerCapabilities {
            runs_kontiki,
            etcd_version: self.etcd_version(id),
            snapshots: match (self.takes_table_files(id), runs_kontiki) {
                (true, _) => SnapshotForm::TableFiles,
                (false, true) => SnapshotForm::Rows,
                (false, false) => SnapshotForm::EtcdDatabase,
            },
            answers_calls: self.answers_calls(id),
            lacks_v2_store: self.lacks_v2_store(id),
            ..PeerCapabilities::default()
        }
    }

    /// Sends a snapshot and its body, which is a file that the node wrote. The result comes back as
    /// [`PeerEvent::SnapshotSent`].
    fn send_snapshot(&self, to: NodeId, message: Message, body: PathBuf);

    /// Since when a peer is connected; None if it is not.
    fn active_since(&self, id: NodeId) -> Option<Instant>;

    /// Whether a peer's process has ended: its streams have closed, and its port refuses. A [`PeerEvent::Unreachable`] comes when
    /// this becomes true.
    fn is_gone(&self, _id: NodeId) -> bool {
        false
    }

    /// Sets the leader priority that the peers are sent. Called before any is added.
    fn set_leader_priority(&self, _priority: i64) {}

    /// Asks a peer for something that only a leader can do. None if no answer came.
    fn ask(
        &self,
        id: NodeId,
        question: Question,
    ) -> impl Future<Output = Option<Result<PeerAnswer, Refusal>>> + Send;

    /// [`PeerNet::ask`] with the token of the client that the request comes from. Only a promotion carries it, as in
    /// etcd: permissions for leases are checked by the member that the client talks to.
    fn ask_with_token(
        &self,
        id: NodeId,
        question: Question,
        _token: Option<&str>,
    ) -> impl Future<Output = Option<Result<PeerAnswer, Refusal>>> + Send {
        self.ask(id, question)
    }

    /// Asks a leader that runs Kontiki whether a learner is ready to be promoted. None if no answer came.
    fn check_promotion(
        &self,
        _leader: NodeId,
        _learner: NodeId,
    ) -> impl Future<Output = Option<Result<(), Refusal>>> + Send {
        std::future::ready(None)
    }

    /// Asks a peer which version of etcd it reports, such as `3.7.4`. None if no answer came.
    fn server_version(&self, _id: NodeId) -> impl Future<Output = Option<String>> + Send {
        std::future::ready(None)
    }

    /// Asks a peer, which may run etcd, for its `HashKV` at a revision: the hash, and the revision that it has compacted to.
    /// None if it did not give one.
    fn hash_kv(&self, _id: NodeId, _at: Revision) -> impl Future<Output = Option<(u32, Revision)>> + Send {
        std::future::ready(None)
    }

    /// Sets what is known of the origin of this member's history. From now on the links refuse the peers that contradict it.
    fn set_origin(&self, _origin: u64) {}

    /// The peers that were just refused for that, listed as members or not.
    fn foreign_peers(&self) -> Vec<NodeId> {
        Vec::new()
    }

    /// The peers of other histories that have refused this member as removed. They cause no [`PeerEvent::TurnedAwayBy`].
    fn foreign_removers(&self) -> Vec<NodeId> {
        Vec::new()
    }

    /// Whether a peer takes the bodies of snapshots that Kontiki's members send each other. Every peer takes a database
    /// of etcd.
    #[deprecated = "use `capabilities`"]
    fn takes_kontiki_snapshots(&self, id: NodeId) -> bool;

    /// Whether a snapshot for a peer may be the files of [`Backend::link_files`]. The links then find that directory
    /// themselves.
    #[deprecated = "use `capabilities`"]
    fn takes_table_files(&self, _id: NodeId) -> bool {
        false
    }

    /// The version of etcd (major, minor, patch) that a peer ran when it last connected. None if it ran Kontiki, or has not
    /// connected yet.
    #[deprecated = "use `capabilities`"]
    fn etcd_version(&self, _id: NodeId) -> Option<[u32; 3]> {
        None
    }

    /// Whether a peer ran a release that answers [`Runtime::call_member`] when it last connected.
    #[deprecated = "use `capabilities`"]
    fn answers_calls(&self, _id: NodeId) -> bool {
        false
    }

    /// Whether a peer ran a release of Kontiki without the v2 store when it last connected.
    #[deprecated = "use `capabilities`"]
    fn lacks_v2_store(&self, _id: NodeId) -> bool {
        false
    }
}

/// What a member asks the leader to do for its clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Renew a lease.
    RenewLease(LeaseId),
    /// Tell a lease's remaining time, and its keys if the flag is true.
    LeaseInfo(LeaseId, bool),
    /// Make a learner a voter.
    Promote(NodeId),
}

/// What a leader answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerAnswer {
    /// The seconds that the renewed lease has left; None if it does not exist, 0 if it is over and not revoked yet.
    Renewed(Option<i64>),
    /// The lease; None if it does not exist.
    Lease(Option<LeaseInfo>),
    /// All members after the promotion.
    Members(Vec<Member>),
}

/// A lease's time to live, and its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseInfo {
    /// Seconds left.
    pub ttl: i64,
    /// Seconds granted.
    pub granted: i64,
    /// The keys attached, sorted, if asked for.
    pub keys: Vec<Bytes>,
}

/// What arrives over the links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerEvent {
    /// A message.
    Message(Message),
    /// A message could not be sent, because the link is down.
    Unreachable(NodeId),
    /// A snapshot was sent, or could not be sent completely.
    SnapshotSent {
        /// The member that it was sent to.
        to: NodeId,
        /// Whether the other member took it.
        ok: bool,
    },
    /// A snapshot arrived. Its body is on the disk, durably.
    SnapshotReceived {
        /// The member that sent it.
        from: NodeId,
        /// Its term.
        term: crate::types::Term,
        /// The part of the snapshot that raft needs.
        snapshot: Snapshot,
        /// The file with the body, or the directory with its table files.
        body: PathBuf,
    },
    /// This peer says that this member was removed from the cluster.
    TurnedAwayBy(NodeId),
}
