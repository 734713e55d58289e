//! Defines `LocalMember`, the interface between the gRPC handlers and a running member, and the types in its
//! signatures. The member's `Handle` implements it.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{future::BoxFuture, stream::BoxStream};
use tokio::sync::{mpsc, watch};

use super::{
    Connection, Header, LeaseInfo, RequestContext, Requester, Reservation, Status, WatchClient, WatchStream,
};
use crate::{
    auth::{AuthStore, Need, Who},
    error::Refusal,
    membership,
    mvcc::{self, RangeChunk, RangeRequest, RangeResponse, TxnRequest, TxnResponse},
    server::settings::{Limits, ReportedVersion},
    state::{Command, Reply},
    types::{LeaseId, NodeId, Revision},
};

/// A backup that is being streamed to a client, in the format of etcd's database file, without the trailing hash.
#[derive(Debug)]
pub struct SnapshotBody {
    /// The total size of the backup, in bytes.
    pub bytes: u64,
    /// The backup's contents, in chunks of any size. If the channel closes before [`SnapshotBody::bytes`] bytes have
    /// arrived, the member failed to read the rest.
    pub pieces: mpsc::Receiver<Bytes>,
}

/// An operation of the API whose duration is recorded in the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Serving a request. The fields are etcd's name for the request type, and whether the request succeeded.
    Request(&'static str, bool),
    /// Sending the response that confirms the creation of a watch.
    WatchCreated,
    /// Sending a watch response with this many events. A progress notification has zero.
    WatchEvents(usize),
}

/// The result of a membership change: the member that was added, if any, and all members, sorted by id.
pub type MembersReply = Result<(Option<membership::Member>, Vec<membership::Member>), Refusal>;

/// The error from a write. Depending on the cause, such as a timeout, the write may still have been applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// The write failed with one of etcd's standard errors.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The write would exceed the quota of a key prefix, or is a deletion that the disks have no space for. The
    /// string is the error message.
    #[error("{0}")]
    OverQuota(String),
}

impl WriteError {
    /// Returns the closest standard etcd error. An exceeded prefix quota becomes `NoSpace`.
    pub(crate) fn refusal(&self) -> Refusal {
        match self {
            Self::Refused(refusal) => *refusal,
            Self::OverQuota(_) => Refusal::NoSpace,
        }
    }
}

/// The stream of chunks of a streamed range, each with the memory reservation for its response message.
pub type ReservedChunks = BoxStream<'static, Result<(RangeChunk, Reservation), Refusal>>;

/// The interface through which the gRPC handlers use the running member. It is used as a trait object, so the handlers
/// are compiled only once.
///
/// Synchronous methods return the member's latest known state immediately. Async methods fail with etcd's timeout error
/// once the request timeout expires. Dropping one of their futures never undoes a proposal.
#[tonic::async_trait]
pub(crate) trait LocalMember: Send + Sync + 'static {
    /// Returns a response header with the cluster id, the member id, and the current revision and Raft term.
    fn header(&self) -> Header;

    /// Returns the configured limits on client requests.
    fn limits(&self) -> &Limits;

    /// Returns the etcd version that this member reports to clients.
    fn reported_version(&self) -> ReportedVersion;

    /// Returns the member's current status: leader, Raft indexes, database size and alarms.
    fn status(&self) -> Status;

    /// Returns the database size, in bytes, for the quota check. It is called before each write, so it must be fast.
    fn db_size(&self) -> u64;

    /// Returns whether this member is a Raft learner, which rejects most client calls.
    fn is_learner(&self) -> bool;

    /// Returns the approximate stored size of the current version of `key`, in bytes. Returns 0 if the key does not
    /// exist or its size is unknown.
    fn stored_bytes(&self, key: &[u8]) -> usize;

    /// Returns whether the gRPC health service should report this member as serving.
    fn is_serving(&self) -> bool;

    /// Returns a channel with the current leader's id, or `None` while this member knows no leader. The channel closes
    /// when the member stops.
    fn leader(&self) -> &watch::Receiver<Option<NodeId>>;

    /// Returns how long a write or a linearizable read may take before it fails with a timeout.
    fn request_timeout(&self) -> Duration;

    /// Returns a future that sleeps for `duration` on the member's clock, which is virtual in the simulator.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    /// Spawns a detached task on the member's runtime. The task keeps running if its caller is dropped.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Returns the member's monotonic clock in microseconds, for measuring durations.
    fn micros(&self) -> u64;

    /// Records in the metrics that `work` took `micros` microseconds.
    fn took(&self, work: Work, micros: u64);

    /// Returns a random lease id greater than 0, for a grant that specifies none.
    fn new_lease_id(&self) -> LeaseId;

    /// Returns the target version of the cluster downgrade in progress, if any.
    fn downgrade_target(&self) -> Option<String>;

    /// Waits until this member has applied every entry that the cluster had committed when the call began, as a
    /// linearizable read requires.
    async fn read_barrier(&self) -> Result<(), Refusal>;

    /// Reads a range from this member's applied state, and reserves the response's memory in `reservation`. If it must
    /// wait for memory, it queues fairly under the name `user`.
    async fn range(
        &self,
        request: &RangeRequest,
        user: String,
        reservation: &mut Reservation,
    ) -> Result<RangeResponse, Refusal>;

    /// Reads a range like [`Self::range`], but returns it as a stream of chunks, which are all read at the same
    /// revision.
    async fn range_chunks(
        &self,
        request: &RangeRequest,
        user: String,
        reservation: Reservation,
    ) -> Result<ReservedChunks, Refusal>;

    /// Runs a read-only transaction on this member's applied state. Reserves the response's memory in `reservation`, as
    /// [`Self::range`] does.
    async fn read_txn(
        &self,
        request: &TxnRequest,
        user: String,
        reservation: &mut Reservation,
    ) -> Result<TxnResponse, Refusal>;

    /// Proposes `command` on behalf of `who`, and waits until this member has applied it. Writes queue fairly by the
    /// connection in `request`. The returned header has the store's revision at the command's position in the log.
    ///
    /// Rejects a command whose encoding exceeds [`Limits::request_bytes_max`], or that can't be stored in the log.
    async fn write(
        &self,
        request: &RequestContext,
        who: Who,
        command: Command,
        reservation: &mut Reservation,
    ) -> Result<(Reply, Header), WriteError>;

    /// Proposes a command that the member issues itself, outside any client request, and waits for it as
    /// [`Self::write`] does.
    async fn propose(&self, who: Who, command: Command) -> Result<(Reply, Header), Refusal> {
        let request = RequestContext::new(Connection::default());
        let mut reservation = Reservation::new(None, request.connection.clone());
        self.write(&request, who, command, &mut reservation).await.map_err(|error| error.refusal())
    }

    /// Returns the auth revision that this member has applied, or `None` while auth is disabled. The revision changes
    /// whenever permissions do. It is called for each request, so it must be fast.
    fn auth_revision(&self) -> Option<u64>;

    /// Returns the users and roles in this member's applied state.
    async fn users(&self) -> Arc<AuthStore>;

    /// Validates an auth token, and returns its user with the current auth revision. Also restarts the token's time to
    /// live.
    async fn who(&self, token: &str) -> Result<Who, Refusal>;

    /// Checks against this member's applied state that `who` has all permissions in `needs`, and returns an error if
    /// not.
    async fn permits(&self, who: &Who, needs: &[Need]) -> Result<(), Refusal>;

    /// Hashes a password with bcrypt and a fresh salt. `requester` identifies the client, so that hashing capacity is
    /// shared fairly.
    async fn hash_password(&self, password: String, requester: Requester) -> Result<String, Refusal>;

    /// Returns whether `password` matches the bcrypt `hash`.
    async fn compare_password(
        &self,
        password: String,
        hash: Bytes,
        requester: Requester,
    ) -> Result<bool, Refusal>;

    /// Generates the random prefix of a simple auth token. Returns an empty string if the member issues signed (JWT)
    /// tokens.
    fn new_nonce(&self) -> String;

    /// Returns the auth token for `user`, whose password was verified at auth revision `revision`. That is a signed JWT
    /// if the member issues those, and otherwise the simple token `simple`.
    fn token(&self, simple: String, user: &str, revision: u64) -> Result<String, Refusal>;

    /// Waits until the compaction to `revision` has physically removed the compacted data.
    async fn compaction_finished(&self, revision: Revision) -> Result<(), Refusal>;

    /// Opens a watch stream for `client` in the member's watch hub, which dispatches events to watches.
    async fn open_watch(&self, client: Arc<WatchClient>) -> Result<WatchStream, Refusal>;

    /// Renews the leases `ids` at the leader, forwarding the request if necessary. Returns the granted TTL for each
    /// lease, or 0 for one that does not exist.
    async fn lease_renew(&self, ids: &[LeaseId]) -> Result<Vec<i64>, Refusal>;

    /// Fetches a lease's TTL from the leader, along with its attached keys if `keys` is set. Returns `None` if the
    /// lease does not exist.
    async fn lease_info(&self, id: LeaseId, keys: bool) -> Result<Option<LeaseInfo>, Refusal>;

    /// Returns the ids of all leases in this member's applied state, earliest expiry first.
    async fn lease_list(&self) -> Result<Vec<LeaseId>, Refusal>;

    /// Returns the cluster's members according to this member's applied state, sorted by id.
    fn members(&self) -> Vec<membership::Member>;

    /// Adds a voter or a learner to the cluster. `peer_urls` must already be validated and sorted.
    async fn member_add(&self, peer_urls: Vec<String>, learner: bool) -> MembersReply;

    /// Removes the member `id` from the cluster.
    async fn member_remove(&self, id: NodeId) -> MembersReply;

    /// Replaces the peer URLs of the member `id`. As in etcd, the URLs are not validated.
    async fn member_update(&self, id: NodeId, peer_urls: Vec<String>) -> MembersReply;

    /// Promotes the learner `id` to a voter. A follower forwards the request to the leader with the client's `token`,
    /// which is `None` for a client that authenticated by certificate.
    async fn member_promote(&self, id: NodeId, token: Option<&str>) -> MembersReply;

    /// Transfers leadership to the member `to`. Fails unless this member is the leader.
    async fn move_leader(&self, to: NodeId) -> Result<(), Refusal>;

    /// Defragments the backend to free unused disk space, and waits until the backend reports that it is done.
    async fn defragment(&self) -> Result<(), Refusal>;

    /// Computes the hash of the whole backend for the `Hash` RPC, on behalf of the client on `connection`.
    async fn hash(&self, connection: Connection) -> Result<u32, Refusal>;

    /// Computes the hash of the key-values up to `revision` for the `HashKV` RPC. Revision 0 means the current
    /// revision.
    async fn hash_kv(&self, revision: Revision, connection: Connection) -> Result<mvcc::Hash, Refusal>;

    /// Starts streaming a backup of this member's applied state.
    async fn snapshot(&self) -> Result<SnapshotBody, Refusal>;
}
