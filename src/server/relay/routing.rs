//! Which calls a degraded member passes to its relay target, and what becomes of those that wait on the member itself.

use std::{sync::Arc, time::Duration};

use http::Response;
use tonic::{Status, body::Body};

use super::{
    condition::{Condition, Delay},
    link::Lane,
    mirror,
    monitor::Relay,
    renewals,
    target::Target,
};
use crate::{
    auth::Who,
    error::Refusal,
    runtime::{Clock as _, Runtime},
    server::{
        api::{
            Interceptor, LocalMember as _, Method, Progress, Relaying, RequestContext, TokenUser,
            call::{Call, Responding},
        },
        member::probe::Probe as _,
    },
    wire,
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

fn has_failed(response: &Response<Body>) -> bool {
    response.headers().contains_key(Status::GRPC_STATUS)
}

impl<R: Runtime> Relay<R> {
    async fn route(&self, method: &'static Method, call: Call) -> Response<Body> {
        let client = call.client.clone();
        let context = client.context();
        // A call is relayed once at most.
        if context.relayed.is_some() {
            self.await_election(context, false).await;
            return (method.serve)(call).await;
        }
        let target = target_for(method, &self.condition.borrow(), Delay::Tolerable);
        if let Some(target) = target.as_ref().filter(|_| self.is_forwarded(method)) {
            return target.forward(Lane::Client(context.connection.id()), call.into_request()).await;
        }
        self.await_election(context, target.is_some() && method.relaying == Relaying::KeepAlive).await;
        match method.relaying {
            Relaying::Read | Relaying::Login | Relaying::Write | Relaying::Queue => {
                self.serve_or_repeat(method, context, (method.serve)(call)).await
            }
            Relaying::Watch => mirror::serve(method, call, self.conditions()).await,
            Relaying::KeepAlive => renewals::serve(method, call, self.conditions()).await,
            Relaying::Status if let Some(target) = target => {
                self.vouch(target, context).await;
                (method.serve)(call).await
            }
            _ => (method.serve)(call).await,
        }
    }

    /// Whether a new call goes to the relay target. A relayed stream depends on two members for good, so it stays here if it can.
    fn is_forwarded(&self, method: &Method) -> bool {
        match method.relaying {
            Relaying::Never | Relaying::Status | Relaying::Local | Relaying::KeepAlive => false,
            Relaying::Watch | Relaying::Observe => {
                self.member.known_leader().is_none() || !self.member.is_serving()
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
        let waited = Duration::from_millis(member.runtime().clock().now().since(member.had_leader_at()));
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
        context: &RequestContext,
        mut local: Responding,
    ) -> Response<Body> {
        let mut conditions = self.condition.subscribe();
        loop {
            let stuck = async {
                let condition = conditions
                    .wait_for(|condition| target_for(method, condition, Delay::Stuck).is_some())
                    .await;
                condition.ok()?.target.clone()
            };
            let target = tokio::select! {
                biased;
                response = &mut local => return response,
                Some(target) = stuck => target,
            };
            let repeat = |message: &[u8], proposal| target.repeat(context, method.path, message, proposal);
            match (method.relaying, context.progress()) {
                (Relaying::Write, Progress { proposal: Some((id, entry)), .. }) => {
                    drop(local);
                    let response = repeat(&wire::command::message(&entry), Some(id)).await;
                    // The write may be done, so no error may say that it was refused.
                    return if has_failed(&response) {
                        Status::from(Refusal::Timeout).into_http()
                    } else {
                        response
                    };
                }
                // Calls of one lease share their place in the queue. The local call is dropped only afterwards, or it would give that up.
                (Relaying::Queue, Progress { message: Some(message), is_queued: true, .. }) => {
                    let response = repeat(&message, None).await;
                    if !has_failed(&response) {
                        return response;
                    }
                }
                (
                    Relaying::Read | Relaying::Login | Relaying::Write,
                    Progress { message: Some(message), .. },
                ) => {
                    drop(local);
                    return repeat(&message, None).await;
                }
                _ => {}
            }
            tokio::select! { biased; response = &mut local => return response, () = self.wait(1) => {} }
        }
    }
}
