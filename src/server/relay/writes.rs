//! Forwards writes to the relay target once `order` has admitted them to that route. It also records the writes whose
//! outcome is unknown (in doubt), and settles them before the route changes, so that later writes can't overtake them.

use std::{io, sync::Arc, time::Duration};

use futures_util::future::join_all;
use http::{Request, Response};
use scopeguard::{ScopeGuard, guard};
use tonic::body::Body;

use super::{
    condition::await_target,
    link::Lane,
    monitor::Relay,
    order::RoutePermit,
    target::{Target, has_failed, has_stopped, retry_request, timeout_response},
};
use crate::{
    runtime::Runtime,
    server::api::{LocalMember as _, Method, RequestContext, call::Responding},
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
    pub(super) async fn enter(&self, target: Option<&Arc<Target>>) -> RoutePermit {
        let settle = async {
            let doubts = lock(&self.order.relayed).clone();
            join_all(
                doubts.into_iter().map(|(lane, (target, deadline))| self.settle_lane(target, lane, deadline)),
            )
            .await;
            lock(&self.order.relayed).clear();
            if let Some(target) = target {
                self.settle_proposals(target).await;
            }
        };
        self.order.enter(target.map(|target| target.id), settle).await
    }

    /// Asks the leader, through `target`, to drop this member's proposals whose outcome is unknown, and retries until
    /// none remain. The monitor's read barriers also settle such proposals, which is the only way if the leader or
    /// `target` runs etcd or release 0.4.
    async fn settle_proposals(&self, target: &Target) {
        loop {
            let mark = lock(&self.order.proposed).mark();
            let ids = lock(&self.order.proposed).ids();
            if let Some(ids) = ids
                && self.withdraw(&target.link, &ids, 1).await
            {
                return lock(&self.order.proposed).settle(mark);
            }
            self.wait(1).await;
        }
    }

    /// Waits until no relayed write can still be in transit on `lane`: until a later probe on that lane succeeds, or
    /// `deadline` passes. The exit of the target's process is no proof, because its machine still sends what the
    /// process has written.
    async fn settle_lane(&self, target: Arc<Target>, lane: Lane, deadline: Instant) {
        let proof = async {
            while target.probe_on(lane, None).await.is_none() {
                self.wait(1).await;
            }
        };
        tokio::select! { biased; () = self.sleep_until(deadline) => {}, () = proof => {} }
    }

    /// Forwards a write to the relay target. If the link breaks or the target stops, this reports the failure only once
    /// the write can no longer be in transit, because the client may then continue on another member.
    pub(super) async fn forward_write(
        &self,
        target: &Arc<Target>,
        lane: Lane,
        request: Request<Body>,
        permit: RoutePermit,
    ) -> io::Result<Response<Body>> {
        let deadline = self.deadline();
        let abandoned = guard(permit, |_permit| {
            let mut doubts = lock(&self.order.relayed);
            let (_, last) = doubts.entry(lane).or_insert_with(|| (target.clone(), deadline));
            *last = deadline.max(*last);
        });
        let response = target.try_forward(lane, request).await;
        if response.as_ref().map_or_else(|error| error.kind() != io::ErrorKind::NotConnected, has_stopped) {
            self.settle_lane(target.clone(), lane, deadline).await;
        }
        drop(ScopeGuard::into_inner(abandoned));
        // The client contacted this member, which has not stopped, so report a timeout instead.
        response.map(|response| if has_stopped(&response) { timeout_response() } else { response })
    }

    /// Records the latest proposal of a locally served call as in doubt, because the call failed or was cancelled, but
    /// the proposal may still reach the leader.
    pub(super) fn doubt_proposal(&self, context: &RequestContext) {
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
            () = self.member.sleep(2 * self.election_timeout()) => self.doubt_proposal(context),
        }
        *permit = None;
        local.await
    }

    /// Fetches from a relay target the result of the write that this member proposed as `entry` under the request `id`,
    /// retrying until a target has applied it. Nothing is proposed again.
    pub(super) async fn receipt(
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
