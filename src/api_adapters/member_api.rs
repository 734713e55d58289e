//! Defines [`MemberApi`], the released public trait of a running member. The gRPC handlers use the private trait
//! `LocalMember` instead, and `member_adapters` converts between the two.

use std::{future::Future, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt as _};
use tokio::sync::watch;

use crate::{
    auth::{AuthStore, Need, Who},
    error::Refusal,
    membership,
    mvcc::{self, RangeChunk, RangeRequest, RangeResponse, TxnRequest, TxnResponse},
    server::{
        api::{
            Connection, Header, LeaseInfo, LocalMember, MembersReply, Requester, Reservation, ReservedChunks,
            SnapshotBody, Status, WatchStream, Work, WriteError,
        },
        settings::{Limits, ReportedVersion},
    },
    state::{Command, Reply},
    types::{LeaseId, NodeId, Revision},
};

/// An opaque reference to a member, through which the gRPC handlers call it without an adapter. Only this crate can
/// create one.
pub struct Direct(pub(super) Arc<dyn LocalMember>);

/// The operations that etcd's gRPC services need from a running member. Implementations are cheap to clone.
///
/// Synchronous methods return immediately, from the member's last known state. Dropping the future of an asynchronous
/// method never undoes a proposal. A wait that exceeds the request timeout fails with etcd's timeout error.
pub trait MemberApi: Clone + Send + Sync + 'static {
    /// Returns etcd's response header for the member's current state.
    fn header(&self) -> Header;

    /// Returns the configured limits on client requests, such as their maximum size.
    fn limits(&self) -> &Limits;

    /// Returns the etcd version that the member reports to clients.
    fn reported_version(&self) -> ReportedVersion {
        ReportedVersion::default()
    }

    /// Returns the member's current state for the `Maintenance.Status` RPC.
    fn status(&self) -> Status;

    /// Returns the size of the member's database in bytes. It is called before each write, so it must be fast.
    fn db_size(&self) -> u64;

    /// Returns whether the member is a Raft learner. A learner rejects most RPCs.
    fn is_learner(&self) -> bool;

    /// Returns the approximate stored size of the key's latest revision in bytes, or 0 if the key does not exist or its
    /// size is unknown.
    fn stored_bytes(&self, _key: &[u8]) -> usize {
        0
    }

    /// Returns a reference through which the gRPC handlers call this member without an adapter. Only this crate's
    /// `Handle` returns `Some`.
    #[doc(hidden)]
    fn direct(&self) -> Option<Direct> {
        None
    }

    /// Unused, and kept only for compatibility. The relay, which forwards a degraded member's requests to a peer,
    /// decides by itself when to retry a request.
    #[doc(hidden)]
    fn stuck(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Returns a watch channel with the id of the current leader, which is `None` while this member knows of no leader.
    fn leader(&self) -> &watch::Receiver<Option<NodeId>>;

    /// Sleeps for `duration` on the member's clock, which may be simulated.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send + 'static;

    /// Spawns a background task that keeps running after its caller is dropped.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static);

    /// Returns the time on the member's clock in microseconds, for measuring durations.
    fn micros(&self) -> u64;

    /// Records in the latency metrics that `work` took `micros` microseconds.
    fn took(&self, work: Work, micros: u64);

    /// A new random lease id, greater than 0.
    fn new_lease_id(&self) -> LeaseId;

    /// Returns the target version of the cluster downgrade in progress, if there is one.
    fn downgrade_target(&self) -> Option<String>;

    /// Waits until this member has applied every entry that was committed in the cluster at the time of the call. A
    /// local read after that is linearizable.
    fn read_barrier(&self) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// Reads a range from this member's applied state. Adds the bytes that it reads to `reservation`, the request's
    /// reservation in the memory budget.
    fn range(
        &self,
        request: &RangeRequest,
        reservation: &mut Reservation,
    ) -> impl Future<Output = Result<RangeResponse, Refusal>> + Send;

    /// Reads a range from this member's applied state as a stream of chunks, all at the same revision.
    fn range_chunks(
        &self,
        request: RangeRequest,
        connection: Connection,
    ) -> impl Future<Output = Result<BoxStream<'static, Result<RangeChunk, Refusal>>, Refusal>> + Send;

    /// Streams a range like [`MemberApi::range_chunks`], but pairs each chunk with its reservation in the member's
    /// memory budget.
    fn charged_range_chunks(
        &self,
        request: RangeRequest,
        reservation: Reservation,
    ) -> impl Future<Output = Result<ReservedChunks, Refusal>> + Send {
        async move {
            let chunks = self.range_chunks(request, reservation.connection().clone()).await?;
            Ok(chunks.map(move |chunk| Ok((chunk?, reservation.sibling()))).boxed())
        }
    }

    /// Runs a read-only transaction on this member's applied state. Adds the bytes that it reads to `reservation`, the
    /// request's reservation in the memory budget.
    fn read_txn(
        &self,
        request: &TxnRequest,
        reservation: &mut Reservation,
    ) -> impl Future<Output = Result<TxnResponse, Refusal>> + Send;

    /// Proposes `command` on behalf of the user `who`, and waits until this member has applied it. The returned header
    /// has the store's revision as of the command's log entry. Rejects a command that is larger than
    /// [`Limits::request_bytes_max`] when encoded, or that the Raft log can't store.
    fn propose(
        &self,
        who: Who,
        command: Command,
    ) -> impl Future<Output = Result<(Reply, Header), Refusal>> + Send;

    /// Proposes a command like [`MemberApi::propose`], but subject to the memory budget and to fair queueing among
    /// client connections. `_reservation` is the request's memory reservation, and identifies its connection.
    fn charged_propose(
        &self,
        who: Who,
        command: Command,
        _reservation: &mut Reservation,
    ) -> impl Future<Output = Result<(Reply, Header), WriteError>> + Send {
        async move { Ok(self.propose(who, command).await?) }
    }

    /// Returns the revision of this member's auth store, which changes with every change of permissions, or `None`
    /// while auth is disabled. It is called for each request, so it must be fast.
    fn auth_revision(&self) -> Option<u64>;

    /// Returns the users and roles in this member's applied state.
    fn users(&self) -> impl Future<Output = Arc<AuthStore>> + Send;

    /// Returns the user that an auth token belongs to, with the current auth revision. Resets the token's TTL.
    fn who(&self, token: &str) -> impl Future<Output = Result<Who, Refusal>> + Send;

    /// Returns an error unless the user `who` has all permissions in `needs`, according to this member's applied state.
    fn permits(&self, who: &Who, needs: &[Need]) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// Hashes a password with a new salt. `requester` identifies the requesting client, so that the work can be queued
    /// fairly.
    fn hash_password(
        &self,
        password: String,
        requester: Requester,
    ) -> impl Future<Output = Result<String, Refusal>> + Send;

    /// Returns whether `password` matches `hash`. `requester` identifies the requesting client, so that the work can be
    /// queued fairly.
    fn compare_password(
        &self,
        password: String,
        hash: Bytes,
        requester: Requester,
    ) -> impl Future<Output = Result<bool, Refusal>> + Send;

    /// Generates the random prefix of a simple auth token. Returns an empty string if the member issues signed (JWT)
    /// tokens.
    fn new_nonce(&self) -> String;

    /// Returns the auth token for `user`, whose password was verified at the auth revision `revision`. That is a signed
    /// JWT if the member issues those, and otherwise the simple token `simple`.
    fn token(&self, simple: String, user: &str, revision: u64) -> Result<String, Refusal>;

    /// Waits until the compaction to `revision` has physically removed the old revisions from the backend.
    fn compaction_finished(&self, revision: Revision) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// Opens a watch stream, on which a client can create and cancel watchers and receive their events.
    fn open_watch(&self) -> impl Future<Output = Result<WatchStream, Refusal>> + Send;

    /// Renews leases on the leader, forwarding the request if this member is not the leader. Returns the granted TTL of
    /// each lease in seconds, or 0 for a lease that does not exist.
    fn lease_renew(&self, ids: &[LeaseId]) -> impl Future<Output = Result<Vec<i64>, Refusal>> + Send;

    /// Returns the leader's information about a lease, with the attached keys if `keys` is true. Returns `None` if the
    /// lease does not exist.
    fn lease_info(
        &self,
        id: LeaseId,
        keys: bool,
    ) -> impl Future<Output = Result<Option<LeaseInfo>, Refusal>> + Send;

    /// Returns the ids of all leases in this member's applied state, earliest expiry first.
    fn lease_list(&self) -> impl Future<Output = Result<Vec<LeaseId>, Refusal>> + Send;

    /// Returns the cluster's members according to this member's applied state, sorted by id.
    fn members(&self) -> Vec<membership::Member>;

    /// Adds a voter or a learner to the cluster. The caller must have validated and sorted `peer_urls`.
    fn member_add(&self, peer_urls: Vec<String>, learner: bool) -> impl Future<Output = MembersReply> + Send;

    /// Removes the member `id` from the cluster.
    fn member_remove(&self, id: NodeId) -> impl Future<Output = MembersReply> + Send;

    /// Replaces the peer URLs of the member `id`. As in etcd, the caller does not validate them.
    fn member_update(&self, id: NodeId, peer_urls: Vec<String>) -> impl Future<Output = MembersReply> + Send;

    /// Promotes the learner `id` to a voter.
    fn member_promote(&self, id: NodeId) -> impl Future<Output = MembersReply> + Send;

    /// Promotes a learner like [`MemberApi::member_promote`], for a client that has been authorized as root. A follower
    /// forwards the client's auth token to the leader. The token is `None` for a client that authenticated with a
    /// certificate.
    fn member_promote_with_token(
        &self,
        id: NodeId,
        _token: Option<&str>,
    ) -> impl Future<Output = MembersReply> + Send {
        self.member_promote(id)
    }

    /// Transfers leadership to the member `to`. Fails if this member is not the leader.
    fn move_leader(&self, to: NodeId) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// Defragments the backend to free unused disk space, and waits until that has finished.
    fn defragment(&self) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// Computes the hash of the whole backend for the `Maintenance.Hash` RPC.
    fn hash(&self, connection: Connection) -> impl Future<Output = Result<u32, Refusal>> + Send;

    /// Computes the hash of the key-value history up to `revision` for the `Maintenance.HashKV` RPC. Revision 0 means
    /// the current revision.
    fn hash_kv(
        &self,
        revision: Revision,
        connection: Connection,
    ) -> impl Future<Output = Result<mvcc::Hash, Refusal>> + Send;

    /// Starts to stream a backup of this member's applied state for the `Maintenance.Snapshot` RPC.
    fn snapshot(&self) -> impl Future<Output = Result<SnapshotBody, Refusal>> + Send;
}
