//! The part of the `Manager` for a running member: it probes the peers, and proposes the membership changes that the
//! reconciler decides on. That includes the member's own removal as it stops.

use super::{ATTEMPT_MS, BOOTSTRAP_MS, LEAVE_MS, LONG_PAUSE_MS, Manager, SHORT_PAUSE_MS, Start, Transport};
use crate::{
    error::Fault,
    membership::{
        self, Change,
        managed::{Leave, Local, Reports, Step, Verdict},
    },
    node::Request,
    runtime::{PeerNet, Runtime},
    server::{
        api::LocalMember as _,
        managed::request::Request as ForceRequest,
        member::{Handle, StopReason},
    },
};

impl<R: Runtime, T: Transport> Manager<R, T> {
    /// Describes the running member for the reconciler. `confirmed` is whether a read barrier has just succeeded.
    fn local(&self, handle: &Handle<R>, confirmed: bool) -> Local {
        let members = handle.members();
        let connected = members
            .iter()
            .map(|member| member.id)
            .filter(|id| handle.links().active_since(*id).is_some())
            .collect();
        let learners_max = handle.settings().learners_max;
        Local { id: handle.id(), cluster: handle.cluster(), members, confirmed, connected, learners_max }
    }

    /// Probes the peers and proposes membership changes in a loop, until the member is leaving or must exit. Returns
    /// the reason for which the caller should stop the member, if any.
    pub(super) async fn reconcile(&self, handle: &Handle<R>) -> Result<Option<StopReason>, Fault> {
        let began = self.now();
        let bootstraps = matches!(self.state().start, Some(Start::Bootstrap(_)));
        while !self.state().is_leaving {
            if bootstraps && self.now().since(began) > BOOTSTRAP_MS && self.files.is_bootstrapping()? {
                tracing::warn!("too few initial members have started; probing peers again");
                return Ok(Some(StopReason::Stopped));
            }
            let local = self.local(handle, false);
            self.observe(&local)?;
            let steady = {
                let state = self.state();
                state.callers.is_empty() && state.reconciler.is_steady(&local)
            };
            let request = self.requests.next_force();
            if steady && request.is_none() && *self.settled.borrow() {
                self.log_wait(None);
                self.sleep(SHORT_PAUSE_MS).await;
                continue;
            }

            let has_leader = handle.leader().borrow().is_some();
            let confirmed =
                has_leader && self.within(ATTEMPT_MS, handle.read_barrier()).await == Some(Ok(()));
            let local = self.local(handle, confirmed);
            self.observe(&local)?;
            let targets = self.state().reconciler.targets(&local);
            let reports = self.probe_all(targets, local.id).await;
            let (step, is_in_doubt) = match self.decide(handle, &local, &reports) {
                Verdict::Step(step) => (step, false),
                Verdict::InDoubt => (Step::Idle, true),
                Verdict::Exit(evidence) => {
                    handle.stop_for_other_history(&evidence);
                    break;
                }
            };
            self.log_wait(if let Step::Wait(why) = &step { Some(why.clone()) } else { None });

            if let Some(request) = request
                && self.must_restart_for(request, confirmed, &step)
            {
                return Ok(Some(StopReason::Stopped));
            }
            if step == Step::Retire {
                return Ok(Some(StopReason::Removed));
            }
            // Probes can take seconds. A member that has joined meanwhile must not be removed for missing them.
            if matches!(step, Step::Remove(..)) && handle.members() != local.members {
                continue;
            }
            let change = change_for(handle, step).or_else(|| self.move_sole_member(handle, &local));
            if let Some(change) = change
                && !self.state().is_leaving
            {
                if !self.propose(handle, change).await {
                    self.sleep(SHORT_PAUSE_MS).await;
                }
                continue;
            }

            if confirmed && !is_in_doubt && !handle.is_learner() {
                self.settled.send_replace(true);
            }
            let hurries = !*self.settled.borrow() && (confirmed || self.now().since(began) < BOOTSTRAP_MS);
            self.sleep(if hurries { SHORT_PAUSE_MS } else { LONG_PAUSE_MS }).await;
        }
        Ok(None)
    }

    /// Handles a request to force a new cluster that reaches a running member. Rejects it, or returns true if the
    /// process must restart to decide on it.
    fn must_restart_for(&self, request: ForceRequest, confirmed: bool, step: &Step) -> bool {
        if confirmed {
            self.requests.refuse(request, "a quorum responds");
            return false;
        }
        // The request file has no operator waiting on it, so it must not stop a member that may complete a quorum.
        if request == ForceRequest::Alias && !matches!(step, Step::Wait(_)) {
            self.requests.refuse(
request,
"running peers may have a quorum or newer data. Run `kontiki utl force-new-cluster`, which compares them",
);
            return false;
        }
        // The checks that need the data directory follow in `wait_for_restart`.
        self.requests.defer_to_restart(request)
    }

    /// If this member is the cluster's only member and none of its registered peer URLs is a configured one, returns
    /// the change that updates them, so that others can join. The member may have moved to TLS, or be a copy.
    fn move_sole_member(&self, handle: &Handle<R>, local: &Local) -> Option<Change> {
        let [member] = &local.members[..] else { return None };
        let has_moved = !member.peer_urls.iter().any(|url| self.peer_urls.contains(url));
        if !local.confirmed || member.id != local.id || !has_moved {
            return None;
        }
        tracing::info!(peer_urls = self.peer_urls.join(","), "updating the peer URLs of this sole member");
        Some(membership::update(handle.new_request_id(), local.id, &self.peer_urls))
    }

    fn decide(&self, handle: &Handle<R>, local: &Local, reports: &Reports) -> Verdict {
        let view = handle.view();
        let serves = *self.settled.borrow();
        self.state().reconciler.decide(self.now(), local, reports, serves, |id| view.roster.is_removed(id))
    }

    /// Shows the reconciler the current members, and stores the ids of the listed members if they have changed.
    fn observe(&self, local: &Local) -> Result<(), Fault> {
        // The block releases the state's lock before the file is written.
        let listed = {
            let reconciler = &mut self.state().reconciler;
            let before = reconciler.listed().clone();
            reconciler.observe(local);
            if *reconciler.listed() == before {
                return Ok(());
            }
            reconciler.listed().clone()
        };
        self.files.write_listed(&listed)
    }

    /// Proposes a membership change, and returns whether it succeeded or the membership changed meanwhile. Another
    /// member may have proposed the same change first.
    async fn propose(&self, handle: &Handle<R>, change: Change) -> bool {
        let Change::Single { id, .. } = change else { return false };
        let mut views = handle.views();
        let proposed = async {
            tokio::select! {
                biased;
                changed = views.changed() => changed.is_ok(),
                done = handle.request(|waiter| Request::Change { id, change, waiter }) => done.is_ok(),
            }
        };
        self.within(ATTEMPT_MS, proposed).await == Some(true)
    }

    /// Removes the member from its cluster if a scale-down has dropped it from the list of members. Call it when the
    /// process is asked to stop.
    pub async fn leave(&self) {
        self.state().is_leaving = true;
        let Some(handle) = self.state().handle.clone() else { return };
        let leave = async {
            loop {
                let local = self.local(&handle, false);
                let targets = self.state().reconciler.targets(&local);
                let reports = self.probe_all(targets, local.id).await;
                let decision = self.state().reconciler.leave(&local, &reports);
                if decision == Leave::Stop {
                    if !self.state().reconciler.is_dropped(&local, &reports) {
                        return;
                    }
                    // The voters that the quorum lacks may have left the cluster during the probes.
                    self.within(ATTEMPT_MS, handle.read_barrier()).await;
                    if handle.members() == local.members {
                        return;
                    }
                }
                if decision == Leave::RemoveSelf {
                    handle.transfer_leadership().await;
                    let step =
                        Step::Remove(local.id, "it was removed from --initial-cluster, and is stopping");
                    if let Some(change) = change_for(&handle, step) {
                        self.propose(&handle, change).await;
                    }
                }
                self.sleep(SHORT_PAUSE_MS).await;
            }
        };
        if self.within(LEAVE_MS, leave).await.is_none() {
            tracing::warn!(
                "this member could not confirm that it has left its cluster; if it was scaled away, \
                 the others remove it once they have a quorum"
            );
        }
    }
}

/// Logs a step that the reconciler has decided on, and returns the membership change to propose for it, if any.
fn change_for<R: Runtime>(handle: &Handle<R>, step: Step) -> Option<Change> {
    let request = handle.new_request_id();
    match step {
        Step::Add(learner) => {
            tracing::info!(member = %learner.id, peer_urls = learner.peer_urls.join(","), "adding a learner");
            Some(learner.to_add(request))
        }
        Step::Remove(id, reason) => {
            let view = handle.view();
            let name = view.roster.member(id).map(|member| member.name.as_str());
            tracing::info!(member = %id, name, reason, "removing a member");
            Some(membership::removal(request, id))
        }
        Step::Promote => {
            tracing::info!("this learner has caught up; promoting it");
            Some(membership::promotion(request, handle.id()))
        }
        Step::Idle | Step::Retire | Step::Wait(_) => None,
    }
}
