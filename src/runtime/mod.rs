//! The [`Runtime`] trait, through which a member reaches time, randomness, its peers, files and its backend.
//!
//! Production uses tokio, real files, RocksDB, and HTTP between peers. The simulator uses madsim's tasks and time, a
//! simulated disk and backend, and encoded messages over a simulated network. All other code is the same in both.
//!
//! Default methods exist so that a runtime written for an earlier release still compiles; that runtime then lacks the
//! feature. The runtimes in this repository implement every method that is not deprecated, and `tests/tidy` checks
//! that.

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

mod allocator;
mod capabilities;
mod integrity;
mod memory;
pub(crate) mod task;

pub(crate) use allocator::purge_allocator;
#[doc(hidden)]
pub use allocator::set_allocator_purge;
pub use capabilities::{Headroom, PeerCapabilities, SnapshotForm};
pub use integrity::IntegrityOptions;
pub use memory::MemoryBudget;
pub(crate) use memory::Part;
pub use task::Task;

pub use crate::deprecated::runtime::*;

/// The local member's identity and paths, which [`Runtime::open_peers`] needs to set up the peer links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Local {
    /// The id of the local member.
    pub id: NodeId,
    /// The id of the local member's cluster.
    pub cluster: ClusterId,
    /// The URLs at which peers reach the local member.
    pub peer_urls: Vec<String>,
    /// The directory in which the bodies of snapshots received from peers are stored.
    pub snap_dir: PathBuf,
}

/// Why a member id is missing from a peer's member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Absence {
    /// The peer has no record of the id being added or removed.
    Unknown,
    /// The peer has recorded the id as removed from the cluster.
    Removed,
}

/// A member's access to the outside world: clock, randomness, peer network, disk, backend and tasks. Production and the
/// simulator each implement it.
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

    /// Returns a handle to the runtime's clock.
    fn clock(&self) -> Self::Clock;

    /// Returns a handle to the runtime's source of random numbers.
    fn entropy(&self) -> Self::Entropy;

    /// Returns a handle to the runtime's file system.
    fn disk(&self) -> Self::Disk;

    /// How much memory the member may use.
    #[deprecated = "only `server::start` reads this"]
    fn memory(&self) -> MemoryBudget {
        MemoryBudget::default()
    }

    /// Returns the archive that stores the member's continuous backup, or `None` if there is none. Called once at
    /// startup.
    #[deprecated = "only `server::start` reads this"]
    fn archive(&self) -> Option<Archive> {
        None
    }

    /// Returns the options for consistency checks and self-repair. The default disables self-repair, because that needs
    /// an implementation of [`Runtime::call_member`].
    #[deprecated = "only `server::start` reads this"]
    fn integrity(&self) -> IntegrityOptions {
        IntegrityOptions { repair: false, ..IntegrityOptions::default() }
    }

    /// Lets the simulator lower those limits in `NodeOptions` that no flag controls. The default changes nothing.
    #[doc(hidden)]
    #[deprecated = "only `server::start` reads this"]
    fn lower_limits(&self, node: NodeOptions) -> NodeOptions {
        node
    }

    /// Opens the backend database in `dir`, and creates it if it does not exist.
    fn open_backend(&self, dir: &Path) -> Result<Self::Backend, Fault>;

    /// Opens the backend database in `dir` without modifying any file. Returns `None` if `dir` has no database. Startup
    /// reads through this backend until its checks have passed.
    fn read_backend(&self, dir: &Path) -> Result<Option<Self::Backend>, Fault> {
        self.open_backend(dir).map(Some)
    }

    /// Opens the peer links of the member `local`. Incoming messages and link events are sent to `inbox`.
    fn open_peers(&self, local: &Local, inbox: mpsc::Sender<PeerEvent>) -> Result<Self::PeerNet, Fault>;

    /// Requests the cluster id and the member list from the peer URLs `urls`. Returns `None` if none of the URLs
    /// responds.
    fn fetch_cluster(
        &self,
        urls: Vec<String>,
    ) -> impl Future<Output = Option<(ClusterId, Vec<Member>)>> + Send;

    /// Asks the peer at the given URLs why a member id is missing from its member list. Returns `None` if the peer does
    /// list the id, or does not respond.
    fn fetch_absence(
        &self,
        _urls: Vec<String>,
        _cluster: ClusterId,
        _member: NodeId,
    ) -> impl Future<Output = Option<Absence>> + Send {
        std::future::ready(None)
    }

    /// Returns whether the member at the given peer URLs, which may run etcd, serves a linearizable read. That proves
    /// that it has a leader with a quorum.
    fn has_leader(&self, _urls: Vec<String>) -> impl Future<Output = bool> + Send {
        std::future::ready(false)
    }

    /// Sends an encoded consistency-check or repair request to the member at the given peer URLs, where
    /// `Handle::respond_to_member` handles it. Returns the response, or an error message. `timeout` applies to each URL
    /// separately.
    fn call_member(
        &self,
        _urls: Vec<String>,
        _request: Bytes,
        _timeout: Duration,
    ) -> impl Future<Output = Result<Bytes, String>> + Send {
        std::future::ready(Err("this runtime can't call other members".into()))
    }

    /// Resolves host names, and returns the IP addresses or an error message for each. The default resolves nothing, so
    /// URLs then compare equal only if their host names are equal.
    fn resolve_hosts(
        &self,
        _hosts: Vec<String>,
    ) -> impl Future<Output = BTreeMap<String, Result<Vec<String>, String>>> + Send {
        std::future::ready(BTreeMap::new())
    }

    /// Looks up the hosts of the given peer URLs once, so that the timeouts of later requests to those URLs don't have
    /// to cover a slow first lookup.
    #[doc(hidden)]
    fn look_up_ahead(&self, _urls: Vec<String>) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Spawns a task, which runs until it completes or the member's process exits.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static);

    /// Spawns a worker that may block: a thread in production, a task in the simulator. `work` is called with the items
    /// that have arrived in `inbox` since its last call, in order, at most `batch_max` at a time. The worker exits when
    /// all senders are dropped.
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
    /// Returns the monotonic time, measured from an arbitrary starting point.
    fn now(&self) -> Instant;

    /// Returns the monotonic time in microseconds, for measuring durations. No decision depends on it.
    fn micros(&self) -> u64 {
        self.now().0 * 1000
    }

    /// Returns the wall-clock time in milliseconds since the Unix epoch. It serves for ids, timestamps, the TTLs of the
    /// v2 API and the rate limit of repairs. Raft and leases use [`Clock::now`] instead.
    fn unix_millis(&self) -> u64;

    /// Waits for `duration`.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send;
}

/// A source of random numbers.
pub trait Entropy: Clone + Send + Sync + 'static {
    /// Returns 64 random bits.
    fn next_u64(&self) -> u64;

    /// Returns a secret key that never leaves the process, and whose value has no effect on what the member does.
    fn secret_key(&self) -> [u8; 32] {
        let mut key = [0; 32];
        for part in key.chunks_mut(8) {
            part.copy_from_slice(&self.next_u64().to_le_bytes());
        }
        key
    }
}

/// Links to the other members. Sending never blocks: each peer's queue is bounded, and a full queue drops messages.
pub trait PeerNet: Clone + Send + Sync + 'static {
    /// Queues Raft messages for their recipients. A message is dropped if its link is down or its queue is full.
    fn send(&self, messages: Vec<Message>);

    /// Connects to the member `id` at `urls`. If the peer was already added, this updates its URLs.
    fn add_peer(&self, id: NodeId, urls: Vec<String>);

    /// Closes the links to the member `id`.
    fn remove_peer(&self, id: NodeId);

    /// Returns the features that the peer `id` supports. The default builds the result from this trait's deprecated
    /// methods.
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

    /// Sends a Raft snapshot message to a peer, together with the snapshot data in the local file `body`. The result is
    /// reported as [`PeerEvent::SnapshotSent`].
    fn send_snapshot(&self, to: NodeId, message: Message, body: PathBuf);

    /// Returns the time since which the peer `id` has been connected, or `None` if it is not connected.
    fn active_since(&self, id: NodeId) -> Option<Instant>;

    /// Returns whether the peer's process has exited: its streams have closed, and its port refuses connections. A
    /// [`PeerEvent::Unreachable`] is emitted when this becomes true.
    fn is_gone(&self, _id: NodeId) -> bool {
        false
    }

    /// Sets the `--leader-priority` that this member advertises to its peers. Called before any peer is added.
    fn set_leader_priority(&self, _priority: i64) {}

    /// Sets the headroom on its disks that this member reports to its peers.
    #[doc(hidden)]
    fn set_headroom(&self, _headroom: Headroom) {}

    /// Returns the free space in bytes that a snapshot needs which this member has refused, and still waits for.
    #[doc(hidden)]
    fn refused_snapshot_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns the peers that have last reported less than ample headroom on their disks.
    #[doc(hidden)]
    fn short_of_space(&self) -> BTreeMap<NodeId, Headroom> {
        BTreeMap::new()
    }

    /// Forwards a request that only the leader can serve (a lease renewal, a lease lookup or a promotion) to the peer
    /// `id`. Returns `None` if no response arrived.
    fn ask(
        &self,
        id: NodeId,
        request: LeaderRequest,
    ) -> impl Future<Output = Option<Result<LeaderResponse, Refusal>>> + Send;

    /// Like [`PeerNet::ask`], but with the auth token of the client that made the request. As in etcd, only a promotion
    /// carries the token: lease permissions are checked by the member that the client is connected to.
    fn ask_with_token(
        &self,
        id: NodeId,
        request: LeaderRequest,
        _token: Option<&str>,
    ) -> impl Future<Output = Option<Result<LeaderResponse, Refusal>>> + Send {
        self.ask(id, request)
    }

    /// Asks a leader that runs Kontiki whether a learner is ready to be promoted. Returns `None` if no response
    /// arrived.
    fn check_promotion(
        &self,
        _leader: NodeId,
        _learner: NodeId,
    ) -> impl Future<Output = Option<Result<(), Refusal>>> + Send {
        std::future::ready(None)
    }

    /// Fetches the etcd version that a peer reports, such as `3.7.4`. Returns `None` if no response arrived.
    fn server_version(&self, _id: NodeId) -> impl Future<Output = Option<String>> + Send {
        std::future::ready(None)
    }

    /// Requests `HashKV` at a revision from a peer, which may run etcd. Returns the hash and the peer's compaction
    /// revision, or `None` if the peer returned no hash.
    fn hash_kv(&self, _id: NodeId, _at: Revision) -> impl Future<Output = Option<(u32, Revision)>> + Send {
        std::future::ready(None)
    }

    /// Sets the origin of this member's history: an id that changes with each bootstrap or restore of the cluster. From
    /// then on the links reject peers that present a conflicting origin.
    fn set_origin(&self, _origin: u64) {}

    /// Returns the peers that were recently rejected because they come from a different bootstrap or restore of the
    /// cluster (see [`PeerNet::set_origin`]). They need not be in the member list.
    fn foreign_peers(&self) -> Vec<NodeId> {
        Vec::new()
    }

    /// Returns the peers from a different bootstrap or restore of the cluster that have rejected this member as
    /// removed. Their rejections cause no [`PeerEvent::TurnedAwayBy`].
    fn foreign_removers(&self) -> Vec<NodeId> {
        Vec::new()
    }

    /// Returns whether the peer accepts snapshots in Kontiki's own format. Every peer accepts a snapshot as an etcd
    /// database file.
    #[deprecated = "use `capabilities`"]
    fn takes_kontiki_snapshots(&self, id: NodeId) -> bool;

    /// Returns whether the peer accepts a snapshot as the table files that [`Backend::link_files`] produces. The peer
    /// transport then locates the directory of those files by itself.
    #[deprecated = "use `capabilities`"]
    fn takes_table_files(&self, _id: NodeId) -> bool {
        false
    }

    /// Returns the etcd version (major, minor, patch) that the peer ran when it last connected, or `None` if it ran
    /// Kontiki or has not connected yet.
    #[deprecated = "use `capabilities`"]
    fn etcd_version(&self, _id: NodeId) -> Option<[u32; 3]> {
        None
    }

    /// Returns whether the peer, when it last connected, ran a release that responds to [`Runtime::call_member`].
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

/// A client request that a member forwards to the leader, because only the leader can serve it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderRequest {
    /// Renew a lease.
    RenewLease(LeaseId),
    /// Look up a lease's remaining TTL, and also its attached keys if the flag is true.
    LeaseInfo(LeaseId, bool),
    /// Promote a learner to a voter.
    Promote(NodeId),
}

/// The leader's response to a forwarded lease or promotion request (a [`LeaderRequest`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderResponse {
    /// The TTL of the renewed lease, in seconds. It is `None` if the lease does not exist, and 0 if the lease has
    /// expired but is not revoked yet.
    Renewed(Option<i64>),
    /// The result of a lease lookup, or `None` if the lease does not exist.
    Lease(Option<LeaseInfo>),
    /// The cluster's member list after a learner's promotion.
    Members(Vec<Member>),
}

/// A lease's time to live, and its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseInfo {
    /// The lease's remaining TTL, in seconds.
    pub ttl: i64,
    /// The TTL that the lease was granted with, in seconds.
    pub granted: i64,
    /// The keys attached to the lease, sorted. Empty unless they were requested.
    pub keys: Vec<Bytes>,
}

/// A message or a notification that the peer transport delivers to the member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerEvent {
    /// A Raft message from a peer.
    Message(Message),
    /// A message could not be sent to this peer, because the link is down.
    Unreachable(NodeId),
    /// An outgoing snapshot transfer has finished, successfully or not.
    SnapshotSent {
        /// The member that the snapshot was sent to.
        to: NodeId,
        /// Whether the recipient accepted the snapshot.
        ok: bool,
    },
    /// A snapshot has arrived from a peer, and its data is durable on disk.
    SnapshotReceived {
        /// The member that sent the snapshot.
        from: NodeId,
        /// The sender's Raft term.
        term: crate::types::Term,
        /// The part of the snapshot that Raft needs, without the backend data.
        snapshot: Snapshot,
        /// The path of the snapshot's backend data: a file, or a directory of table files.
        body: PathBuf,
    },
    /// The given peer has rejected this member as removed from the cluster.
    TurnedAwayBy(NodeId),
}
