//! Implements `IntegrityHooks`, the trait through which a member's workers report applied consistency checks, failed
//! reads and state hash mismatches to the integrity code.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};

use super::{checked::CheckedMember, findings::Integrity, repair};
use crate::{
    error::{Advice, Fault},
    node::Condition,
    runtime::Runtime,
    server::member::{
        Handle, StopReason,
        hooks::{CheckView, IntegrityHooks},
    },
    types::{Index, NodeId},
};

impl<R: Runtime> IntegrityHooks<R, Handle<R>> for Integrity<R> {
    fn check_applied(&self, id: u64, index: Index, moment: CheckView<R>) {
        self.begin(id, index, moment);
    }

    fn hash_restarted(&self) {
        self.hash_known.store(true, Relaxed);
    }

    fn installed(&self, index: Index, hash_known: bool) {
        let mut findings = self.findings();
        findings.opened_at = index;
        findings.agreed_by = None;
        findings.is_disputed = false;
        self.hash_known.store(hash_known, Relaxed);
    }

    fn read_failed(&self, fault: &Fault) {
        self.note_failed_read(fault);
    }

    fn outvoted(&self, member: NodeId, index: Index) {
        self.note_outvoted(member, index);
    }

    fn condition(&self) -> Condition {
        self.findings().condition()
    }

    fn can_repair(&self, member: &Handle<R>) -> bool {
        repair::can_repair(member)
    }

    fn self_fence(&self, member: &Handle<R>, found: Condition, cause: String, advice: Advice) -> StopReason {
        repair::self_fence(member, self, found, cause, advice)
    }

    fn respond(self: Arc<Self>, member: Handle<R>, request: &[u8]) -> BoxFuture<'_, Bytes> {
        async move { CheckedMember::new(member, self).respond(request).await }.boxed()
    }
}
