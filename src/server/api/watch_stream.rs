//! The channel between the handler of one watch stream and the member's watch hub, which dispatches events to watches.
//! Requests go to the hub, and responses (frames) come back, with backpressure in both directions.

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use bytes::Buf as _;
use sha2::{Digest as _, Sha256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::{
    budget::{Pace, Source},
    requester::Connection,
};
use crate::{
    auth::AuthStore,
    knob::Knob,
    watch::{Frame, StreamId, WatchRequest},
};

/// How many requests from one watch stream may be queued for the watch hub. Beyond that, the stream stops reading from
/// the client.
const REQUESTS_MAX: Knob<usize> = Knob::new("watch_stream.requests_max", 64, 1..=4);

/// A message from a watch stream's handler to the member's watch hub.
#[derive(Debug)]
pub enum WatchInput {
    /// The client sent a request on the watch stream.
    Asked {
        /// The watch stream on which the request arrived.
        stream: StreamId,
        /// The client's request, such as to create or cancel a watch.
        request: WatchRequest,
        /// A permit that is held until the watch hub has taken the request. It limits how many requests one stream can
        /// have queued.
        taken: OwnedSemaphorePermit,
    },
    /// The stream's consumer has taken this many responses, so the watch hub may send more.
    Drained(StreamId, usize),
    /// The watch stream has been closed. This is the last input for it.
    Closed(StreamId),
}

/// A frame on its way from the watch hub to the stream's handler, with all that is needed to send it.
pub(crate) struct Delivery {
    pub frame: Frame,
    /// The backend view that holds the previous key-values for which `frame` has only placeholders. `None` if the frame
    /// is complete. Placeholders keep a large range deletion within the memory budget.
    pub previous_values: Option<Arc<dyn Source>>,
}

/// The channel on which a stream's handler receives the watch hub's frames.
enum Inbox {
    /// The channel of a member's watch worker.
    Deliveries(mpsc::UnboundedReceiver<Delivery>),
    /// The channel that was passed to [`WatchStream::new`], whose frames are always complete.
    Frames(mpsc::UnboundedReceiver<Frame>),
}

/// The handler's end of one watch stream in the member's watch hub: it sends requests and receives responses. Dropping
/// it tells the hub to close the stream.
pub struct WatchStream {
    pub(super) id: StreamId,
    send: Box<dyn Fn(WatchInput) + Send + Sync>,
    inbox: Inbox,
    pub(super) requests: Arc<Semaphore>,
    pub(crate) client: Arc<WatchClient>,
}

/// A digest of a user's salted password hash. It distinguishes the user from a later user of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PasswordDigest(pub u64);

impl PasswordDigest {
    pub fn of(users: &AuthStore, name: &str) -> Self {
        let password_hash: &[u8] = match users.user(name) {
            Some(user) => &user.password,
            None => &[],
        };
        let digest = Sha256::digest(password_hash);
        Self(digest.as_slice().get_u64())
    }
}

/// The state of a watch stream's client that the stream's handler shares with the watch hub's worker.
#[derive(Default)]
pub(crate) struct WatchClient {
    /// Tracks how fast the client reads its watch responses. `None` if the member consumes them itself, in which case
    /// they never contain placeholders for unread key-values.
    pub pace: Option<Arc<Pace>>,
    /// The user whose permissions apply to this stream's watches, once that user is known.
    pub user: OnceLock<String>,
}

impl WatchClient {
    /// Creates the state for a watch stream whose responses go to a remote client on `connection`.
    pub fn over(connection: &Connection) -> Arc<Self> {
        Arc::new(Self { pace: Some(Pace::new(connection)), ..Self::default() })
    }
}

impl fmt::Debug for WatchClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchClient").field("user", &self.user).finish_non_exhaustive()
    }
}

impl WatchStream {
    /// Creates the handler's end of the watch stream `id`. `send` passes input to the watch hub, and `frames` receives
    /// the hub's responses; the hub's flow control limits how many are queued there. The stream ends when the hub drops
    /// its end of `frames`.
    pub fn new(
        id: StreamId,
        send: impl Fn(WatchInput) + Send + Sync + 'static,
        frames: mpsc::UnboundedReceiver<Frame>,
    ) -> Self {
        Self::with_inbox(id, Box::new(send), Inbox::Frames(frames), Arc::default())
    }

    /// Creates the handler's end of a stream of `client` in a member's watch worker. Unlike with [`Self::new`], the
    /// frames may have placeholders for previous key-values.
    pub(crate) fn of_worker(
        id: StreamId,
        send: impl Fn(WatchInput) + Send + Sync + 'static,
        deliveries: mpsc::UnboundedReceiver<Delivery>,
        client: Arc<WatchClient>,
    ) -> Self {
        Self::with_inbox(id, Box::new(send), Inbox::Deliveries(deliveries), client)
    }

    fn with_inbox(
        id: StreamId,
        send: Box<dyn Fn(WatchInput) + Send + Sync>,
        inbox: Inbox,
        client: Arc<WatchClient>,
    ) -> Self {
        let requests = Arc::new(Semaphore::new(REQUESTS_MAX.get()));
        Self { id, send, inbox, requests, client }
    }

    pub(super) fn send(&self, input: WatchInput) {
        (self.send)(input);
    }

    /// Sends a request to the watch hub, first waiting if this stream already has too many requests queued.
    pub(super) async fn submit(&self, request: WatchRequest) {
        // The semaphore is never closed; if it were, the request would be dropped.
        if let Ok(taken) = self.requests.clone().acquire_owned().await {
            self.send(WatchInput::Asked { stream: self.id, request, taken });
        }
    }

    /// Waits for frames, and appends up to `count_max` of them to `batch`. Returns how many it has appended, which is 0
    /// only if the hub has closed the stream or stopped. No frame is lost if the future is dropped.
    pub(super) async fn receive(&mut self, batch: &mut Vec<Delivery>, count_max: usize) -> usize {
        match &mut self.inbox {
            Inbox::Deliveries(deliveries) => deliveries.recv_many(batch, count_max).await,
            Inbox::Frames(receiver) => {
                let mut frames = Vec::new();
                let count = receiver.recv_many(&mut frames, count_max).await;
                batch.extend(frames.into_iter().map(|frame| Delivery { frame, previous_values: None }));
                count
            }
        }
    }

    /// Waits for the next watch response, and acknowledges it to the watch hub. Returns `None` if the hub has closed
    /// the stream or stopped.
    pub(super) async fn frame(&mut self) -> Option<Frame> {
        let frame = match &mut self.inbox {
            // A stream that the member reads itself gets no placeholders.
            Inbox::Deliveries(deliveries) => deliveries.recv().await?.frame,
            Inbox::Frames(frames) => frames.recv().await?,
        };
        self.send(WatchInput::Drained(self.id, 1));
        Some(frame)
    }
}

impl fmt::Debug for WatchStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("WatchStream").field(&self.id).finish()
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.send(WatchInput::Closed(self.id));
    }
}
