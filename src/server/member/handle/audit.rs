//! Compares what a member holds in memory with what its backend gives, for the simulator.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::{
    error::{Fault, Refusal},
    runtime::Runtime,
    server::member::{
        context::Handle,
        jobs::ApplyJob,
        watch_worker::{HubJob, Look},
    },
    state::{AlarmKind, Machine},
    table::Tables,
};

impl<R: Runtime> Handle<R> {
    /// Panics if `machine` differs from a `copy` of its tables, or if readers are shown something else. It runs on the apply worker.
    pub(crate) fn audit(&self, machine: &Machine<R::Backend>, copy: impl Tables) -> Result<(), Fault> {
        machine.audit(copy)?;
        let (shown, facts) = (self.shared.state(), &self.shared.facts);
        assert!(Arc::ptr_eq(shown.store(), machine.store()), "derived/shown: readers have another store");
        assert_eq!(shown.users(), machine.auth(), "derived/shown");
        assert_eq!(facts.applied(), machine.applied(), "derived/shown");
        assert_eq!(facts.view().alarms, machine.alarms().get(AlarmKind::None), "derived/shown");
        assert_eq!(self.shared.v2.bytes(), machine.state().v2().read().bytes(), "derived/shown");
        // Until it has applied a change of the members, a new member shows those that it was told of.
        if machine.roster().members().next().is_some() {
            assert_eq!(facts.view().roster, *machine.roster(), "derived/shown");
        }
        let revision = machine.store().revision();
        // Sending fails while the member stops.
        drop(self.shared.hub.send(HubJob::Look(Look(Box::new(move |hub| hub.audit(revision))))));
        Ok(())
    }

    /// Panics if the node differs from the state machine. Returns false if the node was locked, and so not audited.
    pub(crate) async fn audit_node(&self) -> Result<bool, Refusal> {
        let (done, audited) = oneshot::channel();
        self.shared.applier.send(ApplyJob::AuditNode(done)).map_err(|_| Refusal::Stopped)?;
        audited.await.map_err(|_| Refusal::Stopped)
    }
}
