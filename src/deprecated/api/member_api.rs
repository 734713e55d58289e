//! The released trait of a running member. The handlers use a private one, to which `member_adapters` adapts it.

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
            Asker, Charge, ChargedChunks, Connection, Header, LeaseInfo, LocalMember, MembersReply,
            SnapshotBody, Status, WatchStream, Work, WriteError,
        },
        settings::{Limits, ReportedVersion},
    },
    state::{Command, Reply},
    types::{LeaseId, NodeId, Revision},
};

/// A member as the handlers use it. Only this crate can make one.
pub struct Direct(pub(super) Arc<dyn LocalMember>);

/// A running member, as the API sees it. Cheap to clone.
///
/// Methods that return a value answer at once, from what the member last knew. Methods that wait return a future;
/// dropping it never undoes a proposal. A wait ends with etcd's refusal when the request timeout is over.
pub trait MemberApi: Clone + Send + Sync + 'static {
    /// The header of a response made now.
    fn header(&self) -> Header;

    /// The limits for requests.
    fn limits(&self) -> &Limits;

    /// The version of etcd that clients see.
    fn reported_version(&self) -> ReportedVersion {
        ReportedVersion::default()
    }

    /// The member's status.
    fn status(&self) -> Status;

    /// How many bytes the store takes. Called before each write, so it must be fast.
    fn db_size(&self) -> u64;

    /// Whether it is a learner. A learner serves few calls.
    fn is_learner(&self) -> bool;

    /// About how many bytes a key has now; 0 if it does not exist, or the member can't tell.
    fn stored_bytes(&self, _key: &[u8]) -> usize {
        0
    }

    /// Lets the handlers use a member of this crate without an adapter.
    #[doc(hidden)]
    fn direct(&self) -> Option<Direct> {
        None
    }

    /// Is never called: the relay finds out by itself when to repeat a request.
    #[doc(hidden)]
    fn stuck(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// The leader that this member knows, and its changes.
    fn leader(&self) -> &watch::Receiver<Option<NodeId>>;

    /// Waits, on the member's clock.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send + 'static;

    /// Starts a task that goes on after its caller is gone.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static);

    /// The member's clock in microseconds, to measure how long things take.
    fn micros(&self) -> u64;

    /// Notes for the metrics how many microseconds some work took.
    fn took(&self, work: Work, micros: u64);

    /// A new random lease id, greater than 0.
    fn new_lease_id(&self) -> LeaseId;

    /// The target version of the downgrade that is under way, if any.
    fn downgrade_target(&self) -> Option<String>;

    /// Waits until this member has applied all that was committed in the cluster at the time of the call.
    fn read_barrier(&self) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// Reads a range from what this member has applied. Charges the bytes as it reads them.
    fn range(
        &self,
        request: &RangeRequest,
        charge: &mut Charge,
    ) -> impl Future<Output = Result<RangeResponse, Refusal>> + Send;

    /// Reads a range from what this member has applied, in chunks, all at one revision.
    fn range_chunks(
        &self,
        request: RangeRequest,
        connection: Connection,
    ) -> impl Future<Output = Result<BoxStream<'static, Result<RangeChunk, Refusal>>, Refusal>> + Send;

    /// [`MemberApi::range_chunks`] within the memory budget.
    fn charged_range_chunks(
        &self,
        request: RangeRequest,
        charge: Charge,
    ) -> impl Future<Output = Result<ChargedChunks, Refusal>> + Send {
        async move {
            let chunks = self.range_chunks(request, charge.connection().clone()).await?;
            Ok(chunks.map(move |chunk| Ok((chunk?, charge.sibling()))).boxed())
        }
    }

    /// Runs a transaction that only reads, on what this member has applied. Charges the bytes as it reads them.
    fn read_txn(
        &self,
        request: &TxnRequest,
        charge: &mut Charge,
    ) -> impl Future<Output = Result<TxnResponse, Refusal>> + Send;

    /// Proposes a command of `who`, and waits until it is applied here. The header has the store's revision at the
    /// command's place in the log. Refuses a command that is larger than [`Limits::request_bytes_max`] when
    /// encoded, or that the log can't hold.
    fn propose(
        &self,
        who: Who,
        command: Command,
    ) -> impl Future<Output = Result<(Reply, Header), Refusal>> + Send;

    /// [`MemberApi::propose`] in the turn of the charge's connection, and within the memory budget.
    fn charged_propose(
        &self,
        who: Who,
        command: Command,
        _charge: &mut Charge,
    ) -> impl Future<Output = Result<(Reply, Header), WriteError>> + Send {
        async move { Ok(self.propose(who, command).await?) }
    }

    /// The authorization revision that this member has applied. It changes with every change of permissions. None
    /// while authorization is off. Called for each request, so it must be fast.
    fn auth_revision(&self) -> Option<u64>;

    /// The users and roles that this member has applied.
    fn users(&self) -> impl Future<Output = Arc<AuthStore>> + Send;

    /// Returns the user of a token, and the current authorization revision. The token's time to live starts again.
    fn who(&self, token: &str) -> impl Future<Output = Result<Who, Refusal>> + Send;

    /// Refuses `who` unless it has all permissions in `needs`, by what this member has applied.
    fn permits(&self, who: &Who, needs: &[Need]) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// Hashes a password with a new salt.
    fn hash_password(
        &self,
        password: String,
        asker: Asker,
    ) -> impl Future<Output = Result<String, Refusal>> + Send;

    /// Whether a password is the one that was hashed.
    fn compare_password(
        &self,
        password: String,
        hash: Bytes,
        asker: Asker,
    ) -> impl Future<Output = Result<bool, Refusal>> + Send;

    /// The random letters that a new simple token begins with; empty if tokens are signed.
    fn new_nonce(&self) -> String;

    /// Returns the token for a user whose password was right at `revision`: `simple`, unless tokens are signed.
    fn token(&self, simple: String, user: &str, revision: u64) -> Result<String, Refusal>;

    /// Waits until the data that a compaction to `revision` drops has been removed.
    fn compaction_finished(&self, revision: Revision) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// Opens a stream of the watch hub.
    fn open_watch(&self) -> impl Future<Output = Result<WatchStream, Refusal>> + Send;

    /// Asks the leader, whichever member that is, to renew leases. Returns the TTL granted for each, 0 for a lease
    /// that does not exist.
    fn lease_renew(&self, ids: &[LeaseId]) -> impl Future<Output = Result<Vec<i64>, Refusal>> + Send;

    /// A lease as the leader knows it, with its keys if asked for; None if it does not exist.
    fn lease_info(
        &self,
        id: LeaseId,
        keys: bool,
    ) -> impl Future<Output = Result<Option<LeaseInfo>, Refusal>> + Send;

    /// All leases that this member has applied. The one that expires first comes first.
    fn lease_list(&self) -> impl Future<Output = Result<Vec<LeaseId>, Refusal>> + Send;

    /// The members that this member has applied, by id.
    fn members(&self) -> Vec<membership::Member>;

    /// Adds a member. The URLs are valid and sorted.
    fn member_add(&self, peer_urls: Vec<String>, learner: bool) -> impl Future<Output = MembersReply> + Send;

    /// Removes a member.
    fn member_remove(&self, id: NodeId) -> impl Future<Output = MembersReply> + Send;

    /// Replaces a member's peer URLs, which etcd does not check.
    fn member_update(&self, id: NodeId, peer_urls: Vec<String>) -> impl Future<Output = MembersReply> + Send;

    /// Makes a learner a voter.
    fn member_promote(&self, id: NodeId) -> impl Future<Output = MembersReply> + Send;

    /// [`MemberApi::member_promote`] for a client that was found to be root. A follower forwards its token to the leader;
    /// a user by certificate has none.
    fn member_promote_with_token(
        &self,
        id: NodeId,
        _token: Option<&str>,
    ) -> impl Future<Output = MembersReply> + Send {
        self.member_promote(id)
    }

    /// Transfers leadership to `to`. Only the leader can.
    fn move_leader(&self, to: NodeId) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// Starts to free unused disk space.
    fn defragment(&self) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// The hash of all tables.
    fn hash(&self, connection: Connection) -> impl Future<Output = Result<u32, Refusal>> + Send;

    /// The hash of the key-values up to `revision`; 0 for the newest.
    fn hash_kv(
        &self,
        revision: Revision,
        connection: Connection,
    ) -> impl Future<Output = Result<mvcc::Hash, Refusal>> + Send;

    /// Starts a backup of what this member has applied.
    fn snapshot(&self) -> impl Future<Output = Result<SnapshotBody, Refusal>> + Send;
}
