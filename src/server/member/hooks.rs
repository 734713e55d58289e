//! The traits through which a member calls the `integrity` and `backup` modules, which are layered above it. The
//! member's workers call these hooks on their own threads.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::stop_reason::StopReason;
use crate::{
    error::{Advice, Fault},
    node::Condition,
    raft::Entry,
    runtime::Runtime,
    state::{Applied, Check, State},
    storage::Backend,
    types::{Index, NodeId},
};

/// A consistent view of a runtime's backend.
pub(crate) type BackendView<R> = <<R as Runtime>::Backend as Backend>::View;

/// A consistent view of the backend for the scrubber to check, together with the `State` that it was taken from.
pub(crate) struct CheckView<R: Runtime> {
    pub view: Arc<BackendView<R>>,
    pub state: Arc<State<R::Backend>>,
    /// The log index and the options of the consistency check entry at which the view was taken. `None` for a view that
    /// is only checked locally.
    pub check: Option<(Index, Check)>,
}

/// The interface through which a member's workers report to the integrity code, which checks the member's data and
/// decides how to handle damage. `M` is the member's handle.
pub(crate) trait IntegrityHooks<R: Runtime, M>: Send + Sync {
    /// Called when the consistency check entry with request id `id` was applied at `index`. `moment` has the backend
    /// view at that index.
    fn check_applied(&self, id: u64, index: Index, moment: CheckView<R>);

    /// Called when a consistency check entry has restarted the state hash, the running checksum of applied entries.
    fn hash_restarted(&self);

    /// Called when a snapshot at `index` has replaced the backend. `hash_known` is whether the installed state has a
    /// state hash.
    fn installed(&self, index: Index, hash_known: bool);

    /// Called when a backend read has failed, and the member can continue without its result.
    fn read_failed(&self, fault: &Fault);

    /// Called when the state hash of `member` at log index `index` differs from that of a quorum.
    fn outvoted(&self, member: NodeId, index: Index);

    /// Returns the member's damage state: whether its data is known to be damaged, and how badly.
    fn condition(&self) -> Condition;

    /// Returns whether the member could repair itself from its peers if it stopped now.
    fn can_repair(&self, member: &M) -> bool;

    /// Called when the member must stop in the damage state `found`. Stores what the next start needs for a repair, and
    /// returns the reason to stop with.
    fn self_fence(&self, member: &M, found: Condition, cause: String, advice: Advice) -> StopReason;

    /// Handles an encoded consistency-check or repair request from another member, and returns the encoded response.
    fn respond(self: Arc<Self>, member: M, request: &[u8]) -> BoxFuture<'_, Bytes>;
}

/// The interface through which a member's workers feed its continuous backup. `C` is the runtime's clock.
pub(crate) trait BackupHooks<C>: Send + Sync {
    /// Passes the backup those `entries` that were just applied, as `applied` describes. It is called before their
    /// clients get a response.
    fn applied(&self, entries: &[Entry], applied: &Applied, clock: &C);

    /// Called when an installed snapshot has replaced the log entries up to `index`.
    fn installed(&self, index: Index, clock: &C);

    /// Returns the index of the first log entry that the backup may still need, and the maximum number of WAL bytes to
    /// retain for the backup.
    fn needs_log(&self) -> (Index, u64);
}
