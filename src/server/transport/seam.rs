//! The traits through which the transport gets time, tasks, connections and a disk, and reports what it does.
//! `server::peer` implements them on sockets, and the simulator's event-loop driver on a simulated network.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream::BoxStream};
use http::{Request, Response};

use super::frames::StreamKind;
use crate::{
    raft::Message,
    runtime::PeerEvent,
    storage::Disk,
    types::{Instant, NodeId},
};

/// The I/O that the Raft transport depends on: time, tasks, connections, a disk and metrics. Production implements it
/// with sockets and tokio, and the simulator with a simulated network and event loop.
pub trait Environment: Send + Sync + 'static {
    /// The type of an HTTP connection that this member opens to a peer.
    type Connection: Connection;
    /// The file system from which snapshots are sent and in which received ones are stored.
    type Disk: Disk;
    /// The state that the environment keeps for each peer, such as its metrics.
    type PeerState: Send + Sync + 'static;

    /// Returns the current time on the clock that the local Raft node uses.
    fn now(&self) -> Instant;

    /// Returns the time since an arbitrary fixed start, on the clock that [`Environment::sleep`] uses.
    fn elapsed(&self) -> Duration;

    /// Returns a future that completes after `duration`.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send + 'static;

    /// Spawns `task` to run in the background.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static);

    /// Spawns a background task that may block its thread, for example on disk I/O.
    fn spawn_blocking(&self, task: impl Future<Output = ()> + Send + 'static);

    /// Opens a connection to a peer URL. A write on the connection fails if it blocks for longer than `write_timeout`.
    fn connect(
        &self,
        url: &str,
        write_timeout: Duration,
    ) -> impl Future<Output = io::Result<Self::Connection>> + Send;

    /// Returns a handle to the file system that holds snapshot files.
    fn disk(&self) -> Self::Disk;

    /// Creates the environment's state, such as metrics, for the newly added peer `id`.
    fn peer_state(&self, id: NodeId) -> Self::PeerState;

    /// Records an event on the links to a peer, such as bytes sent or a failure, in that peer's metrics.
    fn count(&self, peer: &Self::PeerState, count: Count);

    /// Notifies the environment of a step in handling a message or snapshot, at the moment when it happens. It serves
    /// statistics and the simulator's checks.
    fn observe(&self, observation: Observation<'_>);

    /// Returns whether to log a rejected peer request, described by `refusal`. The environment can rate-limit these
    /// lines, since a rejected sender redials at once.
    fn should_log(&self, refusal: &str) -> bool;
}

/// An HTTP connection to a peer, which carries one request at a time. Dropping it closes the connection, so it must
/// outlive the response body.
pub trait Connection: Send + 'static {
    /// Sends a request to the peer and waits for the response headers.
    fn send(&mut self, request: Request<Body>) -> impl Future<Output = io::Result<Response<Body>>> + Send;

    /// Sends a request like [`Self::send`], but as the connection's only request, whose response is a long stream of
    /// small chunks. Implementations may optimize for that.
    fn open_stream(
        &mut self,
        request: Request<Body>,
    ) -> impl Future<Output = io::Result<Response<Body>>> + Send {
        self.send(request)
    }
}

/// The body of an HTTP request or response between peers. As a `Stream`, it yields an error if the body is cut off.
pub enum Body {
    /// A body that is entirely in memory, so that its length is known in advance.
    Whole(Bytes),
    /// A body that is streamed in chunks.
    Chunks(BoxStream<'static, io::Result<Bytes>>),
}

impl Default for Body {
    fn default() -> Self {
        Self::Whole(Bytes::new())
    }
}

impl Stream for Body {
    type Item = io::Result<Bytes>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match self.get_mut() {
            Self::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Whole(bytes) => Poll::Ready(Some(Ok(std::mem::take(bytes)))),
            Self::Chunks(chunks) => chunks.poll_next_unpin(context),
        }
    }
}

/// An event on the links to one peer, which the environment records in that peer's metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Count {
    /// The given number of bytes was sent to the peer.
    Sent(u64),
    /// The given number of bytes was received from the peer.
    Received(u64),
    /// A Raft message to the peer was dropped or could not be sent.
    SendFailed,
    /// A stream that this member dialled to the peer has broken, or could not be opened.
    ReceiveFailed,
    /// The peer became active (`true`) because both streams from it are up, or inactive (`false`) because one went
    /// down.
    Active(bool),
    /// The links to the peer were stopped permanently, because it was removed or the transport is stopping.
    Stopped,
}

/// A step in the transport's handling of a Raft message or snapshot, as reported to [`Environment::observe`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Observation<'a> {
    /// A Raft message is about to be queued for its recipient.
    Offered(&'a Message),
    /// The Raft message from the preceding `Offered` observation was dropped instead of queued.
    Dropped,
    /// A Raft message was taken from its send queue, to be written to a stream of the given kind, or sent by POST if
    /// that is `None`.
    Dequeued(&'a Message, Option<StreamKind>),
    /// A Raft message has arrived on a stream of the given kind, or by POST if that is `None`, and is about to be
    /// delivered to the member.
    Received(&'a Message, Option<StreamKind>),
    /// A peer event other than a received Raft message is about to be reported to the member.
    Reported(&'a PeerEvent),
    /// Sending a snapshot to the given peer has begun, completed or failed.
    Sending(NodeId, Progress),
    /// Receiving a snapshot has begun, completed or failed. The sender is `None` if it is not a known peer.
    Receiving(Option<NodeId>, Progress),
    /// A received snapshot was synced to disk, which took the given time.
    Synced(Duration),
}

/// The stage that a snapshot transfer between two members has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The snapshot transfer has started.
    Began,
    /// The snapshot transfer has completed, and took the given time.
    Done(Duration),
    /// The snapshot transfer has failed.
    Failed,
}

/// Awaits `work`, or fails with `TimedOut` once `timeout` has passed on the environment's clock.
pub(super) async fn within<T>(
    env: &impl Environment,
    timeout: Duration,
    work: impl Future<Output = T>,
) -> io::Result<T> {
    tokio::select! {
        biased;
        done = work => Ok(done),
        () = env.sleep(timeout) => Err(io::ErrorKind::TimedOut.into()),
    }
}
