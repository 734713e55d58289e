//! The types with which simulated clients open a gRPC stream through `Host::open` and receive its responses, and the
//! helpers with which both drivers forward those responses under flow control.

use std::pin::pin;

use futures_util::{Stream, StreamExt as _};
use kontiki::wire::{etcdserverpb as pb, v3electionpb as electionpb};
use tokio::sync::mpsc;
use tonic::{Response, Status};

use super::reach::Rpc;
use crate::history::{Call, Reply};

/// The request with which a simulated client opens a response stream through `Host::open`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Opening {
    /// A unary call, treated as a stream with a single response.
    Call(Call),
    /// A `KV.RangeStream` request, which returns a range in chunks.
    RangeStream(pb::RangeRequest),
    /// An `Election.Observe` request, which streams the election's leaders.
    Observe(electionpb::LeaderRequest),
    /// A `Maintenance.Snapshot` request, which streams a backup.
    Snapshot,
    /// A watch stream on which the client sends no requests.
    IdleWatch,
    /// A lease keep-alive stream on which the client sends no requests.
    IdleKeepAlive,
}

impl Opening {
    /// Returns the name of the gRPC method that this request calls.
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Call(call) => call.name(),
            Self::RangeStream(_) => "RangeStream",
            Self::Observe(_) => "Observe",
            Self::Snapshot => "Snapshot",
            Self::IdleWatch => "Watch",
            Self::IdleKeepAlive => "LeaseKeepAlive",
        }
    }
}

/// One item that a simulated client receives on a stream opened with `Host::open`: a response, or the end of the
/// stream.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Part {
    /// The response to a unary call, a lease keep-alive response, or a leader from `Election.Observe`.
    Reply(Reply),
    /// One chunk of a `KV.RangeStream` response.
    Range(pb::RangeStreamResponse),
    /// One chunk of a backup from `Maintenance.Snapshot`.
    Snapshot(pb::SnapshotResponse),
    /// A response on a watch stream.
    Watch(pb::WatchResponse),
    /// The member has closed the stream without an error.
    End,
}

impl Part {
    pub(super) fn reply(reply: impl Into<Reply>) -> Self {
        Self::Reply(reply.into())
    }
}

/// The channel on which a client receives the responses of a stream. If the sender is dropped before [`Part::End`] or
/// an error, the connection was reset.
pub type Parts = mpsc::Sender<Result<Part, Status>>;

/// Forwards the responses of the `opened` stream to `parts`, converting each with `part`. As with flow control, it
/// takes a message from the member only when the client has capacity for it.
pub(super) async fn forward_responses<T>(
    rpc: Rpc,
    opened: Result<Response<impl Stream<Item = Result<T, Status>>>, Status>,
    part: fn(T) -> Part,
    parts: &Parts,
) {
    let mut messages = pin!(match opened {
        Ok(response) => response.into_inner().left_stream(),
        Err(status) => futures_util::stream::iter([Err(status)]).right_stream(),
    });
    while let Ok(permit) = parts.reserve().await {
        let next = match messages.next().await {
            Some(message) => message.map(part),
            None => Ok(Part::End),
        };
        rpc.record_response(&next);
        let is_last = matches!(next, Ok(Part::End) | Err(_));
        permit.send(next);
        if is_last {
            return;
        }
    }
}

/// Runs `serving` until it completes, or until the client drops the receiver of `parts`.
pub(super) async fn run_until_receiver_drops(parts: &Parts, serving: impl Future<Output = ()>) {
    tokio::select! {
        biased;
        () = parts.closed() => {}
        () = serving => {}
    }
}
