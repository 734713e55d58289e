//! Adapters for the shapes of a gRPC call: unary, server-streaming and bidirectional. Each reads the request, runs a
//! handler on it, and encodes the response. The `methods` table pairs each handler with one of these adapters.

use std::sync::Arc;

use futures_util::{FutureExt as _, TryFutureExt as _, TryStreamExt as _, future::BoxFuture};
use http_body_util::Full;
use prost::Message;
use tonic::{Status, body::Body};

use super::{
    Stage, WatchClient,
    budget::Reserved,
    client::Client,
    encode::{Encoder, Split},
    error,
    receive::{Messages, RequestBody, RequestMessage},
};
use crate::wire::{RawKeyValue, etcdserverpb as pb, grpc::split_path};

/// A future of the HTTP response to a gRPC call, which resolves once the headers are ready. If the call failed, the
/// gRPC status is in the headers.
pub(crate) type Responding = BoxFuture<'static, http::Response<Body>>;

/// An incoming gRPC call whose request body has not been read yet.
pub(crate) struct Call {
    pub client: Client,
    pub head: http::request::Parts,
    pub body: RequestBody,
    /// The server for Kontiki's own `kontikipb` services. Set only if the call is for one of them.
    pub(super) own: Option<Arc<dyn OwnServices>>,
}

/// Serves Kontiki's own gRPC services (package `kontikipb`), which need more access to the member than
/// [`LocalMember`](super::LocalMember) offers.
pub(crate) trait OwnServices: Send + Sync {
    /// Serves a request for the `kontikipb` service named `service`. Returns `None` if there is no such service.
    fn serve(
        self: Arc<Self>,
        service: &str,
        client: Client,
        request: http::Request<Body>,
    ) -> Option<Responding>;
}

impl Call {
    /// Splits the call into the request body and the response encoder. As in etcd, the response is compressed only if
    /// the request was.
    pub fn open(self) -> (RequestBody, Encoder) {
        let compresses = self.body.is_compressed && self.accepts_gzip();
        (self.body, Encoder { client: self.client, compresses })
    }

    /// Returns whether the client lists gzip among the compression formats that it accepts.
    fn accepts_gzip(&self) -> bool {
        let accepted = self.head.headers.get(&ACCEPTED).and_then(|names| names.to_str().ok());
        accepted.is_some_and(|names| names.split(',').any(|name| name.trim() == "gzip"))
    }

    /// Converts the call back into an HTTP request with an undecoded body, for a server that does its own decoding.
    pub fn into_request(self) -> http::Request<Body> {
        http::Request::from_parts(self.head_to_pass_on(), Body::new(self.body.metered))
    }

    /// Buffers the body and returns a copy of the HTTP request, so that the call can still be served locally
    /// afterwards. Returns `None` if the message exceeds the size limit.
    pub async fn copy_request(&mut self) -> Result<Option<http::Request<Body>>, Status> {
        let Some(bytes) = self.body.metered.buffer().await? else { return Ok(None) };
        let body = Body::new(Full::new(bytes));
        Ok(Some(http::Request::from_parts(self.head_to_pass_on(), body)))
    }

    fn head_to_pass_on(&self) -> http::request::Parts {
        let mut head = self.head.clone();
        // The server that gets the request must not compress the response to an uncompressed request either.
        if !self.body.is_compressed {
            head.headers.remove(&ACCEPTED);
        }
        head
    }
}

/// The request header that lists the compression formats that the client accepts.
static ACCEPTED: http::HeaderName = http::HeaderName::from_static("grpc-accept-encoding");

/// Boxes a response future, converting an error status into a gRPC error response.
pub(crate) fn responding(
    response: impl Future<Output = Result<http::Response<Body>, Status>> + Send + 'static,
) -> Responding {
    response.map(|response| response.unwrap_or_else(Status::into_http)).boxed()
}

/// Encodes `message` up front, and returns it without a memory reservation. `RawKeyValue` serves as the wrapper for any
/// message type, because it encodes to exactly the bytes that it holds.
fn encoded(message: impl Message) -> Reserved<RawKeyValue> {
    (RawKeyValue(message.encode_to_vec().into()), None)
}

/// Serves a unary call whose response is small enough to need no memory reservation.
pub(super) fn unary<Q: RequestMessage + 'static, A: Message + 'static, F>(
    call: Call,
    handler: fn(Client, Q) -> F,
) -> Responding
where
    F: Future<Output = Result<A, Status>> + Send + 'static,
{
    large_unary(call, move |client, request| handler(client, request).map_ok(encoded))
}

/// Serves a unary call whose response may be large. Values that do not fit in memory are read from the backend as the
/// client consumes the response.
pub(super) fn large_unary<Q: RequestMessage + 'static, A: Split, F>(
    call: Call,
    handler: impl FnOnce(Client, Q) -> F + Send + 'static,
) -> Responding
where
    F: Future<Output = Result<Reserved<A>, Status>> + Send + 'static,
{
    let (body, encoder) = call.open();
    responding(async move {
        let (request, _permit) = body.message(&encoder.client).await?;
        let response = handler(encoder.client.clone(), request).await?;
        Ok(encoder.unary(response))
    })
}

/// Serves a unary read whose response must be built in full. If the memory budget can't hold the response, this drops
/// it, waits for memory, and runs the handler again.
pub(super) fn buffered_unary<Q: RequestMessage + Clone + Sync + 'static, A: Split, F>(
    call: Call,
    handler: fn(Client, Q) -> F,
) -> Responding
where
    F: Future<Output = Result<A, Status>> + Send + 'static,
{
    let (body, encoder) = call.open();
    responding(async move {
        let client = &encoder.client;
        let mut reservation = encoder.client.reservation();
        let (request, _permit) = body.message::<Q>(client).await?;
        let mut response = handler(client.clone(), request.clone()).await?;

        let bytes = response.encoded_len();
        if !reservation.try_reserve(bytes) {
            drop(response);
            let who = client.who().await?;
            client.time_stage(Stage::Read, reservation.reserve(&who.user, bytes)).await;
            response = handler(client.clone(), request).await?;
        }
        Ok(encoder.unary(reservation.attach(response)))
    })
}

/// Serves a unary call that may block on other clients, such as `Lock`. While it blocks, a compressed request holds
/// only its decoded size, in a pool that no other request waits for.
pub(super) fn blocking_unary<Q: Message + Default + 'static, A: Message + 'static, F>(
    call: Call,
    handler: fn(Client, Q) -> F,
) -> Responding
where
    F: Future<Output = Result<A, Status>> + Send + 'static,
{
    let (body, encoder) = call.open();
    responding(async move {
        let client = encoder.client.clone();
        let is_compressed = body.is_compressed;
        let (request, decoding_permit) = body.message::<Q>(&client).await?;
        // Other requests wait for the pool that this permit is from.
        drop(decoding_permit);

        let _permit = if is_compressed {
            Some(client.services().budget.borrow(client.connection(), request.encoded_len())?)
        } else {
            None
        };
        let response = handler(client, request).await?;
        Ok(encoder.unary(encoded(response)))
    })
}

/// Serves a server-streaming call: one request, and a stream of responses.
pub(super) fn server_stream<Q: RequestMessage + 'static, A: Split, F>(
    call: Call,
    handler: fn(Client, Q) -> F,
) -> Responding
where
    F: Future<Output = Result<Messages<Reserved<A>>, Status>> + Send + 'static,
{
    let (body, encoder) = call.open();
    responding(async move {
        let (request, decoding_permit) = body.message(&encoder.client).await?;
        drop(decoding_permit);
        let responses = handler(encoder.client.clone(), request).await?;
        Ok(encoder.stream(responses, None))
    })
}

/// Serves a bidirectional streaming call whose responses are small enough to need no memory reservation.
pub(crate) fn bidi_stream<Q: Message + Default + 'static, A: Split, F>(
    call: Call,
    handler: impl FnOnce(Client, Messages<Q>) -> F,
) -> Responding
where
    F: Future<Output = Result<Messages<A>, Status>> + Send + 'static,
{
    let (body, encoder) = call.open();
    let responses = handler(encoder.client.clone(), body.messages(&encoder.client));
    responding(async move {
        let unreserved = responses.await?.map_ok(|message| (message, None));
        Ok(encoder.stream(unreserved, None))
    })
}

/// Serves a bidirectional `Watch` call. The encoder reports how fast the client reads the responses, so that the watch
/// hub can adapt to it.
pub(crate) fn watch_stream<F>(
    call: Call,
    handler: impl FnOnce(Client, Arc<WatchClient>, Messages<pb::WatchRequest>) -> F,
) -> Responding
where
    F: Future<Output = Result<Messages<Reserved<pb::WatchResponse>>, Status>> + Send + 'static,
{
    let (body, encoder) = call.open();
    let watcher = WatchClient::over(encoder.client.connection());
    let pace = watcher.pace.clone();
    let responses = handler(encoder.client.clone(), watcher, body.messages(&encoder.client));
    responding(async move { Ok(encoder.stream(responses.await?, pace)) })
}

/// Passes a call to one of Kontiki's own `kontikipb` services, or responds that the service is unknown.
pub(super) fn own(mut call: Call) -> Responding {
    let uri = call.head.uri.clone();
    let own = call.own.take();
    let client = call.client.clone();
    let (service, _) = split_path(uri.path());
    if let Some(own) = own
        && let Some(response) = own.serve(service, client, call.into_request())
    {
        return response;
    }
    refuse(error::unknown_service(service))
}

pub(super) fn refuse(status: Status) -> Responding {
    responding(std::future::ready(Err(status)))
}
