//! Which calls a degraded member passes to its relay target, and what becomes of those that wait on the member itself.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use http::Response;
use tonic::{Status, body::Body};

use super::{
    condition::{Condition, Delay},
    floor::LogPosition as _,
    headers,
    link::Lane,
    mirror,
    monitor::Relay,
    order::{Route, Settled},
    renewals,
    target::{Target, ending_with_status, has_failed, repetition},
};
use crate::{
    auth::Who,
    error::Refusal,
    runtime::Runtime,
    server::{
        api::{
            Interceptor, LocalMember as _, Method, Progress, Relayed, Relaying, RequestContext, TokenUser,
            call::{Call, Responding},
            client::Client,
        },
        member::probe::Probe as _,
    },
};

impl<R: Runtime> Interceptor for Relay<R> {
    fn serve(self: Arc<Self>, method: &'static Method, call: Call) -> Responding {
        Box::pin(async move { self.route(method, call).await })
    }
}

/// The relay target for calls of `method`, if the member has at least this `delay`.
fn target_for(method: &Method, condition: &Condition, delay: Delay) -> Option<Arc<Target>> {
    let may_have_password = matches!(method.relaying, Relaying::Auth | Relaying::Login);
    condition.target_from(delay).filter(|_| condition.relays_logins || !may_have_password)
}

/// Whether a call may change something.
const fn may_write(method: &Method) -> bool {
    matches!(method.relaying, Relaying::Write | Relaying::Change | Relaying::Auth | Relaying::Queue)
}

impl<R: Runtime> Relay<R> {
    async fn route(&self, method: &'static Method, call: Call) -> Response<Body> {
        let client = call.client.clone();
        let context = client.context();
        // A call is relayed once at most.
        if let Some(relayed) = &context.relayed {
            return Box::pin(self.serve_relayed(method, call, relayed)).await;
        }
        let target = target_for(method, &self.condition.borrow(), Delay::Tolerable);
        let doubts = if may_write(method) { self.doubts.current() } else { Vec::new() };
        if target.is_some() || !doubts.is_empty() || !self.floor.is_reached() {
            match Box::pin(self.choose_target(method, context, &doubts)).await {
                Ok(Some((target, lane))) => {
                    return Box::pin(self.forward(method, &target, lane, call.into_request())).await;
                }
                Ok(None) => {}
                Err(refusal) => return Status::from(refusal).into_http(),
            }
        }
        self.await_election(context, target.is_some() && method.relaying == Relaying::KeepAlive).await;
        match method.relaying {
            Relaying::Watch => mirror::serve(method, call, self.conditions(), self.floor.clone()).await,
            Relaying::KeepAlive => renewals::serve(method, call, self.conditions(), self.floor.clone()).await,
            Relaying::Status if let Some(target) = target => {
                self.vouch(target, context).await;
                (method.serve)(call).await
            }
            Relaying::Never | Relaying::Status | Relaying::Local | Relaying::Observe => {
                (method.serve)(call).await
            }
            Relaying::Read
            | Relaying::Login
            | Relaying::Write
            | Relaying::Change
            | Relaying::Auth
            | Relaying::Queue => {
                let abandoned = may_write(method).then(|| self.doubt_if_abandoned(method, &client));
                let response = self.serve_or_repeat(method, &client, (method.serve)(call)).await;
                abandoned.into_iter().for_each(scopeguard::ScopeGuard::into_inner);
                response
            }
        }
    }

    /// Serves a call of another member's client.
    async fn serve_relayed(&self, method: &'static Method, call: Call, relayed: &Relayed) -> Response<Body> {
        self.await_election(call.client.context(), false).await;
        if self.member.applied() < relayed.floor
            && let Err(refusal) = self.member.catch_up().await
        {
            return Status::from(refusal).into_http();
        }
        let mut response = (method.serve)(call).await;
        headers::put_floor(response.headers_mut(), self.member.newest_index(), self.member.auth_revision());
        response
    }

    /// Waits until a new call can go somewhere without overtaking a write of `doubts`, and without going back behind the floor.
    /// None stands for this member.
    async fn choose_target(
        &self,
        method: &Method,
        context: &RequestContext,
        doubts: &[(Route, Settled)],
    ) -> Result<Option<(Arc<Target>, Lane)>, Refusal> {
        self.doubts.sweep();
        let mut conditions = self.condition.subscribe();
        // Streams wait for the floor with each of their requests. The other calls report this member's own condition.
        let needs_floor = !matches!(
            method.relaying,
            Relaying::Never | Relaying::Status | Relaying::Watch | Relaying::KeepAlive
        );
        let mut floor = std::pin::pin!(self.floor.reach());
        loop {
            let target = target_for(method, &conditions.borrow_and_update(), Delay::Tolerable);
            let target = target
                .filter(|_| self.is_forwarded(method))
                .map(|target| (target.clone(), target.lane(context)));
            let is_local = target.is_none();
            let route =
                target.as_ref().map_or(Route::Local, |(target, lane)| Route::Relayed(target.id, *lane));
            let is_ready = async {
                if is_local && needs_floor {
                    self.await_election(context, false).await;
                    if context.needs_leader() && self.member.known_leader().is_none() {
                        return Err(Refusal::NoLeader);
                    }
                }
                join_all(
                    doubts.iter().filter(|(other, _)| *other != route).map(|(_, settled)| settled.clone()),
                )
                .await;
                if is_local && needs_floor { floor.as_mut().await } else { Ok(()) }
            };
            tokio::select! { biased; ready = is_ready => return ready.map(|()| target), _ = conditions.changed() => {} }
        }
    }

    async fn forward(
        &self,
        method: &Method,
        target: &Arc<Target>,
        lane: Lane,
        request: http::Request<Body>,
    ) -> Response<Body> {
        if may_write(method) {
            return self.forward_write(target, lane, request).await;
        }
        let response = target.forward(lane, request).await;
        if !matches!(method.relaying, Relaying::Watch | Relaying::Observe) {
            return response;
        }
        // These streams have no end of their own. Their clients open them again, here.
        let mut conditions = self.conditions();
        let needs_link = async move { drop(conditions.wait_for(|condition| condition.is_catching_up).await) };
        response.map(|body| ending_with_status(body, needs_link))
    }

    /// Whether a new call goes to the relay target. A relayed stream depends on two members for good, so it stays here if it can.
    fn is_forwarded(&self, method: &Method) -> bool {
        match method.relaying {
            Relaying::Never | Relaying::Status | Relaying::Local | Relaying::KeepAlive => false,
            Relaying::Watch | Relaying::Observe => {
                self.member.known_leader().is_none()
                    || !self.member.is_serving()
                    || method.relaying == Relaying::Observe && !self.floor.is_reached()
            }
            Relaying::Read
            | Relaying::Write
            | Relaying::Change
            | Relaying::Auth
            | Relaying::Login
            | Relaying::Queue => true,
        }
    }

    /// Lets a call that wants a leader wait a moment for one, if this member has just lost its leader.
    async fn await_election(&self, context: &RequestContext, is_covered: bool) {
        if !context.wants_leader {
            return;
        }
        let member = &self.member;
        if is_covered || member.known_leader().is_some() {
            return context.note_leader_found();
        }
        let waited = Duration::from_millis(self.now().since(member.had_leader_at()));
        let mut leader = member.leader().clone();
        tokio::select! {
            biased;
            _ = leader.wait_for(Option::is_some) => {}
            () = member.sleep(self.election_timeout().saturating_sub(waited)) => {}
        }
    }

    /// Has the relay target check the token of a call for the status. Any user may ask for that, so the token counts at this member's
    /// authorization revision, even if users have changed since.
    async fn vouch(&self, target: Arc<Target>, context: &RequestContext) {
        let Some((token, revision)) = context.token.as_deref().zip(self.member.auth_revision()) else {
            return;
        };
        if let Some(TokenUser(who)) = target.probe(Some(token)).await.and_then(|probed| probed.user) {
            context.token_user.get_or_init(|| TokenUser(Who { revision, ..who }));
        }
    }

    /// Waits for the `local` response. Once the member is stuck, it asks the relay target, in the way that the call's progress allows.
    async fn serve_or_repeat(
        &self,
        method: &'static Method,
        client: &Client,
        mut local: Responding,
    ) -> Response<Body> {
        let mut conditions = self.condition.subscribe();
        let stuck = conditions.wait_for(|condition| target_for(method, condition, Delay::Stuck).is_some());
        tokio::select! { biased; response = &mut local => return response, () = async { drop(stuck.await) } => {} }
        Box::pin(self.repeat(method, client, local)).await
    }

    async fn repeat(
        &self,
        method: &'static Method,
        client: &Client,
        mut local: Responding,
    ) -> Response<Body> {
        let context = client.context();
        let doubts = if may_write(method) { self.doubts.current() } else { Vec::new() };
        let settled = join_all(doubts.into_iter().map(|(_, settled)| settled));
        // A write that is proposed keeps its place in the order, so its receipt need not wait.
        if context.progress().proposal.is_none() {
            tokio::select! { biased; response = &mut local => return response, _ = settled => {} }
        }
        loop {
            let target = target_for(method, &self.condition.borrow(), Delay::Stuck);
            let repetition = |message: &[u8]| repetition(context, method.path, message, None);
            match (target, method.relaying, context.progress()) {
                // The write may still be on its way, so only its receipt or its own timeout ends it.
                (_, Relaying::Write, Progress { proposal: Some(_), .. }) => {
                    let receipt = self.receipt(method, client);
                    return tokio::select! { biased; response = local => response, response = receipt => response };
                }
                // Calls of one lease share their place in the queue. The local call is dropped only afterwards, or it would give that up.
                (
                    Some(target),
                    Relaying::Queue,
                    Progress { message: Some(message), queued_at: Some(_), .. },
                ) => {
                    let response =
                        self.forward(method, &target, target.lane(context), repetition(&message)).await;
                    if !has_failed(&response) {
                        return response;
                    }
                }
                (
                    Some(target),
                    Relaying::Read | Relaying::Login | Relaying::Write,
                    Progress { message: Some(message), .. },
                ) => {
                    drop(local);
                    return self.forward(method, &target, target.lane(context), repetition(&message)).await;
                }
                _ => {}
            }
            tokio::select! { biased; response = &mut local => return response, () = self.wait(1) => {} }
        }
    }
}
