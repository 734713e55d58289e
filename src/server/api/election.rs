//! The handlers of etcd's `Election` gRPC service, built on `wait_queue`. The client with the oldest key under an
//! election's name is the leader, and that key's value is the value that the leader proclaims.

use std::pin::pin;

use async_stream::try_stream;
use futures_util::stream::{BoxStream, StreamExt};
use tonic::Status;

use super::{
    Header, WatchStream,
    budget::Reserved,
    client::{Client, OnLearner},
    convert,
    encode::CHUNK_BYTES,
    error,
    queue_keys::{self, Position},
    stream_end::wait_for_close_reason,
    wait_queue::{self, Claim},
};
use crate::{
    error::Refusal,
    types::{KeyRange, KeyValue, LeaseId, Revision},
    watch::{Create, Frame},
    wire::{RawKeyValue, v3electionpb as pb},
};

pub(super) async fn campaign(
    client: Client,
    request: pb::CampaignRequest,
) -> Result<pb::CampaignResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    let pb::CampaignRequest { name, lease, value } = request;
    let claim = Claim {
        name: name.clone(),
        lease: LeaseId(lease),
        value,
        overwrite: true,
        _delays_stop: client.services().claims.subscribe(),
        key_deleted_error: Refusal::NotElected,
    };
    let acquired = wait_queue::acquire(&client, claim).await?;

    let Position { key, created, lease } = acquired.position;
    let leader = Some(pb::LeaderKey { name, key, rev: created.0, lease: lease.0 });
    // As in etcd, the header is that of the transaction that joined the queue, however long the wait was.
    Ok(pb::CampaignResponse { header: Some(convert::response_header(acquired.joined)), leader })
}

pub(super) async fn proclaim(
    client: Client,
    request: pb::ProclaimRequest,
) -> Result<pb::ProclaimResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    let pb::ProclaimRequest { leader, value } = request;
    let proclaimed = async {
        let mut position = parse_position(leader)?;
        // etcd opens a session for each `Proclaim`, which grants a new lease if the request names none. The put then
        // attaches the key to that lease.
        if position.lease == LeaseId(0) {
            position.lease = wait_queue::grant_session_lease(&client).await?;
        }
        queue_keys::put_at(&client, &position, value).await?.ok_or(Refusal::NotElected)
    };
    let header =
        proclaimed.await.map_err(|refusal| client.with_quota_detail(error::without_code(refusal)))?;
    Ok(pb::ProclaimResponse { header: Some(convert::response_header(header)) })
}

pub(super) async fn leader(client: Client, request: pb::LeaderRequest) -> Result<pb::LeaderResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    let (leader, header) =
        queue_keys::read_owner(&client, &request.name).await.map_err(error::without_code)?;
    let Some(leader) = leader else { return Err(error::without_code(Refusal::NobodyElected)) };
    Ok(leader_response(header, RawKeyValue::encode(&leader)))
}

pub(super) async fn observe(
    client: Client,
    request: pb::LeaderRequest,
) -> Result<BoxStream<'static, Result<Reserved<pb::LeaderResponse>, Status>>, Status> {
    client.admit(OnLearner::Refuse)?;
    let is_relayed = None;
    let closing = wait_for_close_reason(&client, is_relayed);
    let leaders = leader_stream(client.clone(), request.name, closing);
    Ok(leaders.map(move |leader| Ok(reserve_value(&client, leader?))).boxed())
}

/// Counts the value in a `LeaderResponse` against the memory budget, if it is large. Observers that receive the same
/// value share one buffer.
fn reserve_value(client: &Client, mut leader: pb::LeaderResponse) -> Reserved<pb::LeaderResponse> {
    let mut reservation = client.reservation();
    if let Some(RawKeyValue(encoded)) = &mut leader.kv
        && encoded.len() > CHUNK_BYTES
    {
        // The shared buffer owns the permit, but stall detection must still count its bytes against this client.
        reservation.externally_held_bytes = encoded.len();
        *encoded = client.services().budget.hold(client.connection(), encoded.clone());
    }
    (leader, Some(Box::new(reservation)))
}

pub(super) async fn resign(client: Client, request: pb::ResignRequest) -> Result<pb::ResignResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    let position = parse_position(request.leader).map_err(error::without_code)?;
    let header = queue_keys::leave(&client, &position).await.map_err(error::without_code)?;
    Ok(pb::ResignResponse { header: Some(convert::response_header(header)) })
}

fn parse_position(leader: Option<pb::LeaderKey>) -> Result<Position, Refusal> {
    let pb::LeaderKey { name: _, key, rev, lease } = leader.ok_or(Refusal::LeaderKeyMissing)?;
    Ok(Position { key, created: Revision(rev), lease: LeaseId(lease) })
}

fn leader_response(header: Header, kv: RawKeyValue) -> pb::LeaderResponse {
    pb::LeaderResponse { header: Some(convert::response_header(header)), kv: Some(kv) }
}

/// Returns the response stream for `Observe`: the election's current leader, each new value that it proclaims, and then
/// the next leader. The stream runs until the client disconnects, or until `closing` resolves to an error.
fn leader_stream(
    client: Client,
    name: bytes::Bytes,
    closing: impl Future<Output = Refusal> + Send + 'static,
) -> impl futures_util::Stream<Item = Result<pb::LeaderResponse, Status>> + Send {
    let leaders = try_stream! {
        loop {
            let (header, leader) = wait_for_leader(&client, &name).await.map_err(error::without_code)?;
            let create = Create::of(KeyRange::single(leader.key.to_vec().into()), header.revision.next());
            // The stream keeps no copy of the value.
            let response = leader_response(header, RawKeyValue::encode(&leader));
            drop(leader);
            yield response;

            let mut watch = queue_keys::open_watch(&client, create).await.map_err(error::without_code)?;
            'while_leader: loop {
                let frame = next_frame(&mut watch).await.map_err(error::without_code)?;
                // The watch's start revision was compacted, so values may be missing. The next round reads the newest.
                if frame.canceled {
                    break 'while_leader;
                }
                for event in frame.events {
                    if event.deleted {
                        break 'while_leader;
                    }
                    let header = Header { revision: frame.revision, ..client.header() };
                    yield leader_response(header, RawKeyValue(event.kv.0));
                }
            }
        }
    };
    async_stream::stream! {
        let mut leaders = pin!(leaders);
        let mut closing = pin!(closing);
        loop {
            let next = tokio::select! {
                biased;
                refusal = &mut closing => Some(Err(refusal.into())),
                next = leaders.next() => next,
            };
            let Some(next) = next else { return };
            let ended = next.is_err();
            yield next;
            if ended {
                return;
            }
        }
    }
}

/// Returns the key-value of the leader of the election `name`, waiting for a leader if there is none. The returned
/// header has a revision at which that key was the leader.
async fn wait_for_leader(client: &Client, name: &[u8]) -> Result<(Header, KeyValue), Refusal> {
    loop {
        let (first, header) = queue_keys::read_owner(client, name).await?;
        if let Some(leader) = first {
            return Ok((header, leader));
        }

        let create =
            Create { no_delete: true, ..Create::of(queue_keys::queue_range(name), header.revision.next()) };
        let mut watch = queue_keys::open_watch(client, create).await?;
        loop {
            let frame = next_frame(&mut watch).await?;
            if frame.canceled {
                break;
            }
            if let Some(leader) = first_put(&frame)? {
                return Ok((Header { revision: leader.modified, ..client.header() }, leader));
            }
        }
    }
}

/// Waits for the next response on an election observer's watch. Fails if the member has stopped, or if the user has
/// lost permission to read the watched keys.
async fn next_frame(watch: &mut WatchStream) -> Result<Frame, Refusal> {
    let frame = watch.frame().await.ok_or(Refusal::Stopped)?;
    if frame.is_revocation() { Err(Refusal::PermissionDenied) } else { Ok(frame) }
}

fn first_put(frame: &Frame) -> Result<Option<KeyValue>, Refusal> {
    let Some(put) = frame.events.iter().find(|event| !event.deleted) else { return Ok(None) };
    let kv = put.kv.decode().map_err(|_| Refusal::Corrupt)?;
    Ok(Some(kv))
}
