//! Keeps lease renewals working on a degraded member. The keep-alive stream stays on this member, and each batch of
//! renewals goes to the relay target with the client's credentials, so that it is authorized against current users and
//! roles.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::StreamExt as _;
use http_body_util::Full;
use prost::Message as _;
use tonic::{Code, body::Body};

use super::{
    condition::{Conditions, await_target},
    floor::Floor,
    link::Lane,
    target::Target,
};
use crate::{
    server::api::{
        Method,
        call::{self, Call, Responding},
        client::Client,
        lease::{self, Renew, Renewed},
        response_messages,
    },
    types::LeaseId,
    wire::{etcdserverpb as pb, grpc::framed},
};

/// How long a degraded member waits for its relay target to renew leases before it also tries to renew them itself, as
/// an etcd member would.
const HEAD_START: Duration = Duration::from_millis(500);

const RETRY_AFTER: Duration = Duration::from_millis(100);

const RESPONSE_BYTES_MAX: usize = 1 << 10;

#[derive(Clone)]
struct Renewals {
    conditions: Conditions,
    floor: Arc<Floor>,
    path: &'static str,
}

/// Serves a lease keep-alive stream on this member. While the member has a relay target, each batch of renewals is also
/// sent there.
pub(super) fn serve(
    method: &'static Method,
    call: Call,
    conditions: Conditions,
    floor: Arc<Floor>,
) -> Responding {
    let renewals = Renewals { conditions, floor, path: method.path };
    let for_stream_end = renewals.clone();
    let renew: Renew = Arc::new(move |client, ids| Box::pin(renewals.clone().renew(client, ids)));
    let is_relayed = Box::new(move || for_stream_end.has_target());
    call::bidi_stream(call, |client, requests| {
        std::future::ready(lease::keep_alive_with(client, requests, Some(is_relayed), renew))
    })
}

impl Renewals {
    /// Renews the leases `ids` through both the relay target, if there is one, and this member, and returns whichever
    /// result arrives first.
    async fn renew(self, client: &Client, ids: &[LeaseId]) -> Renewed {
        let local = async {
            if self.has_target() {
                client.member().sleep(HEAD_START).await;
            }
            // The leader does the renewal either way, so only this member's users and roles must be current.
            if let Err(refusal) = self.floor.catch_up_users().await {
                return vec![Err(refusal.into())];
            }
            lease::renew(client, ids).await
        };
        tokio::select! {
            biased;
            renewed = local => renewed,
            Some(renewed) = self.renew_at_any_target(client, ids) => renewed,
        }
    }

    fn has_target(&self) -> bool {
        self.conditions.borrow().target.is_some()
    }

    /// Renews the leases `ids` through the relay target, waiting for a target and retrying until there is a final
    /// result. Returns `None` if the relay has shut down.
    async fn renew_at_any_target(&self, client: &Client, ids: &[LeaseId]) -> Option<Renewed> {
        let mut conditions = self.conditions.clone();
        loop {
            let target = await_target(&mut conditions).await?;
            tokio::select! {
                biased;
                renewed = Box::pin(self.renew_at(&target, client, ids)) => if renewed.is_some() { return renewed },
                _ = conditions.changed() => continue,
            }
            client.member().sleep(RETRY_AFTER).await;
        }
    }

    /// Tries once to renew the leases `ids` through `target`. Returns the responses if all were renewed, or if the
    /// target rejected the credentials of a client that can log in again. `None` means that the attempt should be
    /// retried.
    async fn renew_at(&self, target: &Target, client: &Client, ids: &[LeaseId]) -> Option<Renewed> {
        let body: Bytes = ids
            .iter()
            .flat_map(|id| framed(&pb::LeaseKeepAliveRequest { id: id.0 }.encode_to_vec()))
            .collect();
        let request = client.context().request(self.path, Body::new(Full::new(body)));
        let response = target.forward(Lane::Urgent, request).await;
        let renewed: Renewed = response_messages(response.into_body(), RESPONSE_BYTES_MAX).collect().await;

        let is_final = match renewed.last()? {
            Ok(_) => renewed.len() == ids.len(),
            Err(status) => {
                let rejects_credentials = matches!(
                    status.code(),
                    Code::Unauthenticated | Code::PermissionDenied | Code::InvalidArgument
                );
                self.conditions.borrow().relays_logins && rejects_credentials
            }
        };
        if is_final { Some(renewed) } else { None }
    }
}
