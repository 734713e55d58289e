//! The request side of a watch stream. It reads the client's requests no faster than the watch hub takes them, and
//! checks the permission for each new watch.
//!
//! A check may wait for seconds on a stalled member. So the requests are a stream of their own, and responses keep
//! flowing while one of them waits.

use std::sync::Arc;

use async_stream::try_stream;
use futures_util::{StreamExt as _, future::BoxFuture};
use tokio::sync::OwnedSemaphorePermit;

use super::{WatchStream, client::Client, error, receive::Messages};
use crate::{
    error::Refusal,
    types::Revision,
    watch::WatchRequest,
    wire::{
        etcdserverpb::{self as pb, watch_request::RequestUnion},
        kv,
    },
};

/// The relay's function that waits until this member may create a watch with the given start revision. It returns the
/// relay target's current revision if it had to request that, and otherwise 0. An error fails the stream.
pub(crate) type AdmitWatch = Box<dyn Fn(Revision) -> BoxFuture<'static, Result<Revision, Refusal>> + Send>;

/// A client's request that has passed all checks, and can be submitted to the watch hub without waiting.
pub(crate) struct CheckedRequest {
    /// The request as the client sent it.
    pub message: RequestUnion,
    /// For a create request, the newest revision that the client may have seen through a relay target, or 0.
    pub relayed_revision: i64,
    /// The request for the watch hub. For a watch that is not permitted, this is its rejection.
    pub(super) for_hub: WatchRequest,
    /// Whether the request creates a watch that was permitted only because authentication is disabled.
    pub(super) is_anonymous: bool,
    /// The request's slot in the stream's queue to the watch hub.
    pub(super) slot: OwnedSemaphorePermit,
}

/// Returns the `messages` of the client of `stream` as checked requests, in order.
pub(super) fn checked_requests(
    client: Client,
    stream: &WatchStream,
    mut messages: Messages<pb::WatchRequest>,
    admit: Option<AdmitWatch>,
) -> Messages<CheckedRequest> {
    let slots = Arc::clone(&stream.requests);
    let watcher = Arc::clone(&stream.client);
    let message_bytes_max = client.member().limits().message_bytes_max();
    Box::pin(try_stream! {
        loop {
            // Taking the slot first leaves the requests of a flooding client in its connection's window.
            let slot = Arc::clone(&slots).acquire_owned().await.expect("the semaphore is never closed");
            let Some(message) = messages.next().await else { break };
            let message = message.map_err(|status| error::from_transport(status, message_bytes_max))?;

            // etcd ignores a request of no known kind.
            let Some(mut for_hub) = kv::watch_request(message.clone()) else { continue };
            let Some(message) = message.request_union else { continue };

            let mut relayed_revision = 0;
            let mut is_anonymous = false;
            if let WatchRequest::Create(create) = &for_hub {
                // `AdmitWatch` is not `Sync`, so no reference to it may live across the await.
                let admitted = admit.as_ref().map(|admit| admit(create.start));
                if let Some(admitted) = admitted {
                    relayed_revision = admitted.await?.0;
                }
                match client.authorize_watch(&watcher, &create.range).await {
                    Ok(is_authenticated) => is_anonymous = !is_authenticated,
                    // Fail the stream instead: clients reopen a failed stream, but never retry a rejected watch.
                    Err(Refusal::Timeout) => Err(Refusal::Timeout)?,
                    Err(refusal) => for_hub = rejection(&refusal),
                }
            }
            yield CheckedRequest { message, relayed_revision, for_hub, is_anonymous, slot };
        }
    })
}

/// Builds the hub request that rejects the creation of a watch. The cancel reason is `refusal`, formatted as Go prints
/// a gRPC error.
fn rejection(refusal: &Refusal) -> WatchRequest {
    WatchRequest::Refused(format!("rpc error: code = {:?} desc = {refusal}", refusal.code()))
}
