//! A member together with what is known of its data.

use std::{ops::Deref, sync::Arc, time::Duration};

use super::{
    calls::{Call, Request, Response},
    findings::Integrity,
    ledger::Ledger,
};
use crate::{error::Fault, runtime::Runtime, server::member::Handle, types::NodeId};

/// A member's [`Handle`], whose methods it has through `Deref`, and the findings about that member. Cheap to clone.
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

    /// The member's past repairs.
    pub fn ledger(&self) -> Ledger {
        self.integrity.ledger()
    }

    pub(super) fn update_ledger(&self, change: impl FnOnce(&mut Ledger)) -> Result<(), Fault> {
        let mut findings = self.integrity.findings();
        change(&mut findings.ledger);
        findings.ledger.write(&self.runtime().disk(), self.paths())
    }

    /// Calls the member `to`. Returns its response, or why there is none.
    pub(super) async fn call(&self, to: NodeId, call: Call, timeout: Duration) -> Result<Response, String> {
        let urls = self.view().roster.member(to).ok_or("it is not a member")?.peer_urls.clone();
        let request = Request { cluster: self.cluster().0, from: self.id().0, to: to.0, call };
        Ok(request.send(self.runtime(), &urls, timeout).await?.0)
    }
}
