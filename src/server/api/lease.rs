//! The handlers of etcd's `Lease` gRPC service. Grants and revocations go through the Raft log; renewals and TTL
//! queries go to the leader. The relay reuses the keep-alive loop to renew through another member.

use std::{pin::pin, sync::Arc};

use async_stream::stream;
use futures_util::{FutureExt, Stream, future::BoxFuture, stream::StreamExt};
use tonic::Status;

use super::{
    Stage,
    client::{Client, OnLearner},
    convert, error, quota,
    receive::Messages,
    stream_end::{IsRelayed, wait_for_close_reason},
    when_woken::WhenWoken,
};
use crate::{
    auth::Need,
    error::Refusal,
    state::{Command, Reply},
    types::{KeyRange, LeaseId},
    wire::etcdserverpb as pb,
};

pub(super) async fn lease_grant(
    client: Client,
    request: pb::LeaseGrantRequest,
) -> Result<pb::LeaseGrantResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    let pb::LeaseGrantRequest { ttl, id } = request;
    client.authorize(&[Need::User]).await?;
    quota::check(client.member(), quota::LEASE_BYTES).await?;

    let id = if id == 0 { client.member().new_lease_id() } else { LeaseId(id) };
    let ttl = ttl.max(client.member().limits().lease_ttl_min);
    let (reply, header) = client.write(Command::LeaseGrant { id, ttl }, &mut client.reservation()).await?;
    let Reply::LeaseGrant { id, ttl } = reply else { return Err(error::internal(error::OTHER_REPLY)) };
    client.usage().record_lease_grant(id);

    let header = Some(convert::response_header(header));
    Ok(pb::LeaseGrantResponse { header, id: id.0, ttl, error: String::new() })
}

pub(super) async fn lease_revoke(
    client: Client,
    request: pb::LeaseRevokeRequest,
) -> Result<pb::LeaseRevokeResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    client.authorize(&[Need::User]).await?;
    let id = LeaseId(request.id);
    let (reply, header) = client.write(Command::LeaseRevoke { id }, &mut client.reservation()).await?;
    let Reply::LeaseRevoke = reply else { return Err(error::internal(error::OTHER_REPLY)) };
    Ok(pb::LeaseRevokeResponse { header: Some(convert::response_header(header)) })
}

pub(super) async fn lease_time_to_live(
    client: Client,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    let pb::LeaseTimeToLiveRequest { id, keys } = request;
    client.authorize(&[Need::User]).await?;

    // Take the header before the read. A client that watches the keys from that revision on then misses
    // nothing.
    let header = Some(convert::response_header(client.header()));
    // Only the leader knows the time that is left.
    let from_leader = client.unless_cut_off(client.member().lease_info(LeaseId(id), keys));
    let lookup = client.time_stage(Stage::Confirm, from_leader);
    // Reading a lease's time to live needs no permission. Reading its keys does.
    let info = client
        .read(|| if keys { vec![Need::ReadLeased(LeaseId(id))] } else { Vec::new() }, |_| lookup)
        .await?;
    let Some(info) = info else {
        return Ok(pb::LeaseTimeToLiveResponse { header, id, ttl: -1, granted_ttl: 0, keys: Vec::new() });
    };

    // Keys may have been attached since the check, so check again. etcd would return them unchecked.
    if client.member().auth_revision().is_some() {
        let key_needs: Vec<_> =
            info.keys.iter().map(|key| Need::Read(KeyRange::single(key.clone()))).collect();
        client.authorize(&key_needs).await?;
    }
    Ok(pb::LeaseTimeToLiveResponse { header, id, ttl: info.ttl, granted_ttl: info.granted, keys: info.keys })
}

pub(super) async fn lease_leases(
    client: Client,
    _: pb::LeaseLeasesRequest,
) -> Result<pb::LeaseLeasesResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    let header = Some(convert::response_header(client.header()));
    let ids = client.read(|| vec![Need::User, Need::ReadAllLeased], |_| client.member().lease_list()).await?;
    let leases = ids.into_iter().map(|id| pb::LeaseStatus { id: id.0 }).collect();
    Ok(pb::LeaseLeasesResponse { header, leases })
}

pub(super) async fn lease_keep_alive(
    client: Client,
    requests: Messages<pb::LeaseKeepAliveRequest>,
) -> Result<Messages<pb::LeaseKeepAliveResponse>, Status> {
    keep_alive_with(client, requests, None, Arc::new(|client, ids| renew(client, ids).boxed()))
}

/// The responses to a batch of lease renewals, in request order. An error can only be the last element, and closes the
/// keep-alive stream.
pub(crate) type Renewed = Vec<Result<pb::LeaseKeepAliveResponse, Status>>;

/// A function that renews one batch of leases: [`renew`], or the relay's wrapper around it.
pub(crate) type Renew =
    Arc<dyn for<'a> Fn(&'a Client, &'a [LeaseId]) -> BoxFuture<'a, Renewed> + Send + Sync>;

/// Serves a `LeaseKeepAlive` stream, using `renew` for each batch of leases. While `is_relayed` returns `true`, the
/// relay serves the renewals, so the stream stays open without a local leader.
pub(crate) fn keep_alive_with(
    client: Client,
    requests: Messages<pb::LeaseKeepAliveRequest>,
    is_relayed: Option<IsRelayed>,
    renew: Renew,
) -> Result<Messages<pb::LeaseKeepAliveResponse>, Status> {
    client.admit(OnLearner::Refuse)?;
    let closing = wait_for_close_reason(&client, is_relayed);
    Ok(keep_alive_stream(client, renew, requests, closing).boxed())
}

/// What follows a batch of renewals on a keep-alive stream.
enum AfterBatch {
    /// The client may send more requests.
    Continue,
    /// The client has half-closed the stream.
    End,
    Fail(Status),
}

/// Appends to `ids` the lease of the request `first`, and those of the `requests` that have already arrived, up to
/// `batch_max` in all. Does not wait.
fn read_batch(
    first: Option<Result<pb::LeaseKeepAliveRequest, Status>>,
    requests: &mut WhenWoken<Messages<pb::LeaseKeepAliveRequest>>,
    batch_max: usize,
    ids: &mut Vec<LeaseId>,
) -> AfterBatch {
    let mut next = first;
    loop {
        match next {
            Some(Ok(request)) => ids.push(LeaseId(request.id)),
            Some(Err(status)) => return AfterBatch::Fail(status),
            None => return AfterBatch::End,
        }
        if ids.len() >= batch_max {
            return AfterBatch::Continue;
        }
        match requests.next().now_or_never() {
            Some(request) => next = request,
            None => return AfterBatch::Continue,
        }
    }
}

/// Returns the responses of a keep-alive stream, in request order. Requests that have already arrived are renewed as
/// one batch. The stream fails when `closing` resolves.
fn keep_alive_stream(
    client: Client,
    renew: Renew,
    requests: Messages<pb::LeaseKeepAliveRequest>,
    closing: impl Future<Output = Refusal> + Send + 'static,
) -> impl Stream<Item = Result<pb::LeaseKeepAliveResponse, Status>> + Send {
    stream! {
        let closing = pin!(closing.into_stream());
        let mut closing = WhenWoken::new(closing);
        let mut requests = WhenWoken::new(requests);
        let mut ids = Vec::new();
        let member = client.member();
        let budget = &client.services().budget;
        loop {
            let first = tokio::select! {
                biased;
                Some(refusal) = closing.next() => Some(Err(refusal.into())),
                request = requests.next() => request,
            };
            let after_batch = read_batch(first, &mut requests, member.limits().keep_alive_batch_max, &mut ids);

            // The memory budget may cover only a part of the batch at a time.
            while !ids.is_empty() {
                let renewing = async {
                    let (count, _permit) = budget.for_renewals(client.connection(), ids.len()).await;
                    renew(&client, &ids[..count]).await
                };
                // A renewal may wait long for a leader. Failing the stream lets the client try another member.
                let renewed = tokio::select! {
                    biased;
                    Some(refusal) = closing.next() => vec![Err(refusal.into())],
                    renewed = renewing => renewed,
                };
                ids.drain(..renewed.len().min(ids.len()));
                for response in renewed {
                    let Ok(pb::LeaseKeepAliveResponse { id, ttl, .. }) = response else {
                        yield response;
                        return;
                    };
                    client.usage().record_lease_renewal(LeaseId(id), ttl > 0);
                    yield response;
                }
            }

            // When the requests end or fail, the stream ends too, after the responses to the earlier ones.
            match after_batch {
                AfterBatch::Continue => {}
                AfterBatch::End => return,
                AfterBatch::Fail(status) => {
                    yield Err(error::from_transport(status, member.limits().message_bytes_max()));
                    return;
                }
            }
        }
    }
}

/// Renews the leases `ids` through this member, stopping at the first one that the client has no permission to renew.
pub(crate) async fn renew(client: &Client, mut ids: &[LeaseId]) -> Renewed {
    // Take the header before the renewal, so that its revision is never newer than the renewal.
    let header = Some(convert::response_header(client.header()));
    let denied = truncate_at_denied_lease(client, &mut ids).await;

    let renewed = if ids.is_empty() { Ok(Vec::new()) } else { client.member().lease_renew(ids).await };
    let ttls = match renewed {
        Ok(ttls) => ttls,
        Err(refusal) => return vec![Err(refusal.into())],
    };

    let responses =
        ids.iter().zip(ttls).map(|(id, ttl)| Ok(pb::LeaseKeepAliveResponse { header, id: id.0, ttl }));
    let last_error = denied.map(|refusal| Err(refusal.into()));
    responses.chain(last_error).collect()
}

/// Checks the client's permission to renew `ids`. If a lease is denied, truncates `ids` to the leases before it, which
/// can still be renewed, and returns the error.
async fn truncate_at_denied_lease(client: &Client, ids: &mut &[LeaseId]) -> Option<Refusal> {
    let Err(batch_refusal) = client.authorize(&renewal_needs(ids)).await else { return None };

    // The check of the whole batch does not say which lease was denied.
    for position in 0..ids.len() {
        if let Err(refusal) = client.authorize(&renewal_needs(&ids[position..=position])).await {
            *ids = &ids[..position];
            return Some(refusal);
        }
    }
    Some(batch_refusal)
}

/// Returns the permissions that a client needs to renew the leases `ids`.
fn renewal_needs(ids: &[LeaseId]) -> Vec<Need> {
    let per_lease = ids.iter().map(|id| Need::WriteLeased(*id));
    std::iter::once(Need::User).chain(per_lease).collect()
}
