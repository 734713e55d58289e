//! Self-checks that the simulator runs on a member. They compare the member's in-memory state with its backend, and
//! list the resources that it holds for requests, so that leaks can be detected.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::{
    error::{Fault, Refusal},
    runtime::Runtime,
    server::member::{
        context::Handle,
        jobs::ApplyJob,
        watch_worker::{HubJob, Inspect},
    },
    state::{AlarmKind, Machine},
    table::Tables,
    watch::Hub,
};

impl<R: Runtime> Handle<R> {
    /// Panics if the in-memory state of `machine` differs from `copy`, a copy of its backend, or from the state that is
    /// published to readers. Must run on the apply worker.
    pub(crate) fn audit(&self, machine: &Machine<R::Backend>, copy: impl Tables) -> Result<(), Fault> {
        machine.audit(copy)?;
        let published = self.shared.state();
        let facts = &self.shared.facts;
        assert!(Arc::ptr_eq(published.store(), machine.store()), "derived/shown: readers have another store");
        assert_eq!(published.users(), machine.auth(), "derived/shown");
        assert_eq!(facts.applied(), machine.applied(), "derived/shown");
        assert_eq!(facts.view().alarms, machine.alarms().get(AlarmKind::None), "derived/shown");
        assert_eq!(self.shared.v2.bytes(), machine.state().v2().read().bytes(), "derived/shown");
        // Until it has applied a membership change, a new member shows the members that it learned of when it joined.
        if machine.roster().members().next().is_some() {
            assert_eq!(facts.view().roster, *machine.roster(), "derived/shown");
        }
        let revision = machine.store().revision();
        // Sending fails while the member stops.
        drop(self.shared.hub.send(HubJob::Inspect(Inspect(Box::new(move |hub| hub.audit(revision))))));
        Ok(())
    }

    /// Panics if the node's copy of the applied state differs from the state machine. Returns the number of requests
    /// that wait in the node, or `None` if the node was locked and so not audited.
    pub(crate) async fn audit_node(&self) -> Result<Option<usize>, Refusal> {
        let (done, audited) = oneshot::channel();
        self.shared.applier.send(ApplyJob::AuditNode(done)).map_err(|_| Refusal::Stopped)?;
        audited.await.map_err(|_| Refusal::Stopped)
    }

    /// Returns the name and the amount of each resource that the member holds for requests in flight. Returns `None` if
    /// the member is stopping, or another thread has locked its node.
    pub(crate) async fn resources(&self) -> Option<Vec<(&'static str, usize)>> {
        let shared = &self.shared;
        Some(vec![
            ("requests in the node", self.audit_node().await.ok()??),
            ("bytes of watch events", self.inspect_hub(Hub::held_bytes).await.ok()?),
            ("bytes of events for the watch hub", shared.watch_activity.backlog()),
            ("bytes of the write window", shared.window.held_bytes()),
            ("quota reservations", shared.quota_writes.reservations()),
            ("v2 watchers", shared.v2.stats().watchers as usize),
            ("bytes of v2 events", shared.v2.queued_bytes()),
            ("deferred reads", shared.deferred.expected()),
            ("queued reads", shared.readers.chunked.queued() + shared.readers.uninterruptible.queued()),
            ("pinned revisions", shared.state().store().pinned_revisions()),
        ])
    }
}
