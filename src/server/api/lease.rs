//! The lease service.

use std::{pin::pin, sync::Arc};

use async_stream::stream;
use futures_util::{
    FutureExt, Stream,
    future::BoxFuture,
    stream::{BoxStream, StreamExt},
};
use prost::Message as _;
use tonic::{Request, Response, Status, Streaming};

use super::{
    Api, MemberApi,
    admit::cut,
    client::{Client, Credentials, OnLearner},
    convert, error,
    observe::notes,
    quota,
};
use crate::{
    auth::Need,
    error::Refusal,
    state::{Command, Reply},
    types::{KeyRange, LeaseId},
    wire::etcdserverpb::{self as pb, lease_server::Lease},
};

#[tonic::async_trait]
impl<M: MemberApi> Lease for Api<M> {
    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        let mut charge = self.write_charge(&request);
        let pb::LeaseGrantRequest { ttl, id } = request.into_inner();
        client.need(&[Need::User]).await?;
        quota::check(&self.member, quota::LEASE_BYTES).await?;
        let id = if id == 0 { self.member.new_lease_id() } else { LeaseId(id) };
        let ttl = ttl.max(self.member.limits().lease_ttl_min);
        let (reply, header) = self.write(&client, Command::LeaseGrant { id, ttl }, &mut charge).await?;
        let Reply::LeaseGrant { id, ttl } = reply else { return Err(error::internal(error::OTHER_REPLY)) };
        notes::granted(id);
        let header = Some(convert::full(header));
        Ok(Response::new(pb::LeaseGrantResponse { header, id: id.0, ttl, error: String::new() }))
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        client.need(&[Need::User]).await?;
        let id = LeaseId(request.get_ref().id);
        let (reply, header) =
            self.write(&client, Command::LeaseRevoke { id }, &mut self.write_charge(&request)).await?;
        let Reply::LeaseRevoke = reply else { return Err(error::internal(error::OTHER_REPLY)) };
        Ok(Response::new(pb::LeaseRevokeResponse { header: Some(convert::full(header)) }))
    }

    type LeaseKeepAliveStream = BoxStream<'static, Result<pb::LeaseKeepAliveResponse, Status>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        self.keep_alive_over(request).await
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        let asked @ pb::LeaseTimeToLiveRequest { id, keys } = request.into_inner();
        client.need(&[Need::User]).await?;
        // Take the header before the read. A client that watches the keys from that revision on then misses
        // nothing.
        let header = convert::now(&self.member);
        let info = self.member.lease_info(LeaseId(id), keys);
        // Reading a lease's time to live needs no permission. Reading its keys does.
        let needs = || if keys { vec![Need::ReadLeased(LeaseId(id))] } else { Vec::new() };
        let info = self.unless_stuck(&client, || asked.encode_to_vec(), client.read(needs, info)).await?;
        // Keys may have been attached since the check, so check again. etcd shows them.
        if let (Some(info), Some(_)) = (&info, self.member.auth_revision()) {
            let shown = info.keys.iter().map(|key| Need::Read(KeyRange::single(key.clone())));
            client.need(&shown.collect::<Vec<_>>()).await?;
        }
        Ok(Response::new(match info {
            Some(info) => pb::LeaseTimeToLiveResponse {
                header,
                id,
                ttl: info.ttl,
                granted_ttl: info.granted,
                keys: info.keys,
            },
            None => pb::LeaseTimeToLiveResponse { header, id, ttl: -1, granted_ttl: 0, keys: Vec::new() },
        }))
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        let needs = || vec![Need::User, Need::ReadAllLeased];
        let header = convert::now(&self.member);
        let leases = client.read(needs, self.member.lease_list()).await?;
        let leases = leases.into_iter().map(|id| pb::LeaseStatus { id: id.0 }).collect();
        Ok(Response::new(pb::LeaseLeasesResponse { header, leases }))
    }
}

impl<M: MemberApi> Api<M> {
    /// [`Lease::lease_keep_alive`] for any stream of requests.
    pub async fn keep_alive_over<R>(
        &self,
        request: Request<R>,
    ) -> Result<Response<<Self as Lease>::LeaseKeepAliveStream>, Status>
    where
        R: Stream<Item = Result<pb::LeaseKeepAliveRequest, Status>> + Send + Unpin + 'static,
    {
        let credentials = Client::admit(&self.member, &request, OnLearner::Refuse)?.credentials();
        let cut = cut(&self.member, &request);
        let relay = request.extensions().get().cloned();
        let answers = keep_alives(self.clone(), credentials, relay, request.into_inner(), cut);
        Ok(Response::new(answers.boxed()))
    }
}

/// The responses to a batch of renewals. An error is the last, and ends the stream.
pub(super) type Renewed = Vec<Result<pb::LeaseKeepAliveResponse, Status>>;

/// The extension of a stream whose renewals a stand-in can make.
pub(super) trait RenewalRelay: Send + Sync {
    /// The result of the stand-in, or of the member's own attempt `here`.
    fn renew<'a>(&'a self, ids: &'a [LeaseId], here: BoxFuture<'a, Renewed>) -> BoxFuture<'a, Renewed>;
}

/// Answers each request in order. Requests that have arrived meanwhile are renewed together, with one wait for all.
fn keep_alives<M, R>(
    Api { member, budget, connection, .. }: Api<M>,
    credentials: Credentials,
    relay: Option<Arc<dyn RenewalRelay>>,
    mut requests: R,
    cut: impl Future<Output = Refusal> + Send + 'static,
) -> impl Stream<Item = Result<pb::LeaseKeepAliveResponse, Status>> + Send
where
    M: MemberApi,
    R: Stream<Item = Result<pb::LeaseKeepAliveRequest, Status>> + Send + Unpin,
{
    stream! {
        let mut cut = pin!(cut);
        let mut ids = Vec::new();
        let client = Client::new(&member, credentials);
        loop {
            let first = tokio::select! {
                biased;
                refusal = &mut cut => Some(Err(refusal.into())),
                request = requests.next() => request,
            };
            let mut next = first;
            // When the requests end or fail, the stream ends too, after the earlier ones are answered.
            let end = loop {
                match next {
                    Some(Ok(request)) => ids.push(LeaseId(request.id)),
                    Some(Err(status)) => break Some(Err(status)),
                    None => break Some(Ok(())),
                }
                if ids.len() >= member.limits().keep_alive_batch_max {
                    break None;
                }
                match requests.next().now_or_never() {
                    Some(request) => next = request,
                    None => break None,
                }
            };
            while !ids.is_empty() {
                let renewing = async {
                    let (count, _permit) = budget.for_renewals(&connection, ids.len()).await;
                    let here = renew(&client, &ids[..count]).boxed();
                    match &relay {
                        Some(relay) => relay.renew(&ids[..count], here).await,
                        None => here.await,
                    }
                };
                // A renewal may wait for a leader longer than the client wants to: it may ask another member then.
                let renewed = tokio::select! {
                    biased;
                    refusal = &mut cut => vec![Err(refusal.into())],
                    renewed = renewing => renewed,
                };
                ids.drain(..renewed.len().min(ids.len()));
                for response in renewed {
                    let Ok(pb::LeaseKeepAliveResponse { id, ttl, .. }) = response else {
                        yield response;
                        return;
                    };
                    notes::renewed(LeaseId(id), ttl > 0);
                    yield response;
                }
            }
            match end {
                None => {}
                Some(Ok(())) => return,
                Some(Err(status)) => {
                    yield Err(error::from_transport(status, member.limits().message_bytes_max()));
                    return;
                }
            }
        }
    }
}

async fn renew<M: MemberApi>(client: &Client<'_, M>, mut ids: &[LeaseId]) -> Renewed {
    // Take the header before the renewal, so that its revision is never newer than the renewal.
    let header = convert::now(client.member);
    let refused = refused_lease(client, &mut ids).await;
    let renewed = if ids.is_empty() { Ok(Vec::new()) } else { client.member.lease_renew(ids).await };
    let (ttls, refused) = renewed.map_or_else(|refusal| (Vec::new(), Some(refusal)), |ttls| (ttls, refused));
    let responses =
        ids.iter().zip(ttls).map(|(id, ttl)| Ok(pb::LeaseKeepAliveResponse { header, id: id.0, ttl }));
    responses.chain(refused.map(|refusal| Err(refusal.into()))).collect()
}

/// Cuts `ids` at the first lease that the client may not renew, and returns why. Those before it are renewed.
async fn refused_lease<M: MemberApi>(client: &Client<'_, M>, ids: &mut &[LeaseId]) -> Option<Refusal> {
    let needs = |ids: &[LeaseId]| -> Vec<Need> {
        [Need::User].into_iter().chain(ids.iter().map(|id| Need::WriteLeased(*id))).collect()
    };
    let mut refused = client.need(&needs(ids)).await.err()?;
    for at in 0..ids.len() {
        if let Err(refusal) = client.need(&needs(&ids[at..=at])).await {
            refused = refusal;
            *ids = &ids[..at];
            break;
        }
    }
    Some(refused)
}
