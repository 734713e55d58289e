//! Defines [`CheckedMember`], which pairs a member's handle with the results of its integrity checks. The scrubber and
//! the other integrity tasks work through this type.

use std::{ops::Deref, sync::Arc, time::Duration};

use super::{
    calls::{Call, Request, Response},
    findings::Integrity,
    ledger::Ledger,
};
use crate::{error::Fault, runtime::Runtime, server::member::Handle, types::NodeId};

/// A member's [`Handle`] together with the results of the member's integrity checks. It dereferences to the handle, and
/// is cheap to clone.
#[derive(Clone)]
pub(crate) struct CheckedMember<R: Runtime> {
    handle: Handle<R>,
    pub(super) integrity: Arc<Integrity<R>>,
}

impl<R: Runtime> Deref for CheckedMember<R> {
    type Target = Handle<R>;

    fn deref(&self) -> &Handle<R> {
        &self.handle
    }
}

impl<R: Runtime> CheckedMember<R> {
    pub fn new(handle: Handle<R>, integrity: Arc<Integrity<R>>) -> Self {
        Self { handle, integrity }
    }

    /// Returns the record of the member's past repairs.
    pub fn ledger(&self) -> Ledger {
        self.integrity.ledger()
    }

    pub(super) fn update_ledger(&self, change: impl FnOnce(&mut Ledger)) -> Result<(), Fault> {
        let mut findings = self.integrity.findings();
        change(&mut findings.ledger);
        findings.ledger.write(&self.runtime().disk(), self.paths())
    }

    /// Sends `call` to the member `to`. Returns the response, or an error message.
    pub(super) async fn call(&self, to: NodeId, call: Call, timeout: Duration) -> Result<Response, String> {
        let urls = self.view().roster.member(to).ok_or("it is not a member")?.peer_urls.clone();
        let request = Request { cluster: self.cluster().0, from: self.id().0, to: to.0, call };
        let (response, _payload) = request.send(self.runtime(), &urls, timeout).await?;
        Ok(response)
    }
}
