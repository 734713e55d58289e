//! What the transport needs of its surroundings: time, tasks, connections and a disk.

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

/// Sockets and tokio in production; a simulated network and event loop in the simulator.
pub trait Environment: Send + Sync + 'static {
    /// A connection that this member has opened.
    type Connection: Connection;
    /// The file system, for the bodies of snapshots.
    type Disk: Disk;
    /// What it keeps for each peer, such as its metrics.
    type PeerState: Send + Sync + 'static;

    /// The node's clock.
    fn now(&self) -> Instant;

    /// The time since some start, on the clock that [`Environment::sleep`] follows.
    fn elapsed(&self) -> Duration;

    /// Waits for `duration`.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send + 'static;

    /// Starts a task.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static);

    /// Starts a task that may block its thread.
    fn spawn_blocking(&self, task: impl Future<Output = ()> + Send + 'static);

    /// Opens a connection to a peer URL. A write on it fails if it waits for longer than `write_timeout`.
    fn connect(
        &self,
        url: &str,
        write_timeout: Duration,
    ) -> impl Future<Output = io::Result<Self::Connection>> + Send;

    /// The disk.
    fn disk(&self) -> Self::Disk;

    /// Creates its state for a new peer.
    fn peer_state(&self, id: NodeId) -> Self::PeerState;

    /// Counts an event of the links to one peer.
    fn count(&self, peer: &Self::PeerState, count: Count);

    /// Sees what the transport does, at the moment when it does it.
    fn observe(&self, observation: Observation<'_>);

    /// Whether to log a refused request. Its sender dials again at once.
    fn should_log(&self, refusal: &str) -> bool;
}

/// A connection for one request at a time. Dropping it closes it, so it must outlive the response's body.
pub trait Connection: Send + 'static {
    /// Sends a request, and waits for the head of its response.
    fn send(&mut self, request: Request<Body>) -> impl Future<Output = io::Result<Response<Body>>> + Send;

    /// Like [`Self::send`], for the connection's only request, whose response is a stream of many small chunks.
    fn open_stream(
        &mut self,
        request: Request<Body>,
    ) -> impl Future<Output = io::Result<Response<Body>>> + Send {
        self.send(request)
    }
}

/// The body of a request or a response. As a stream, it gives an error if it breaks off.
pub enum Body {
    /// Its length is known in advance.
    Whole(Bytes),
    /// It comes in chunks.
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
            Self::Whole(bytes) => Poll::Ready((!bytes.is_empty()).then(|| Ok(std::mem::take(bytes)))),
            Self::Chunks(chunks) => chunks.poll_next_unpin(context),
        }
    }
}

/// An event of the links to one peer, for its metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Count {
    /// So many bytes were sent.
    Sent(u64),
    /// So many bytes were received.
    Received(u64),
    /// A message was not sent.
    SendFailed,
    /// A stream that this member dialled has ended, or could not be opened.
    ReceiveFailed,
    /// Both streams that this member dialled are up now, or no longer.
    Active(bool),
    /// The links have ended for good.
    Stopped,
}

/// A step of a message or a snapshot. A stream's kind is None for a POST.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Observation<'a> {
    /// A message is about to be queued.
    Offered(&'a Message),
    /// The message that was offered last is dropped.
    Dropped,
    /// A message leaves its queue for a connection.
    Dequeued(&'a Message, Option<StreamKind>),
    /// A message has arrived, and is about to be delivered.
    Received(&'a Message, Option<StreamKind>),
    /// Any other event is about to be reported.
    Reported(&'a PeerEvent),
    /// A snapshot for a peer.
    Sending(NodeId, Progress),
    /// A snapshot from a peer; None if its sender is unknown.
    Receiving(Option<NodeId>, Progress),
    /// The fsync of a received body took so long.
    Synced(Duration),
}

/// How far the transfer of a snapshot is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It begins.
    Began,
    /// It is complete, and took so long.
    Done(Duration),
    /// It has failed.
    Failed,
}

/// Waits for `work`, `timeout` at most.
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
