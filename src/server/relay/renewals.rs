//! A stream of renewals stays at a degraded member. Each batch goes to the relay target as a call of its client, so that the current users
//! and roles decide.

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

/// After this time without a response of its relay target, a degraded member also renews by itself, as one of etcd would.
const HEAD_START: Duration = Duration::from_millis(500);

const RETRY_AFTER: Duration = Duration::from_millis(100);

const RESPONSE_BYTES_MAX: usize = 1 << 10;

#[derive(Clone)]
struct Renewals {
    conditions: Conditions,
    floor: Arc<Floor>,
    path: &'static str,
}

/// Serves a stream of renewals on this member, with the help of its relay target while it has one.
pub(super) fn serve(
    method: &'static Method,
    call: Call,
    conditions: Conditions,
    floor: Arc<Floor>,
) -> Responding {
    let renewals = Renewals { conditions, floor, path: method.path };
    let covering = renewals.clone();
    let renew: Renew = Arc::new(move |client, ids| Box::pin(renewals.clone().renew(client, ids)));
    let covered = Box::new(move || covering.has_target());
    call::streams(call, |client, requests| {
        std::future::ready(lease::keep_alive_with(client, requests, Some(covered), renew))
    })
}

impl Renewals {
    /// The result of the relay target or of this member's own attempt, whichever comes first.
    async fn renew(self, client: &Client, ids: &[LeaseId]) -> Renewed {
        let here = async {
            if self.has_target() {
                client.member().sleep(HEAD_START).await;
            }
            // The leader renews in any case. Only the permissions are this member's.
            if let Err(refusal) = self.floor.reach_users().await {
                return vec![Err(refusal.into())];
            }
            lease::renew(client, ids).await
        };
        tokio::select! { biased; renewed = here => renewed, Some(renewed) = self.at_any_target(client, ids) => renewed }
    }

    fn has_target(&self) -> bool {
        self.conditions.borrow().target.is_some()
    }

    /// Waits for a relay target that renews or refuses. None if the relay is gone.
    async fn at_any_target(&self, client: &Client, ids: &[LeaseId]) -> Option<Renewed> {
        let mut conditions = self.conditions.clone();
        loop {
            let target = await_target(&mut conditions).await?;
            tokio::select! {
                biased;
                renewed = Box::pin(self.at(&target, client, ids)) => if renewed.is_some() { return renewed },
                _ = conditions.changed() => continue,
            }
            client.member().sleep(RETRY_AFTER).await;
        }
    }

    /// None unless all leases are renewed, or the relay target refuses a client that can log in again.
    async fn at(&self, target: &Target, client: &Client, ids: &[LeaseId]) -> Option<Renewed> {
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
                self.conditions.borrow().relays_logins
                    && matches!(
                        status.code(),
                        Code::Unauthenticated | Code::PermissionDenied | Code::InvalidArgument
                    )
            }
        };
        is_final.then_some(renewed)
    }
}
