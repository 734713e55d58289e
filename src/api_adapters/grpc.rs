//! Defines [`Grpc`], the released public wrapper around a member's private gRPC router. It lets a library user serve
//! etcd's gRPC API on a listener of their own.

use std::{
    convert::Infallible,
    fmt,
    marker::PhantomData,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use tonic::{
    body::Body,
    codegen::{Body as HttpBody, Service, StdError},
};

use super::{member_adapters::local, member_api::MemberApi};
use crate::server::api::{Connection, GrpcRouter, PerConnection, ResponseFuture, Spans};

/// All gRPC services of a member, as one HTTP/2 service for any listener. It rejects a request message larger than
/// [`crate::server::settings::Limits::message_bytes_max`]. Responses have no size limit.
#[derive(Clone)]
pub struct Grpc<M> {
    pub(crate) router: GrpcRouter,
    member: PhantomData<M>,
}

/// As released, for each `M`. The marker alone would demand `M: Unpin`.
impl<M> Unpin for Grpc<M> {}

impl<M: MemberApi> Grpc<M> {
    /// Creates the gRPC services of `member`, without distributed tracing.
    pub fn new(member: M) -> Self {
        Self::with_spans(member, None)
    }

    /// Creates the gRPC services of `member`. If `spans` is given, requests are recorded there for distributed tracing.
    pub fn with_spans(member: M, spans: Option<Arc<Spans>>) -> Self {
        Self::of(GrpcRouter::new(local(member), spans))
    }

    pub(crate) fn of(router: GrpcRouter) -> Self {
        Self { router, member: PhantomData }
    }
}

impl<M> fmt::Debug for Grpc<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Grpc").finish_non_exhaustive()
    }
}

impl<M: MemberApi> PerConnection for Grpc<M> {
    fn over(&self, connection: &Connection) -> Self {
        Self::of(self.router.over(connection))
    }
}

impl<M: MemberApi, B: HttpBody<Data = Bytes, Error: Into<StdError>> + Send + 'static>
    Service<http::Request<B>> for Grpc<M>
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> ResponseFuture {
        self.router.call(request)
    }
}
