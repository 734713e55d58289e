//! Requests that are answered with a stream, and what comes back on it.

use std::pin::pin;

use futures_util::{Stream, StreamExt as _};
use kontiki::wire::{etcdserverpb as pb, v3electionpb as electionpb};
use tokio::sync::mpsc;
use tonic::{Response, Status};

use super::reach::Rpc;
use crate::history::{Call, Reply};

/// What a stream is opened with.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Opening {
    /// A unary call, whose stream has one part.
    Call(Call),
    /// `KV.RangeStream`.
    RangeStream(pb::RangeRequest),
    /// `Election.Observe`.
    Observe(electionpb::LeaderRequest),
    /// `Maintenance.Snapshot`.
    Snapshot,
    /// A stream of watches on which nothing is asked.
    IdleWatch,
    /// A stream of renewals on which nothing is asked.
    IdleKeepAlive,
}

impl Opening {
    /// The name of its method.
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

/// What comes back.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Part {
    /// The answer to a unary call, a renewal, or a leader that is observed.
    Reply(Reply),
    /// Of a range.
    Range(pb::RangeStreamResponse),
    /// Of a backup.
    Snapshot(pb::SnapshotResponse),
    /// Of a stream of watches.
    Watch(pb::WatchResponse),
    /// The member has ended the stream without an error.
    End,
}

impl Part {
    pub(super) fn reply(reply: impl Into<Reply>) -> Self {
        Self::Reply(reply.into())
    }
}

/// Where parts go. If this is dropped before an end or an error, the connection was reset.
pub type Parts = mpsc::Sender<Result<Part, Status>>;

/// Passes a stream on. As with flow control, a message is taken from the member only when the client has room for it.
pub(super) async fn pump<T>(
    rpc: Rpc,
    opened: Result<Response<impl Stream<Item = Result<T, Status>>>, Status>,
    part: fn(T) -> Part,
    parts: &Parts,
) {
    let mut messages = pin!(match opened {
        Ok(response) => response.into_inner().left_stream(),
        Err(status) => futures_util::stream::iter([Err(status)]).right_stream(),
    });
    while let Ok(room) = parts.reserve().await {
        let next = messages.next().await.map_or(Ok(Part::End), |message| message.map(part));
        rpc.answered(&next);
        let over = matches!(next, Ok(Part::End) | Err(_));
        room.send(next);
        if over {
            return;
        }
    }
}

/// Serves a stream until it is over or its client has gone.
pub(super) async fn while_read(parts: &Parts, serving: impl Future<Output = ()>) {
    tokio::select! {
        biased;
        () = parts.closed() => {}
        () = serving => {}
    }
}
