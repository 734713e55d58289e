//! Serves the calls that are frequent or may have large responses, without tonic's server. `encode` makes their responses.

use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture};
use http_body_util::{BodyExt as _, Full};
use prost::Message;
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    codec::{Codec as _, CompressionEncoding, Decoder},
    codegen::{Body as HttpBody, StdError, http},
};

use super::{
    Api, MemberApi, WatchClient,
    budget::{Pace, Permit, UNCOUNTED_BYTES_MAX},
    detour::Answering,
    encode::{Encoder, PIECE_BYTES, Split, unread_bytes},
    meter::{Metered, PREFIX_BYTES, unframed},
    mirror::Mirror,
    observe::notes,
};
use crate::{
    auth::codec::{Field, take_field},
    server::net::http2::COMPRESSION,
    sync::lock,
    wire::{
        codec::{Codec, Raw, txn_status},
        etcdserverpb::{self as pb, kv_server::Kv as _, lease_server::Lease as _},
        nested::decode_txn,
        v3electionpb::{CampaignRequest, LeaderRequest, election_server::Election as _},
        v3lockpb::{LockRequest, lock_server::Lock as _},
    },
};

/// Names the compressions that a client can read.
pub(super) static ACCEPTED: http::HeaderName = http::HeaderName::from_static("grpc-accept-encoding");

/// The message of a request.
trait Asked: Message + Clone + Default + 'static {
    fn from_bytes(bytes: Bytes) -> Result<Self, Status> {
        Self::decode(bytes).map_err(|error| Status::internal(error.to_string()))
    }

    /// About how much more memory than `bytes` the decoded message takes.
    fn expansion(_bytes: &[u8]) -> usize {
        0
    }
}

impl Asked for pb::RangeRequest {}
impl Asked for pb::PutRequest {}
impl Asked for pb::DeleteRangeRequest {}
impl Asked for pb::LeaseTimeToLiveRequest {}
impl Asked for pb::LeaseLeasesRequest {}
impl Asked for LeaderRequest {}
impl Asked for LockRequest {}
impl Asked for CampaignRequest {}

impl Asked for pb::TxnRequest {
    fn from_bytes(bytes: Bytes) -> Result<Self, Status> {
        decode_txn(bytes).map_err(txn_status)
    }

    /// An operation may have two bytes on the wire.
    fn expansion(bytes: &[u8]) -> usize {
        const OPERATION_BYTES: usize = 400;
        const REQUEST_TXN: u64 = 4;
        let (mut operations, mut next, mut nested) = (0, Some(bytes), Vec::new());
        while let Some(mut txn) = next {
            while let Some(field) = take_field(&mut txn) {
                operations += 1;
                let (2 | 3, Field::Bytes(mut operation)) = field else { continue };
                while let Some(field) = take_field(&mut operation) {
                    if let (REQUEST_TXN, Field::Bytes(inner @ [_, ..])) = field {
                        nested.push(inner);
                    }
                }
            }
            next = nested.pop();
        }
        operations * OPERATION_BYTES
    }
}

/// The body of a request.
pub(super) trait Incoming:
    HttpBody<Data = Bytes, Error: Into<StdError> + Send + 'static> + Send + Unpin + 'static
{
}

impl<B: HttpBody<Data = Bytes, Error: Into<StdError> + Send + 'static> + Send + Unpin + 'static> Incoming
    for B
{
}

type Outcome = Result<http::Response<Body>, Status>;

/// A method of [`Api`] that takes one message and returns one.
type Handler<M, Q, A> = for<'a> fn(&'a Api<M>, Request<Q>) -> BoxFuture<'a, Result<Response<A>, Status>>;

pub(super) type Route<M, B> = fn(Arc<Api<M>>, http::Request<Metered<B>>) -> Answering;

/// What serves a request. None leaves it to tonic, which also refuses an unknown compression.
pub(super) fn route<M: MemberApi, B: Incoming>(request: &http::Request<B>) -> Option<Route<M, B>> {
    if request.headers().get(&COMPRESSION).is_some_and(|name| name != "gzip" && name != "identity") {
        return None;
    }
    Some(match request.uri().path() {
        "/etcdserverpb.KV/Range" => |api, request| boxed(unary(api, request, |api, asked| api.range(asked))),
        "/etcdserverpb.KV/Put" => |api, request| boxed(unary(api, request, |api, asked| api.put(asked))),
        "/etcdserverpb.KV/Txn" => |api, request| boxed(unary(api, request, |api, asked| api.txn(asked))),
        "/etcdserverpb.KV/DeleteRange" => {
            |api, request| boxed(unary(api, request, |api, asked| api.delete_range(asked)))
        }
        "/etcdserverpb.KV/RangeStream" => |api, request| boxed(range_stream(api, request)),
        "/etcdserverpb.Watch/Watch" => |api, request| boxed(watch(api, request)),
        "/etcdserverpb.Lease/LeaseTimeToLive" => {
            |api, request| boxed(whole(api, request, |api, asked| api.lease_time_to_live(asked)))
        }
        "/etcdserverpb.Lease/LeaseLeases" => {
            |api, request| boxed(whole(api, request, |api, asked| api.lease_leases(asked)))
        }
        "/v3electionpb.Election/Leader" => {
            |api, request| boxed(whole(api, request, |api, asked| api.leader(asked)))
        }
        "/v3electionpb.Election/Observe" => |api, request| boxed(observe(api, request)),
        "/v3lockpb.Lock/Lock" if is_compressed(request.headers()) => {
            |api, request| boxed(waiting(api, request, |api, asked| api.lock(asked)))
        }
        "/v3electionpb.Election/Campaign" if is_compressed(request.headers()) => {
            |api, request| boxed(waiting(api, request, |api, asked| api.campaign(asked)))
        }
        _ => return None,
    })
}

fn boxed(outcome: impl Future<Output = Outcome> + Send + 'static) -> Answering {
    outcome.map(|outcome| Ok(outcome.unwrap_or_else(Status::into_http))).boxed()
}

fn accepts_gzip(headers: &http::HeaderMap) -> bool {
    let accepted = headers.get(&ACCEPTED).and_then(|names| names.to_str().ok());
    accepted.is_some_and(|names| names.split(',').any(|name| name.trim() == "gzip"))
}

fn encoder<M>(api: &Api<M>, headers: &http::HeaderMap) -> Encoder {
    Encoder {
        budget: api.budget.clone(),
        connection: api.connection.clone(),
        compresses: accepts_gzip(headers),
    }
}

pub(super) fn is_compressed(headers: &http::HeaderMap) -> bool {
    headers.get(&COMPRESSION).is_some_and(|name| name == "gzip")
}

fn messages<D: Decoder<Error = Status> + Send + 'static>(
    request: http::Request<impl Incoming>,
    decoder: D,
    bytes_max: usize,
) -> http::Request<Streaming<D::Item>> {
    let encoding = is_compressed(request.headers()).then_some(CompressionEncoding::Gzip);
    request.map(|body| Streaming::new_request(decoder, body, encoding, Some(bytes_max)))
}

async fn only_message(
    request: http::Request<impl Incoming>,
    bytes_max: usize,
) -> Result<http::Request<Bytes>, Status> {
    let mut request = messages(request, Raw, bytes_max);
    let message =
        request.body_mut().message().await?.ok_or_else(|| Status::internal("Missing request message."))?;
    request.body_mut().trailers().await?;
    Ok(request.map(|_| message))
}

/// The message of a compressed request. One that finds no room is dropped, and decompressed again when there is some.
async fn decompressed<M: MemberApi, Q: Asked>(
    api: &Api<M>,
    mut request: http::Request<Metered<impl Incoming>>,
) -> Result<(http::Request<Bytes>, Permit), Status> {
    let (bytes_max, mut framed) = (api.member.limits().message_bytes_max(), Vec::new());
    while let Some(frame) = request.body_mut().frame().await {
        framed.extend_from_slice(&frame.map_err(Status::from_error)?.into_data().unwrap_or_default());
        let length = framed.get(1..PREFIX_BYTES).map_or(0, |mut length| length.get_u32() as usize);
        if length > bytes_max || framed.len() > PREFIX_BYTES + length {
            break;
        }
    }
    let (request, pool) = (request.map(|_| Full::new(Bytes::from(framed))), &api.budget.operations);
    let first = only_message(request.clone(), bytes_max).await?;
    let bytes = first.body().len() + Q::expansion(first.body());
    if let Some(permit) = pool.try_acquire(&api.connection, bytes) {
        return Ok((first, permit));
    }
    drop(first);
    let permit = pool.acquire("", &api.connection, bytes).await;
    Ok((only_message(request, bytes_max).await?, permit))
}

/// The only message of a request, with the permit for what decompression and decoding have added to its size.
async fn message<M: MemberApi, Q: Asked>(
    api: &Api<M>,
    mut request: http::Request<Metered<impl Incoming>>,
) -> Result<(Request<Q>, Option<Permit>), Status> {
    let (bytes_max, mut permit) = (api.member.limits().message_bytes_max(), None);
    let whole = request.body_mut().whole().await.map_err(Status::from_error)?;
    let request = if let Some(message) = whole.and_then(|whole| unframed(whole, bytes_max)) {
        request.map(|_| message)
    } else if is_compressed(request.headers()) {
        let (request, held) = Box::pin(decompressed::<M, Q>(api, request)).await?;
        permit = Some(held);
        request
    } else {
        Box::pin(only_message(request, bytes_max)).await?
    };
    if permit.is_none()
        && let bytes = Q::expansion(request.body())
        && bytes >= UNCOUNTED_BYTES_MAX.get()
    {
        permit = Some(Box::pin(api.budget.operations.acquire("", &api.connection, bytes)).await);
    }
    let (head, bytes) = request.into_parts();
    Ok((Request::from_http(http::Request::from_parts(head, Q::from_bytes(bytes)?)), permit))
}

async fn unary<M: MemberApi, Q: Asked, A: Split>(
    api: Arc<Api<M>>,
    request: http::Request<Metered<impl Incoming>>,
    handler: Handler<M, Q, A>,
) -> Outcome {
    let compresses = accepts_gzip(request.headers());
    let (request, _permit) = message(&api, request).await?;
    Ok(Encoder::unary(&api.budget, &api.connection, compresses, handler(&api, request).await?))
}

/// Serves a compressed call that waits for other clients. Meanwhile it holds only its real size, and none that others wait for.
async fn waiting<M: MemberApi, Q: Asked, A: Split>(
    api: Arc<Api<M>>,
    request: http::Request<Metered<impl Incoming>>,
    handler: Handler<M, Q, A>,
) -> Outcome {
    let compresses = accepts_gzip(request.headers());
    let request = message::<M, Q>(&api, request).await?.0;
    let _permit = api.budget.borrow(&api.connection, request.get_ref().encoded_len())?;
    Ok(Encoder::unary(&api.budget, &api.connection, compresses, handler(&api, request).await?))
}

/// Serves a read whose response is made as a whole. If that finds no room, it is dropped, and made again when there is some.
async fn whole<M: MemberApi, Q: Asked, A: Split>(
    api: Arc<Api<M>>,
    request: http::Request<Metered<impl Incoming>>,
    handler: Handler<M, Q, A>,
) -> Outcome {
    let (compresses, mut charge) = (accepts_gzip(request.headers()), api.budget.open(api.connection.clone()));
    let (request, _permit) = message::<M, Q>(&api, request).await?;
    let (metadata, extensions, asked) = request.into_parts();
    let read = || handler(&api, Request::from_parts(metadata.clone(), extensions.clone(), asked.clone()));
    let mut response = read().await?.into_inner();
    if let bytes = response.encoded_len()
        && !charge.try_reserve(bytes)
    {
        drop(response);
        charge.reserve(&notes::known_user(), bytes).await;
        response = read().await?.into_inner();
    }
    Ok(Encoder::unary(&api.budget, &api.connection, compresses, charge.attach(response)))
}

async fn range_stream<M: MemberApi>(
    api: Arc<Api<M>>,
    request: http::Request<Metered<impl Incoming>>,
) -> Outcome {
    let encoder = encoder(&api, request.headers());
    let chunks = api.range_chunks(message(&api, request).await?.0).await?;
    Ok(encoder.body(
        http::HeaderMap::new(),
        chunks.map_ok(|(chunk, charge)| (chunk, Some(Box::new(charge)))),
        None,
    ))
}

async fn watch<M: MemberApi>(
    api: Arc<Api<M>>,
    mut request: http::Request<Metered<impl Incoming>>,
) -> Outcome {
    let (encoder, pace) = (encoder(&api, request.headers()), Pace::new(&api.connection));
    let client =
        Arc::new(WatchClient { pace: pace.clone(), user: Default::default(), sources: Default::default() });
    request.extensions_mut().insert(client.clone());
    let mut requests = Request::from_http(
        messages(request, Codec::<(), _>::default().decoder(), api.member.limits().message_bytes_max())
            .map(|requests| requests.boxed()),
    );
    let mirror = Mirror::attach(&api, &client, &mut requests);
    let responses = api.watch_over(requests).await?.into_inner();
    let charged = responses.map_ok(move |response| {
        let charge = response.events.iter().any(|event| unread_bytes(event).is_some()).then(|| {
            let mut charge = api.budget.open(api.connection.clone());
            charge.placeholders =
                Some(lock(&client.sources).pop_front().expect("placeholders have no source"));
            Box::new(charge)
        });
        (response, charge)
    });
    let responses = match mirror {
        Some(mirror) => mirror.responses(charged.boxed()),
        None => charged.boxed(),
    };
    Ok(encoder.body(http::HeaderMap::new(), responses, Some(pace)))
}

async fn observe<M: MemberApi>(api: Arc<Api<M>>, request: http::Request<Metered<impl Incoming>>) -> Outcome {
    let encoder = encoder(&api, request.headers());
    let leaders = api.observe(message(&api, request).await?.0).await?.into_inner();
    let held = leaders.map_ok(move |mut leader| {
        let mut charge = api.budget.open(api.connection.clone());
        if let Some(kv) = leader.kv.as_mut().filter(|kv| kv.0.len() > PIECE_BYTES) {
            (charge.held_elsewhere, kv.0) = (kv.0.len(), api.budget.hold(&api.connection, kv.0.clone()));
        }
        (leader, Some(Box::new(charge)))
    });
    Ok(encoder.body(http::HeaderMap::new(), held, None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusual_requests_are_left_to_tonic() {
        let put = pb::PutRequest { key: "k".into(), ..Default::default() };
        let usual = [&[0, 0, 0, 0, 3], &put.encode_to_vec()[..]].concat();
        assert_eq!(unframed(usual.clone().into(), 3), Some(put.encode_to_vec().into()));
        let compressed = [&[1], &usual[1..]].concat();
        for (body, bytes_max) in
            [(usual.repeat(2), 99), (usual[..7].to_vec(), 99), (vec![0], 99), (compressed, 99), (usual, 2)]
        {
            assert_eq!(unframed(body.into(), bytes_max), None);
        }
    }

    #[test]
    fn nested_operations_count() {
        let inner = pb::TxnRequest { failure: vec![pb::RequestOp::default(); 9], ..Default::default() };
        let success = vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestTxn(inner)) }; 10];
        assert_eq!(
            pb::TxnRequest::expansion(&pb::TxnRequest { success, ..Default::default() }.encode_to_vec()),
            100 * 400
        );
    }
}
