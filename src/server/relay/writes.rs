//! Writes whose outcome is not known: how they come to be in doubt, and what settles that. `order` has the rule.

use std::{io, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use http::{Request, Response};
use scopeguard::{ScopeGuard, guard};
use tonic::body::Body;

use super::{
    condition::await_target,
    link::Lane,
    monitor::Relay,
    order::{Route, Settled},
    target::{Target, has_failed, lost, repetition},
};
use crate::{
    runtime::{Clock as _, Runtime},
    server::api::{Method, Relaying, client::Client},
    types::Instant,
    wire,
};

impl<R: Runtime> Relay<R> {
    /// When a write that begins now times out.
    fn deadline(&self) -> Instant {
        self.now().after(self.member.settings().request_timeout_ms())
    }

    /// Records a write in doubt, until `proof` completes or the deadline passes.
    fn doubt(
        &self,
        route: Route,
        rank: u64,
        deadline: Instant,
        proof: impl Future<Output = ()> + Send + 'static,
    ) -> Settled {
        let clock = self.member.runtime().clock();
        self.doubts.add(route, rank, deadline, |deadline| {
            Box::pin(async move {
                let left = Duration::from_millis(deadline.since(clock.now()));
                tokio::select! { biased; () = clock.sleep(left) => {}, () = proof => {} }
            })
        })
    }

    /// Relays a write. If the link breaks, its client gets the timeout only when the write can't overtake a later one any more.
    pub(super) async fn forward_write(
        &self,
        target: &Arc<Target>,
        lane: Lane,
        request: Request<Body>,
    ) -> Response<Body> {
        let (deadline, pause) = (self.deadline(), self.period());
        let doubt = || {
            let target = target.clone();
            // The probe comes after all writes of the lane, so they need no ranks.
            self.doubt(Route::Relayed(target.id, lane), 0, deadline, async move {
                while target.probe_on(lane, None).await.is_none() {
                    target.floor.member.sleep(pause).await;
                }
            })
        };
        let abandoned = guard((), |()| drop(doubt()));
        let response = target.try_forward(lane, request).await;
        ScopeGuard::into_inner(abandoned);
        if response.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::NotConnected) {
            doubt().await;
        }
        response.unwrap_or_else(|_| lost())
    }

    /// Guards a call that is served here. If its client leaves after a proposal, that is in doubt until a read barrier has passed the
    /// same link, or until the relay target has its receipt.
    pub(super) fn doubt_if_abandoned(
        &self,
        method: &'static Method,
        client: &Client,
    ) -> ScopeGuard<(), impl FnOnce(())> {
        let deadline = self.deadline();
        guard((), move |()| {
            let Some((id, _)) = client.context().progress().proposal else { return };
            let receipt = (method.relaying == Relaying::Write).then(|| self.receipt(method, client));
            let barrier = self.barrier();
            let proof = async move {
                tokio::select! { biased; () = barrier => {}, Some(_) = async { Some(receipt?.await) } => {} }
            };
            drop(self.doubt(Route::Local, id, deadline, proof));
        })
    }

    /// The response to the write that `client` has proposed here, as soon as a relay target has applied it. Proposes nothing.
    pub(super) fn receipt(
        &self,
        method: &'static Method,
        client: &Client,
    ) -> BoxFuture<'static, Response<Body>> {
        let (client, mut conditions, pause) = (client.clone(), self.conditions(), self.election_timeout());
        let proposal = client.context().progress().proposal;
        Box::pin(async move {
            while let Some((id, entry)) = &proposal
                && let Some(target) = await_target(&mut conditions).await
            {
                let request =
                    repetition(client.context(), method.path, &wire::command::message(entry), Some(*id));
                let response = target.forward(target.lane(client.context()), request).await;
                if !has_failed(&response) {
                    return response;
                }
                client.member().sleep(pause).await;
            }
            std::future::pending().await
        })
    }
}
