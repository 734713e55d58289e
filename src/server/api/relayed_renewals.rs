//! A stream of renewals stays at a sick member. Each batch goes to the stand-in as a call of its client, so that the current users
//! and roles decide.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture};
use http_body_util::Full;
use prost::Message as _;
use tokio::time::sleep;
use tonic::{Code, body::Body, codegen::http};

use super::{
    admit::Covered,
    client::Credentials,
    detour::{Conditions, StandIn, messages},
    lease::{RenewalRelay, Renewed},
    meter::framed,
};
use crate::{types::LeaseId, wire::etcdserverpb as pb};

/// After this time without a response of its stand-in, a sick member also renews by itself, as one of etcd would.
const HEAD_START: Duration = Duration::from_millis(500);

const RETRY_AFTER: Duration = Duration::from_millis(100);

const RESPONSE_BYTES_MAX: usize = 1 << 10;

struct Renewals {
    conditions: Conditions,
    credentials: Credentials,
}

/// Gives a stream's request the extensions with which it uses the stand-in.
pub(super) fn attach<B>(conditions: Conditions, request: &mut http::Request<B>) {
    let renewals = Arc::new(Renewals {
        conditions,
        credentials: Credentials::of(request.headers(), request.extensions()),
    });
    request.extensions_mut().insert::<Arc<dyn RenewalRelay>>(renewals.clone());
    request.extensions_mut().insert(Covered(Arc::new(move || renewals.has_stand_in())));
}

impl RenewalRelay for Renewals {
    fn renew<'a>(&'a self, ids: &'a [LeaseId], here: BoxFuture<'a, Renewed>) -> BoxFuture<'a, Renewed> {
        let here = async {
            if self.has_stand_in() {
                sleep(HEAD_START).await;
            }
            here.await
        };
        Box::pin(async move {
            tokio::select! { biased; renewed = here => renewed, Some(renewed) = self.at_any_stand_in(ids) => renewed }
        })
    }
}

impl Renewals {
    fn has_stand_in(&self) -> bool {
        self.conditions.borrow().stand_in.is_some()
    }

    /// Waits for a stand-in that renews or refuses. None if the relay is gone.
    async fn at_any_stand_in(&self, ids: &[LeaseId]) -> Option<Renewed> {
        let mut conditions = self.conditions.clone();
        loop {
            let stand_in =
                conditions.wait_for(|condition| condition.stand_in.is_some()).await.ok()?.stand_in.clone()?;
            tokio::select! {
                biased;
                renewed = Box::pin(self.at(stand_in, ids)) => if renewed.is_some() { return renewed },
                _ = conditions.changed() => continue,
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// None unless all leases are renewed, or the stand-in refuses a client that can log in again.
    async fn at(&self, stand_in: Arc<dyn StandIn>, ids: &[LeaseId]) -> Option<Renewed> {
        let body: Bytes = ids
            .iter()
            .flat_map(|id| framed(&pb::LeaseKeepAliveRequest { id: id.0 }.encode_to_vec()))
            .collect();
        let mut request = self.credentials.request(Body::new(Full::new(body)));
        *request.uri_mut() = http::Uri::from_static("/etcdserverpb.Lease/LeaseKeepAlive");
        let Ok(response) = stand_in.forward_urgently(request).await;
        let renewed: Renewed = messages(response, RESPONSE_BYTES_MAX).collect().await;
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
