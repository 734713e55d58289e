//! Forwards writes to the relay target once `order` has admitted them to that route. It also records the writes whose
//! outcome is unknown (in doubt), and settles them, so that later writes can't overtake them.

use std::{io, sync::Arc, time::Duration};

use http::{Request, Response};
use scopeguard::{ScopeGuard, guard};
use tonic::body::Body;

use super::{
    condition::await_target,
    monitor::Relay,
    order::RoutePermit,
    relayed_in_doubt::RelayedWrite,
    target::{Target, has_failed, has_stopped, refusal_of, retry_request, timeout_response},
};
use crate::{
    error::Refusal,
    runtime::Runtime,
    server::api::{Connection, LocalMember as _, Method, RequestContext, call::Responding},
    sync::lock,
    types::Instant,
    wire,
};

impl<R: Runtime> Relay<R> {
    /// Returns the time at which a write that starts now would time out.
    pub(super) fn deadline(&self) -> Instant {
        self.now().after(self.member.settings().request_timeout_ms())
    }

    pub(super) async fn sleep_until(&self, deadline: Instant) {
        self.member.sleep(Duration::from_millis(deadline.since(self.now()))).await;
    }

    /// Waits until a write can be sent to `target`, or over this member's own link if that is `None`, without
    /// overtaking an earlier write. The returned permit keeps the route fixed.
    pub(super) async fn enter(&self, target: Option<&Arc<Target>>, context: &RequestContext) -> RoutePermit {
        loop {
            self.settle_relayed(&context.connection).await;
            let settle = async {
                if let Some(target) = target {
                    self.settle_proposals(target).await;
                }
            };
            let permit = self.order.enter(target.map(|target| target.id), settle).await;
            // An earlier write of this connection may have ended in doubt during the wait for the route.
            if self.order.relayed.of(&context.connection).is_none() {
                return permit;
            }
        }
    }

    /// Asks the leader, through `target`, to drop this member's proposals whose outcome is unknown, and retries until
    /// none remain. The monitor's read barriers also settle such proposals, which is the only way if the leader or
    /// `target` runs etcd or release 0.4.
    async fn settle_proposals(&self, target: &Target) {
        loop {
            let mark = lock(&self.order.proposed).mark();
            let ids = lock(&self.order.proposed).ids();
            if let Some(ids) = ids
                && self.drop_proposals(&target.link, &ids, 1).await
            {
                lock(&self.order.proposed).settle(mark);
                return;
            }
            self.sleep_periods(1).await;
        }
    }

    /// Waits until no relayed write of `connection` can still be in transit: until a later probe on its lane succeeds,
    /// or its deadline passes. The exit of the target's process is no proof, because its machine still sends what the
    /// process has written.
    async fn settle_relayed(&self, connection: &Connection) {
        while let Some(write) = self.order.relayed.of(connection) {
            let proof = async {
                while write.target.probe_on(write.lane, None).await.is_none() {
                    self.sleep_periods(1).await;
                }
            };
            tokio::select! {
                biased;
                () = self.sleep_until(write.deadline) => {}
                () = proof => {}
            }
            self.order.relayed.remove(&write);
        }
    }

    /// Forwards a write to the relay target. If the link breaks or the target stops, this reports the failure only once
    /// the write can no longer be in transit, because the client may then continue on another member.
    pub(super) async fn forward_write(
        &self,
        target: &Arc<Target>,
        context: &RequestContext,
        request: Request<Body>,
        permit: RoutePermit,
    ) -> io::Result<Response<Body>> {
        let lane = target.lane(context);
        let connection = &context.connection;
        let write = RelayedWrite {
            connection: connection.clone(),
            target: target.clone(),
            lane,
            deadline: self.deadline(),
        };
        // Unless a response arrives, record the write as in doubt before its permit is released.
        let in_flight = guard(permit, |_permit| self.order.relayed.add(write));
        let response = target.try_forward(lane, request).await;

        let may_be_in_transit = match &response {
            Ok(response) => has_stopped(response),
            Err(error) => error.kind() != io::ErrorKind::NotConnected,
        };
        if may_be_in_transit {
            drop(in_flight);
            self.settle_relayed(connection).await;
        } else {
            // Defuse the guard: this releases the permit without recording the write.
            drop(ScopeGuard::into_inner(in_flight));
        }

        // The client contacted this member, which has not stopped, so report a timeout instead.
        response.map(|response| if has_stopped(&response) { timeout_response() } else { response })
    }

    /// Returns whether `response` is for a write that was relayed at `sent_at`, and has waited for the target's write
    /// window for as long as a relayed write may. It was not proposed, and is sent again, so that it waits as long as a
    /// local write would.
    pub(super) fn has_outwaited_window(&self, response: &Response<Body>, sent_at: Instant) -> bool {
        // Other limits give the same error at once. The half allows for a target with a shorter request timeout.
        let has_waited = self.now().since(sent_at) >= self.member.settings().request_timeout_ms() / 2;
        has_waited && refusal_of(response) == Some(Refusal::TooManyRequests)
    }

    /// Relays a write that was waiting on this member, and has not been proposed. `request` builds its request.
    pub(super) async fn move_write(
        &self,
        target: &Arc<Target>,
        context: &RequestContext,
        request: impl Fn() -> Request<Body>,
    ) -> Response<Body> {
        loop {
            let Ok(permit) = self.with_timeout(self.enter(Some(target), context)).await else {
                return timeout_response();
            };
            let sent_at = self.now();
            let Ok(response) = self.forward_write(target, context, request(), permit).await else {
                return timeout_response();
            };
            // A former target must not be given the route again.
            let is_current =
                self.condition.borrow().target.as_ref().is_some_and(|current| current.id == target.id);
            if !is_current || !self.has_outwaited_window(&response, sent_at) {
                return response;
            }
        }
    }

    /// Records the latest proposal of a locally served call as in doubt, because the call failed or was cancelled, but
    /// the proposal may still reach the leader.
    pub(super) fn record_proposal_in_doubt(&self, context: &RequestContext) {
        if let Some((id, _)) = context.progress().proposal {
            lock(&self.order.proposed).add(id);
        }
    }

    /// Awaits a write that was proposed on this stalled member, holding its route permit for at most two election
    /// timeouts, during which TCP may still deliver it. After that, the write is recorded as in doubt, so that later
    /// writes can have it dropped and switch routes before their own clients time out.
    pub(super) async fn holding_route_briefly(
        &self,
        context: &RequestContext,
        mut local: Responding,
        permit: &mut Option<RoutePermit>,
    ) -> Response<Body> {
        tokio::select! {
            biased;
            response = &mut local => return response,
            () = self.member.sleep(2 * self.election_timeout()) => self.record_proposal_in_doubt(context),
        }
        *permit = None;
        local.await
    }

    /// Fetches from a relay target the result of the write that this member proposed as `entry` under the request `id`,
    /// retrying until a target has applied it. Nothing is proposed again.
    pub(super) async fn fetch_receipt(
        &self,
        method: &Method,
        context: &RequestContext,
        id: u64,
        entry: &bytes::Bytes,
    ) -> Response<Body> {
        let mut conditions = self.conditions();
        while let Some(target) = await_target(&mut conditions).await {
            let request = retry_request(context, method.path, &wire::command::message(entry), Some(id));
            let response = target.forward(target.lane(context), request).await;
            if !has_failed(&response) {
                return response;
            }
            self.member.sleep(self.election_timeout()).await;
        }
        std::future::pending().await
    }
}
