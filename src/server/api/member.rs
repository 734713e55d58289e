//! The trait through which the handlers use a running member.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{future::BoxFuture, stream::BoxStream};
use tokio::sync::{mpsc, watch};

use super::{Asker, Charge, Connection, Header, LeaseInfo, RequestContext, Status, WatchClient, WatchStream};
use crate::{
    auth::{AuthStore, Need, Who},
    error::Refusal,
    membership,
    mvcc::{self, RangeChunk, RangeRequest, RangeResponse, TxnRequest, TxnResponse},
    server::settings::{Limits, ReportedVersion},
    state::{Command, Reply},
    types::{LeaseId, NodeId, Revision},
};

/// A backup that is being sent: etcd's database file, without the hash at its end.
#[derive(Debug)]
pub struct SnapshotBody {
    /// How many bytes it has.
    pub bytes: u64,
    /// The bytes, in pieces of any size. If they end before [`SnapshotBody::bytes`], the member failed to read the
    /// rest.
    pub pieces: mpsc::Receiver<Bytes>,
}

/// What takes time, for the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// A request of this kind, by etcd's name, and whether it succeeded.
    Request(&'static str, bool),
    /// The answer to the creation of a watch was sent.
    WatchCreated,
    /// This many events of a watch were sent. Progress has none.
    WatchEvents(usize),
}

/// The answer to a change of the members: the member that was added, if any, and all members by id.
pub type MembersReply = Result<(Option<membership::Member>, Vec<membership::Member>), Refusal>;

/// Why a write was not done, or may not have been.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// One of etcd's reasons.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The quota of a prefix has no room for it. The text names the prefix.
    #[error("{0}")]
    OverQuota(String),
}

impl WriteError {
    /// The nearest of etcd's reasons.
    pub(crate) fn refusal(&self) -> Refusal {
        match self {
            Self::Refused(refusal) => *refusal,
            Self::OverQuota(_) => Refusal::NoSpace,
        }
    }
}

/// The chunks of a range, each with the charge of its message.
pub type ChargedChunks = BoxStream<'static, Result<(RangeChunk, Charge), Refusal>>;

/// A running member, as the API sees it. The handlers use it as a trait object, so they are compiled once.
///
/// Methods that return a value answer at once, from what the member last knew. Methods that wait return a future;
/// dropping it never undoes a proposal. A wait ends with etcd's refusal when the request timeout is over.
#[tonic::async_trait]
pub(crate) trait LocalMember: Send + Sync + 'static {
    /// The header of a response made now.
    fn header(&self) -> Header;

    /// The limits for requests.
    fn limits(&self) -> &Limits;

    /// The version of etcd that clients see.
    fn reported_version(&self) -> ReportedVersion;

    /// The member's status.
    fn status(&self) -> Status;

    /// How many bytes the store takes. Called before each write, so it must be fast.
    fn db_size(&self) -> u64;

    /// Whether it is a learner. A learner serves few calls.
    fn is_learner(&self) -> bool;

    /// About how many bytes a key has now; 0 if it does not exist, or the member can't tell.
    fn stored_bytes(&self, key: &[u8]) -> usize;

    /// Whether the health service reports the member as serving.
    fn is_serving(&self) -> bool;

    /// The leader that this member knows, and its changes.
    fn leader(&self) -> &watch::Receiver<Option<NodeId>>;

    /// Waits, on the member's clock.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    /// Starts a task that goes on after its caller is gone.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// The member's clock in microseconds, to measure how long things take.
    fn micros(&self) -> u64;

    /// Notes for the metrics how many microseconds some work took.
    fn took(&self, work: Work, micros: u64);

    /// A new random lease id, greater than 0.
    fn new_lease_id(&self) -> LeaseId;

    /// The target version of the downgrade that is under way, if any.
    fn downgrade_target(&self) -> Option<String>;

    /// Waits until this member has applied all that was committed in the cluster at the time of the call.
    async fn read_barrier(&self) -> Result<(), Refusal>;

    /// Reads a range from what this member has applied. Charges the bytes as it reads them, and waits for memory in the turn of `user`.
    async fn range(
        &self,
        request: &RangeRequest,
        user: String,
        charge: &mut Charge,
    ) -> Result<RangeResponse, Refusal>;

    /// Like [`Self::range`], but in chunks, which are all read at one revision.
    async fn range_chunks(
        &self,
        request: &RangeRequest,
        user: String,
        charge: Charge,
    ) -> Result<ChargedChunks, Refusal>;

    /// Like [`Self::range`], for a transaction that only reads.
    async fn read_txn(
        &self,
        request: &TxnRequest,
        user: String,
        charge: &mut Charge,
    ) -> Result<TxnResponse, Refusal>;

    /// Proposes a command of `who` in the turn of the request's connection, and waits until it is applied here. The header has the
    /// store's revision at the command's place in the log. Refuses a command that is larger than [`Limits::request_bytes_max`] when
    /// encoded, or that the log can't hold.
    async fn write(
        &self,
        request: &RequestContext,
        who: Who,
        command: Command,
        charge: &mut Charge,
    ) -> Result<(Reply, Header), WriteError>;

    /// [`Self::write`] for a command that the member issues itself, and that belongs to no client's request.
    async fn propose(&self, who: Who, command: Command) -> Result<(Reply, Header), Refusal> {
        let request = RequestContext::new(Connection::default());
        let mut charge = Charge::new(None, request.connection.clone());
        self.write(&request, who, command, &mut charge).await.map_err(|error| error.refusal())
    }

    /// The authorization revision that this member has applied. It changes with every change of permissions. None
    /// while authorization is off. Called for each request, so it must be fast.
    fn auth_revision(&self) -> Option<u64>;

    /// The users and roles that this member has applied.
    async fn users(&self) -> Arc<AuthStore>;

    /// Returns the user of a token, and the current authorization revision. The token's time to live starts again.
    async fn who(&self, token: &str) -> Result<Who, Refusal>;

    /// Refuses `who` unless it has all permissions in `needs`, by what this member has applied.
    async fn permits(&self, who: &Who, needs: &[Need]) -> Result<(), Refusal>;

    /// Hashes a password with a new salt.
    async fn hash_password(&self, password: String, asker: Asker) -> Result<String, Refusal>;

    /// Whether a password is the one that was hashed.
    async fn compare_password(&self, password: String, hash: Bytes, asker: Asker) -> Result<bool, Refusal>;

    /// The random letters that a new simple token begins with; empty if tokens are signed.
    fn new_nonce(&self) -> String;

    /// Returns the token for a user whose password was right at `revision`: `simple`, unless tokens are signed.
    fn token(&self, simple: String, user: &str, revision: u64) -> Result<String, Refusal>;

    /// Waits until the data that a compaction to `revision` drops has been removed.
    async fn compaction_finished(&self, revision: Revision) -> Result<(), Refusal>;

    /// Opens a stream of the watch hub for a client.
    async fn open_watch(&self, client: Arc<WatchClient>) -> Result<WatchStream, Refusal>;

    /// Asks the leader, whichever member that is, to renew leases. Returns the TTL granted for each, 0 for a lease
    /// that does not exist.
    async fn lease_renew(&self, ids: &[LeaseId]) -> Result<Vec<i64>, Refusal>;

    /// A lease as the leader knows it, with its keys if asked for; None if it does not exist.
    async fn lease_info(&self, id: LeaseId, keys: bool) -> Result<Option<LeaseInfo>, Refusal>;

    /// All leases that this member has applied. The one that expires first comes first.
    async fn lease_list(&self) -> Result<Vec<LeaseId>, Refusal>;

    /// The members that this member has applied, by id.
    fn members(&self) -> Vec<membership::Member>;

    /// Adds a member. The URLs are valid and sorted.
    async fn member_add(&self, peer_urls: Vec<String>, learner: bool) -> MembersReply;

    /// Removes a member.
    async fn member_remove(&self, id: NodeId) -> MembersReply;

    /// Replaces a member's peer URLs, which etcd does not check.
    async fn member_update(&self, id: NodeId, peer_urls: Vec<String>) -> MembersReply;

    /// Makes a learner a voter. A follower forwards the client's token to the leader; a user by certificate has none.
    async fn member_promote(&self, id: NodeId, token: Option<&str>) -> MembersReply;

    /// Transfers leadership to `to`. Only the leader can.
    async fn move_leader(&self, to: NodeId) -> Result<(), Refusal>;

    /// Starts to free unused disk space.
    async fn defragment(&self) -> Result<(), Refusal>;

    /// The hash of all tables.
    async fn hash(&self, connection: Connection) -> Result<u32, Refusal>;

    /// The hash of the key-values up to `revision`; 0 for the newest.
    async fn hash_kv(&self, revision: Revision, connection: Connection) -> Result<mvcc::Hash, Refusal>;

    /// Starts a backup of what this member has applied.
    async fn snapshot(&self) -> Result<SnapshotBody, Refusal>;
}
