//! Defines [`Api`], which calls a member's gRPC router in-process with typed protobuf messages. It encodes each request
//! and decodes each response, so a call runs the same code as a request from the network.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, future::BoxFuture};
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use prost::Message;
use tonic::{Request, Response, Status, body::Body};

use super::{grpc::Grpc, member_api::MemberApi, stages::current_trace};
use crate::{
    server::api::{BodyMemory, Connection, Messages, PerConnection, encoded_messages, response_messages},
    wire::{
        etcdserverpb as pb,
        grpc::{COMPRESSION, framed},
    },
};

/// Implements tonic's server traits for all of etcd's gRPC services, on behalf of one client connection to a member.
/// Each call is encoded and passed to the member's gRPC router, like a request from the network.
#[derive(Clone, Debug)]
pub struct Api<M>(pub(crate) Destination<M>);

// `Api` implemented these traits in release 0.4, so they are kept for compatibility.
impl<M: std::panic::UnwindSafe> std::panic::UnwindSafe for Api<M> {}
impl<M: std::panic::RefUnwindSafe> std::panic::RefUnwindSafe for Api<M> {}

/// A callback that sends an encoded gRPC request over a network. Its future resolves when the response headers arrive.
pub type SendRequest = Arc<
    dyn Fn(http::Request<Body>) -> BoxFuture<'static, Result<http::Response<Body>, Status>> + Send + Sync,
>;

/// Where an [`Api`] sends its encoded gRPC requests: to an in-process router, or over a simulated network.
#[derive(Clone)]
pub(crate) enum Destination<M> {
    Router(Grpc<M>),
    /// A callback that sends requests to the client port of a simulated member.
    #[allow(dead_code, reason = "only the simulator's build has such ports")]
    Port(SendRequest),
}

impl<M> fmt::Debug for Destination<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Grpc").finish_non_exhaustive()
    }
}

impl<M: MemberApi> PerConnection for Api<M> {
    fn over(&self, connection: &Connection) -> Self {
        match &self.0 {
            Destination::Router(grpc) => Self(Destination::Router(grpc.over(connection))),
            Destination::Port(_) => self.clone(),
        }
    }
}

impl<M: MemberApi> Api<M> {
    /// Creates an `Api` whose calls are served in-process by `member`.
    pub fn new(member: M) -> Self {
        Self(Destination::Router(Grpc::new(member)))
    }

    /// Opens a watch stream like the gRPC method `Watch::watch`, but accepts any `Stream` of requests, not only tonic's
    /// `Streaming`.
    pub async fn watch_over<R>(
        &self,
        request: Request<R>,
    ) -> Result<Response<Messages<pb::WatchResponse>>, Status>
    where
        R: Stream<Item = Result<pb::WatchRequest, Status>> + Send + Unpin + 'static,
    {
        self.responses("/etcdserverpb.Watch/Watch", request.map(stream_body)).await
    }

    /// Opens a keep-alive stream like the gRPC method `Lease::lease_keep_alive`, but accepts any `Stream` of requests,
    /// not only tonic's `Streaming`.
    pub async fn keep_alive_over<R>(
        &self,
        request: Request<R>,
    ) -> Result<Response<Messages<pb::LeaseKeepAliveResponse>>, Status>
    where
        R: Stream<Item = Result<pb::LeaseKeepAliveRequest, Status>> + Send + Unpin + 'static,
    {
        self.responses("/etcdserverpb.Lease/LeaseKeepAlive", request.map(stream_body)).await
    }

    /// Calls the gRPC method at `path`, and returns its stream of decoded responses.
    pub(super) async fn responses<A: Message + Default + 'static>(
        &self,
        path: &'static str,
        request: Request<Body>,
    ) -> Result<Response<Messages<A>>, Status> {
        let body = self.send(path, request).await?;
        Ok(Response::new(response_messages(body, usize::MAX).boxed()))
    }

    /// Calls the unary gRPC method at `path`, and returns the response message without decoding it.
    pub(super) async fn response(&self, path: &'static str, request: Request<Body>) -> Result<Bytes, Status> {
        let mut messages = encoded_messages(self.send(path, request).await?);
        messages.message().await?.ok_or_else(|| Status::internal("the response has no message"))
    }

    async fn send(&self, path: &'static str, request: Request<Body>) -> Result<Body, Status> {
        let (metadata, extensions, body) = request.into_parts();
        let mut request = http::Request::new(body);
        *request.uri_mut() = http::Uri::from_static(path);
        *request.headers_mut() = metadata.into_headers();
        *request.extensions_mut() = extensions;
        // The metadata may come from a compressed request, but the body built here is not compressed.
        request.headers_mut().remove(&COMPRESSION);
        let response = self.exchange(request).await?;
        Status::from_header_map(response.headers()).map_or(Ok(response.into_body()), Err)
    }

    /// Sends an encoded request, and returns the response as soon as its headers have arrived.
    pub(crate) async fn exchange(
        &self,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        match &self.0 {
            Destination::Router(grpc) => {
                let Ok(response) = grpc.router.serve(request, BodyMemory::Unreserved, current_trace()).await;
                Ok(response)
            }
            Destination::Port(send) => send(request).await,
        }
    }
}

pub(super) fn single_body(message: impl Message) -> Body {
    Body::new(Full::new(framed(&message.encode_to_vec())))
}

fn stream_body<T: Message>(messages: impl Stream<Item = Result<T, Status>> + Send + 'static) -> Body {
    Body::new(StreamBody::new(messages.map_ok(|message| Frame::data(framed(&message.encode_to_vec())))))
}
