//! The handlers of the standard gRPC health service (`grpc.health.v1.Health`). They report whether the member is
//! serving. Only the empty service name, which means the whole server, is known.

use std::{collections::BTreeMap, time::Duration};

use futures_util::stream::StreamExt;
use tonic::Status;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus};

use super::{budget::Reserved, client::Client, receive::Messages, stream_end::until_stopped};

/// How often a health `Watch` call polls the member for a change in its serving status.
const WATCH_PERIOD: Duration = Duration::from_millis(250);

fn status(client: &Client) -> HealthCheckResponse {
    let status =
        if client.member().is_serving() { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status as i32 }
}

pub(super) async fn check(
    client: Client,
    request: HealthCheckRequest,
) -> Result<HealthCheckResponse, Status> {
    if request.service.is_empty() { Ok(status(&client)) } else { Err(Status::not_found("unknown service")) }
}

pub(super) async fn watch(
    client: Client,
    request: HealthCheckRequest,
) -> Result<Messages<Reserved<HealthCheckResponse>>, Status> {
    let stopped = until_stopped(&client);
    let is_known = request.service.is_empty();
    let statuses = async_stream::stream! {
        loop {
            let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown as i32 };
            let sent = if is_known { status(&client) } else { unknown };
            yield Ok((sent, None));

            // The status of an unknown service never changes.
            while !is_known || status(&client) == sent {
                client.member().sleep(WATCH_PERIOD).await;
            }
        }
    };
    Ok(statuses.take_until(stopped).boxed())
}

/// The message `grpc.health.v1.HealthListResponse`, defined here because `tonic-health` lacks it. The matching request
/// has no fields.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct HealthListResponse {
    #[prost(btree_map = "string, message", tag = "1")]
    statuses: BTreeMap<String, HealthCheckResponse>,
}

pub(super) async fn list(client: Client, (): ()) -> Result<HealthListResponse, Status> {
    Ok(HealthListResponse { statuses: BTreeMap::from([(String::new(), status(&client))]) })
}
