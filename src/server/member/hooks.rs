//! What a member needs from the features beside it: `integrity` and `backup`. Its workers call these on their own threads.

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

/// A consistent view of the backend, and the state that it is of.
pub(crate) struct Moment<R: Runtime> {
    pub view: Arc<BackendView<R>>,
    pub state: Arc<State<R::Backend>>,
    /// The entry that has asked for the view, if one has.
    pub check: Option<(Index, Check)>,
}

/// Checks a member's data, and decides what follows from damage. `M` is the member's handle.
pub(crate) trait IntegrityHooks<R: Runtime, M>: Send + Sync {
    /// The check with the request id `id` was applied at `index`.
    fn check_applied(&self, id: u64, index: Index, moment: Moment<R>);

    /// The state hash was started anew.
    fn hash_restarted(&self);

    /// A snapshot has replaced the backend.
    fn installed(&self, index: Index, hash_known: bool);

    /// A read of the backend has failed, and the member can go on without its result.
    fn read_failed(&self, fault: &Fault);

    /// The state hash of `member` at `index` is not a quorum's.
    fn outvoted(&self, member: NodeId, index: Index);

    /// What is known of damage to the member's data.
    fn condition(&self) -> Condition;

    /// Whether a repair could follow if the member stopped now.
    fn can_repair(&self, member: &M) -> bool;

    /// The member has `found` itself in a condition in which it must stop. Stores what its next start needs to know.
    fn withdraw(&self, member: &M, found: Condition, cause: String, advice: Advice) -> StopReason;

    /// Responds to another member's call.
    fn respond(self: Arc<Self>, member: M, request: &[u8]) -> BoxFuture<'_, Bytes>;
}

/// Keeps a continuous backup of a member.
pub(crate) trait BackupHooks<C>: Send + Sync {
    /// Takes those of `entries` that were just applied. It is called before their clients get a response.
    fn applied(&self, entries: &[Entry], applied: &Applied, clock: &C);

    /// A snapshot has replaced the entries up to `index`.
    fn installed(&self, index: Index, clock: &C);

    /// The first entry that the backup may still need, and how many bytes of the WAL may be kept for it.
    fn needs_log(&self) -> (Index, u64);
}
