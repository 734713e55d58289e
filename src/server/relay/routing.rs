//! The relay's `Interceptor`, through which the gRPC router passes every call. It decides which calls a degraded member
//! forwards to its relay target, and retries there the calls that are already waiting on this member.

use std::{io, pin::pin, sync::Arc, time::Duration};

use futures_util::future::maybe_done;
use http::Response;
use scopeguard::{ScopeGuard, guard};
use tonic::{Status, body::Body};

use super::{
    condition::{Condition, Delay},
    floor::LogPosition as _,
    headers,
    link::Lane,
    mirror,
    monitor::Relay,
    order::RoutePermit,
    renewals,
    target::{Target, ending_with_status, has_failed, has_stopped, retry_request, timeout_response},
};
use crate::{
    auth::Who,
    error::Refusal,
    runtime::Runtime,
    server::{
        api::{
            Interceptor, LocalMember as _, Method, Needs, Progress, Relayed, Relaying, RequestContext, Stage,
            TokenUser,
            call::{Call, Responding},
            client::Client,
        },
        member::probe::Probe as _,
    },
};

impl<R: Runtime> Interceptor for Relay<R> {
    fn serve(self: Arc<Self>, method: &'static Method, call: Call) -> Responding {
        let client = call.client.clone();
        // The fast path, taken by nearly all calls. Its future stays small, because it never holds the request.
        if matches!(method.relaying, Relaying::Unordered | Relaying::Write)
            && let Some(Admitted { permit }) = self.admit_if_healthy(method, client.context())
            && self.has_leader_for(client.context(), false)
        {
            let local = (method.serve)(call);
            return Box::pin(
                async move { self.serve_or_repeat(method, client.context(), local, permit).await },
            );
        }
        Box::pin(async move { self.route(method, client, call).await })
    }
}

/// Returns the relay target for calls of `method`, if this member's health check is delayed by at least `delay`.
/// Returns `None` for a call that may contain a password if passwords can't be relayed.
fn target_for(method: &Method, condition: &Condition, delay: Delay) -> Option<Arc<Target>> {
    let target = condition.target_from(delay)?;
    if !condition.relays_logins && method.may_have_password() {
        return None;
    }
    Some(target)
}

/// Where a new call is served.
struct Destination {
    /// The relay target, or `None` to serve the call locally.
    target: Option<Arc<Target>>,
    /// The route permit, if the call needs one.
    permit: Option<RoutePermit>,
}

/// A call that a healthy member may serve at once.
struct Admitted {
    /// The route permit, which only calls that must stay in write order get.
    permit: Option<RoutePermit>,
}

impl<R: Runtime> Relay<R> {
    /// Admits a client's call to be served locally, or returns `None` if this member is degraded or the call would have
    /// to wait.
    fn admit_if_healthy(&self, method: &Method, context: &RequestContext) -> Option<Admitted> {
        if context.relayed.is_some() || self.condition.borrow().target.is_some() || !self.floor.is_reached() {
            return None;
        }
        if !method.relaying.is_ordered() {
            return Some(Admitted { permit: None });
        }
        let permit = self.order.try_enter(None)?;
        if self.order.relayed.of(&context.connection).is_some() {
            return None;
        }
        Some(Admitted { permit: Some(permit) })
    }

    async fn route(&self, method: &'static Method, client: Client, call: Call) -> Response<Body> {
        // A call is relayed at most once.
        if let Some(relayed) = &client.context().relayed {
            return Box::pin(self.serve_relayed(method, call, relayed)).await;
        }
        if let Some(Admitted { permit }) = self.admit_if_healthy(method, client.context()) {
            return self.serve_here(method, &client, call, permit).await;
        }
        Box::pin(self.route_degraded(method, &client, call)).await.unwrap_or_else(Status::into_http)
    }

    /// Routes a call on the slow path: while this member is relaying, or has not yet applied everything that its
    /// relayed responses reflected.
    async fn route_degraded(
        &self,
        method: &'static Method,
        client: &Client,
        mut call: Call,
    ) -> Result<Response<Body>, Status> {
        let context = client.context();
        // The relay target's stages are not visible here, so the whole wait counts as one stage.
        let stage = if method.relaying.is_ordered() { Stage::Commit } else { Stage::Confirm };
        if !method.relaying.is_ordered() {
            let choice = client.unless_cut_off(self.choose_target(method, context));
            let Destination { target, .. } = client.time_stage(stage, choice).await?;
            let Some(target) = target else {
                return Ok(self.serve_here(method, client, call, None).await);
            };
            client.usage().record_waiting_for(if method.may_have_password() {
                Stage::Authorize
            } else {
                stage
            });
            return Ok(self.forward(method, &target, target.lane(context), call.into_request()).await);
        }

        // Read the message first, so that a slow client can't delay a route change.
        while let Some(request) = call.copy_request().await? {
            let choice = client.unless_cut_off(self.choose_target(method, context));
            let (target, permit) = match client.time_stage(stage, self.with_timeout(choice)).await?? {
                Destination { target: Some(target), permit: Some(permit) } => (target, permit),
                Destination { permit, .. } => return Ok(self.serve_here(method, client, call, permit).await),
            };

            client.usage().record_waiting_for(stage);
            let sent_at = self.now();
            match self.forward_write(&target, context, request, permit).await {
                Ok(response) => {
                    let is_sent_again =
                        method.relaying == Relaying::Write && self.has_outwaited_window(&response, sent_at);
                    if !is_sent_again {
                        return Ok(response);
                    }
                }
                // Nothing was sent, so the write can take the next route.
                Err(error) if error.kind() == io::ErrorKind::NotConnected => {
                    self.with_timeout(self.target_lost(target)).await?
                }
                Err(_) => return Ok(timeout_response()),
            }
        }

        // The message is too large, so the local handler rejects it.
        Ok((method.serve)(call).await)
    }

    /// Awaits `wait`, a write's wait for its route to the leader, with a timeout. The timeout is long enough for the
    /// earlier writes that block it to time out first.
    pub(super) async fn with_timeout<T>(&self, wait: impl Future<Output = T>) -> Result<T, Refusal> {
        let deadline = self.deadline().after(self.election_timeout().as_millis() as u64);
        tokio::select! {
            biased;
            result = wait => Ok(result),
            () = self.sleep_until(deadline) => Err(Refusal::Timeout),
        }
    }

    /// Returns a future that completes once `target` is no longer this member's relay target.
    fn target_lost(&self, target: Arc<Target>) -> impl Future<Output = ()> + Send + use<R> {
        let mut conditions = self.conditions();
        async move {
            let lost = conditions.wait_for(move |condition| match &condition.target {
                Some(current) => !Arc::ptr_eq(current, &target),
                None => true,
            });
            drop(lost.await);
        }
    }

    async fn serve_here(
        &self,
        method: &'static Method,
        client: &Client,
        call: Call,
        permit: Option<RoutePermit>,
    ) -> Response<Body> {
        let context = client.context();
        let is_covered = method.relaying == Relaying::KeepAlive && self.condition.borrow().target.is_some();
        self.await_election(context, is_covered).await;
        match method.relaying {
            Relaying::Watch => mirror::serve(method, call, self.conditions(), self.floor.clone()).await,
            Relaying::KeepAlive => renewals::serve(method, call, self.conditions(), self.floor.clone()).await,
            Relaying::Local(needs @ (Needs::Token | Needs::Users)) => {
                match client.time_stage(Stage::Confirm, Box::pin(self.await_users(needs, context))).await {
                    Ok(()) => (method.serve)(call).await,
                    Err(refusal) => Status::from(refusal).into_http(),
                }
            }
            Relaying::Local(Needs::Nothing | Needs::Data) | Relaying::Observe => (method.serve)(call).await,
            Relaying::Unordered | Relaying::Write | Relaying::Change | Relaying::Queue => {
                self.serve_or_repeat(method, context, (method.serve)(call), permit).await
            }
        }
    }

    /// Serves a call that another member has relayed here, after catching up to the index and revision that it
    /// requires. The response's headers report the newest index that it may reflect.
    async fn serve_relayed(&self, method: &'static Method, call: Call, relayed: &Relayed) -> Response<Body> {
        let client = call.client.clone();
        self.await_election(client.context(), false).await;

        let is_behind =
            self.member.applied() < relayed.floor || self.member.header().revision < relayed.floor_revision;
        if is_behind && let Err(refusal) = client.time_stage(Stage::Confirm, self.member.catch_up()).await {
            return Status::from(refusal).into_http();
        }

        let mut response = (method.serve)(call).await;
        headers::put_floor(response.headers_mut(), self.member.newest_index(), self.member.auth_revision());
        response
    }

    /// Chooses where a new call is served, waiting until it can neither overtake an earlier write nor see older state
    /// than earlier responses did.
    async fn choose_target(&self, method: &Method, context: &RequestContext) -> Result<Destination, Refusal> {
        let mut conditions = self.condition.subscribe();
        // Created outside the loop, so that a change of the condition does not restart the wait.
        let mut floor = pin!(maybe_done(async {
            // Propose a lock's put only if this member is healthy enough to learn its result.
            if method.relaying == Relaying::Queue {
                self.member.read_barrier().await
            } else {
                self.floor.catch_up().await
            }
        }));

        loop {
            let condition = conditions.borrow_and_update().clone();
            let target = match target_for(method, &condition, Delay::Tolerable) {
                Some(target) if self.is_forwarded(method, context) => Some(target),
                Some(_) | None => None,
            };
            // An auth change that can't be relayed must not switch the route away from all other writes.
            let password_stays_local =
                method.may_have_password() && condition.target.is_some() && target.is_none();
            let needs_permit = method.relaying.is_ordered() && !password_stays_local;

            let is_ready = async {
                if target.is_none() && method.relaying.needs_floor() {
                    self.await_election(context, false).await;
                    if context.needs_leader() && self.member.known_leader().is_none() {
                        return Err(Refusal::NoLeader);
                    }
                    floor.as_mut().await;
                    if let Some(Err(refusal)) = floor.as_mut().output_mut() {
                        return Err(*refusal);
                    }
                }
                Ok(if needs_permit { Some(self.enter(target.as_ref(), context).await) } else { None })
            };
            tokio::select! {
                biased;
                _ = conditions.changed() => {}
                permit = is_ready => return Ok(Destination { target, permit: permit? }),
            }
        }
    }

    async fn forward(
        &self,
        method: &Method,
        target: &Arc<Target>,
        lane: Lane,
        mut request: http::Request<Body>,
    ) -> Response<Body> {
        if !matches!(method.relaying, Relaying::Watch | Relaying::Observe) {
            return target.forward(lane, request).await;
        }
        // `Floor::track_revisions` can't read compressed responses.
        request.headers_mut().remove("grpc-accept-encoding");
        let response = target.forward(lane, request).await;
        // A former relay target is no longer monitored, so close the stream then, and let the client reopen it.
        response.map(|body| {
            ending_with_status(self.floor.clone().track_revisions(body), self.target_lost(target.clone()))
        })
    }

    /// Returns whether a new call should be forwarded while this member has a relay target. Streams stay local where
    /// possible, because a relayed stream is closed when this member recovers.
    fn is_forwarded(&self, method: &Method, context: &RequestContext) -> bool {
        match method.relaying {
            // This member can't check the caller's permissions, and its relay target describes the same cluster.
            Relaying::Local(Needs::Users) if method.is_own() => !self.floor.are_users_current(),
            Relaying::Local(_) | Relaying::KeepAlive | Relaying::Queue => false,
            // Other watch streams are served locally and mirrored: they need neither a leader nor the current users.
            Relaying::Watch => {
                if !self.is_leaderless_or_stalled() {
                    return false;
                }
                if context.wants_leader || context.token.is_some() {
                    return true;
                }
                context.name.is_some() && self.member.auth_revision().is_some()
            }
            Relaying::Observe => self.is_leaderless_or_stalled() || !self.floor.is_reached(),
            Relaying::Unordered | Relaying::Write | Relaying::Change => true,
        }
    }

    fn is_leaderless_or_stalled(&self) -> bool {
        self.member.known_leader().is_none() || !self.member.is_serving()
    }

    /// Returns whether a call can proceed without waiting for an election: it requires no leader, this member knows
    /// one, or the relay target can serve it (`is_covered`).
    fn has_leader_for(&self, context: &RequestContext, is_covered: bool) -> bool {
        if context.wants_leader && (is_covered || self.member.known_leader().is_some()) {
            context.note_leader_found();
        }
        !context.needs_leader()
    }

    /// Delays a call that requires a leader until there is one, for at most one election timeout after this member lost
    /// its leader.
    async fn await_election(&self, context: &RequestContext, is_covered: bool) {
        if self.has_leader_for(context, is_covered) {
            return;
        }

        let member = &self.member;
        let waited = Duration::from_millis(self.now().since(member.had_leader_at()));
        let mut leader = member.leader().clone();
        let began = member.micros();
        context.usage().begin(Stage::Confirm, began);
        tokio::select! {
            biased;
            _ = leader.wait_for(Option::is_some) => {}
            () = member.sleep(self.election_timeout().saturating_sub(waited)) => {}
        }
        let ended = member.micros();
        context.usage().record_stage_end(Stage::Confirm, ended, None);
    }

    /// Waits until this member's users and roles are recent enough to check the client's permissions. If the call
    /// `needs` only a token, it is enough that the relay target recognizes the token.
    async fn await_users(&self, needs: Needs, context: &RequestContext) -> Result<(), Refusal> {
        let target = if needs == Needs::Token { self.condition.borrow().target.clone() } else { None };
        match (target, context.token.as_deref()) {
            (Some(_), None) if context.name.is_some() => return Ok(()),
            (Some(target), Some(token)) => {
                let probed = target.probe(Some(token)).await;
                if let Some(TokenUser(who)) = probed.and_then(|probed| probed.user) {
                    // `TokenUser::at` accepts the user only at this member's own auth revision.
                    let revision = self.member.auth_revision().unwrap_or(0);
                    context.token_user.get_or_init(|| TokenUser(Who { revision, ..who }));
                    return Ok(());
                }
            }
            _ => {}
        }
        self.floor.catch_up_users().await
    }

    /// Waits for the `local` response to a call. If this member stalls in the meantime, falls back to the relay target:
    /// depending on the call's progress, it retries the call there, looks up its result there, or keeps waiting.
    async fn serve_or_repeat(
        &self,
        method: &'static Method,
        context: &RequestContext,
        mut local: Responding,
        mut permit: Option<RoutePermit>,
    ) -> Response<Body> {
        // A call for a lock may wait forever, so it must not keep other writes from changing their route.
        if method.relaying == Relaying::Queue {
            permit = None;
        }
        // If the call fails or is dropped, record its proposal as in doubt before the permit is released.
        let mut permit = guard(permit, |_permit| {
            if method.relaying.is_ordered() {
                self.record_proposal_in_doubt(context);
            }
        });

        let blocked = async {
            let mut conditions = self.condition.subscribe();
            drop(
                conditions
                    .wait_for(|condition| target_for(method, condition, Delay::Blocked).is_some())
                    .await,
            );
        };
        let response = tokio::select! {
            biased;
            response = &mut local => response,
            () = blocked => Box::pin(self.repeat(method, context, local, &mut permit)).await,
        };

        if method.relaying.is_ordered() && !has_failed(&response) {
            // Defuse the guard: the write has its result, so it is not in doubt.
            drop(ScopeGuard::into_inner(permit));
        }
        response
    }

    async fn repeat(
        &self,
        method: &'static Method,
        context: &RequestContext,
        mut local: Responding,
        permit: &mut Option<RoutePermit>,
    ) -> Response<Body> {
        loop {
            let target = target_for(method, &self.condition.borrow(), Delay::Blocked);

            match (target, method.relaying, context.progress()) {
                // The write may still be in transit, so wait for its receipt from the relay target, or for its own
                // timeout.
                (_, Relaying::Write, Progress { proposal: Some((id, entry)), .. }) => {
                    let receipt = self.fetch_receipt(method, context, id, &entry);
                    let local = self.holding_route_briefly(context, local, permit);
                    return tokio::select! {
                        biased;
                        response = local => response,
                        response = receipt => response,
                    };
                }
                (_, Relaying::Change, Progress { proposal: Some(_), .. }) => {
                    return self.holding_route_briefly(context, local, permit).await;
                }
                // Calls with the same lease share a queue position. Keep the local call alive, or it would give that
                // position up.
                (
                    Some(target),
                    Relaying::Queue,
                    Progress { message: Some(message), queued_at: Some(_), .. },
                ) => {
                    let lane = target.lane(context);
                    let repeated = target.forward(lane, retry_request(context, method.path, &message, None));
                    let target_lost = self.target_lost(target);
                    if let Some(response) = wait_at_both(&mut local, repeated, target_lost).await {
                        return response;
                    }
                }
                // Nothing was proposed. Cancel the local call, then release its permit, which blocks a route change.
                (Some(target), Relaying::Write, Progress { message: Some(message), .. }) => {
                    drop(local);
                    *permit = None;
                    return self
                        .move_write(&target, context, || retry_request(context, method.path, &message, None))
                        .await;
                }
                // A second login does no harm, but a second compaction would fail.
                (Some(target), Relaying::Unordered, Progress { message: Some(message), proposal, .. })
                    if proposal.is_none() || method.may_have_password() =>
                {
                    drop(local);
                    let lane = target.lane(context);
                    let request = retry_request(context, method.path, &message, None);
                    return self.forward(method, &target, lane, request).await;
                }
                _ => {}
            }

            tokio::select! {
                biased;
                response = &mut local => return response,
                () = self.sleep_periods(1) => {}
            }
        }
    }
}

/// Waits for a lock or an election both on this member and at the relay target. Returns `None` if the `repeated` call
/// at the target fails while the `local` one is still waiting.
///
/// If the local call fails first, the repeated call continues until `target_lost` resolves, because it may already hold
/// the lock.
async fn wait_at_both(
    local: &mut Responding,
    mut repeated: Responding,
    target_lost: impl Future<Output = ()>,
) -> Option<Response<Body>> {
    let local_response = tokio::select! {
        biased;
        response = local => response,
        response = &mut repeated => return if has_failed(&response) { None } else { Some(response) },
    };
    if !has_failed(&local_response) || has_stopped(&local_response) {
        return Some(local_response);
    }

    tokio::select! {
        biased;
        response = repeated => Some(if has_failed(&response) { local_response } else { response }),
        () = target_lost => Some(local_response),
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn lock_that_fails_locally_is_still_granted_by_the_relay_target() {
        let (grant, granted) = oneshot::channel();
        let mut local = ready(timeout_response()).boxed();
        let mut waiting = pin!(wait_at_both(&mut local, granted.map(Result::unwrap).boxed(), pending()));
        assert!((&mut waiting).now_or_never().is_none());
        grant.send(Response::default()).expect("the repeated call still waits");
        assert!(!has_failed(&waiting.now_or_never().flatten().expect("a response")));
    }

    #[test]
    fn lock_that_fails_locally_does_not_wait_for_a_former_relay_target() {
        let response =
            wait_at_both(&mut ready(timeout_response()).boxed(), pending().boxed(), ready(())).now_or_never();
        assert!(has_failed(&response.flatten().expect("a response")));
    }
}
