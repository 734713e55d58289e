//! gRPC's health service. It knows only the server as a whole.

use std::{collections::BTreeMap, convert::Infallible, future::ready, sync::Arc, time::Duration};

use futures_util::stream::{BoxStream, StreamExt};
use tonic::{
    Request, Response, Status,
    body::Body,
    codegen::{Body as HttpBody, BoxFuture, CompressionEncoding, StdError, http},
    server::Grpc,
};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus, health_server::Health,
};
use tonic_prost::ProstCodec;

use super::{MemberApi, admit::cut, detour::Relay};

#[derive(Clone, Debug)]
pub(super) struct Serving<M> {
    pub member: M,
    pub relay: Option<Arc<dyn Relay>>,
}

/// How often a watch of the health looks for a change.
const WATCH_PERIOD: Duration = Duration::from_millis(250);

impl<M> Serving<M> {
    pub fn status(&self) -> ServingStatus {
        if self.relay.as_ref().is_none_or(|relay| relay.is_serving()) {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        }
    }
}

#[tonic::async_trait]
impl<M: MemberApi> Health for Serving<M> {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        if !request.get_ref().service.is_empty() {
            return Err(Status::not_found("unknown service"));
        }
        Ok(Response::new(HealthCheckResponse { status: self.status() as i32 }))
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (health, is_known) = (self.clone(), request.get_ref().service.is_empty());
        let statuses = async_stream::stream! {
            loop {
                let status = if is_known { health.status() } else { ServingStatus::ServiceUnknown };
                yield Ok(HealthCheckResponse { status: status as i32 });
                while !is_known || health.status() == status {
                    health.member.sleep(WATCH_PERIOD).await;
                }
            }
        };
        let statuses = statuses.take_until(cut(&self.member, &Request::new(())));
        Ok(Response::new(statuses.boxed()))
    }
}

/// `grpc.health.v1.HealthListResponse`. Its request has no fields.
#[derive(Clone, PartialEq, prost::Message)]
struct HealthListResponse {
    #[prost(btree_map = "string, message", tag = "1")]
    statuses: BTreeMap<String, HealthCheckResponse>,
}

/// Serves `List`, which the service of `tonic-health` lacks.
pub(super) fn list<B>(
    request: http::Request<B>,
    status: ServingStatus,
    message_bytes_max: usize,
) -> BoxFuture<http::Response<Body>, Infallible>
where
    B: HttpBody + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    let handler = tower::service_fn(move |_: Request<()>| {
        let serving = HealthCheckResponse { status: status as i32 };
        let statuses = BTreeMap::from([(String::new(), serving)]);
        ready(Ok::<_, Status>(Response::new(HealthListResponse { statuses })))
    });
    let mut grpc = Grpc::new(ProstCodec::<HealthListResponse, ()>::default())
        .max_decoding_message_size(message_bytes_max)
        .accept_compressed(CompressionEncoding::Gzip)
        .send_compressed(CompressionEncoding::Gzip);
    Box::pin(async move { Ok(grpc.unary(handler, request).await) })
}
