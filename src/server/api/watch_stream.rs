//! One client's stream of watches, as a member opens it: requests go to the hub, frames come back.

use std::{
    collections::VecDeque,
    fmt,
    sync::{Arc, OnceLock},
};

use bytes::Buf as _;
use sha2::{Digest as _, Sha256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::{
    asker::Connection,
    budget::{Pace, Source},
};
use crate::{
    auth::AuthStore,
    knob::Knob,
    sync::Mutex,
    watch::{Frame, StreamId, WatchRequest},
};

/// How many requests of one stream may wait for the hub. Beyond that, the client waits.
const REQUESTS_MAX: Knob<usize> = Knob::new("watch_stream.requests_max", 64, 1..=4);

/// Input from a stream to the hub.
#[derive(Debug)]
pub enum WatchInput {
    /// The client sent a request.
    Asked {
        /// Which stream.
        stream: StreamId,
        /// What the client asks for.
        request: WatchRequest,
        /// Held until the hub has taken the request: while too many are held, the client waits.
        taken: OwnedSemaphorePermit,
    },
    /// The client has received this many frames.
    Drained(StreamId, usize),
    /// The stream has ended. No more input comes from it.
    Closed(StreamId),
}

/// One client's stream, as a member opens it. Dropping it notifies the hub.
pub struct WatchStream {
    pub(super) id: StreamId,
    send: Box<dyn Fn(WatchInput) + Send + Sync>,
    pub(super) frames: mpsc::UnboundedReceiver<Frame>,
    pub(super) requests: Arc<Semaphore>,
    pub(crate) client: Arc<WatchClient>,
}

/// A digest of a user's password hash, which is salted. It tells the user from a later one of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PasswordDigest(pub u64);

impl PasswordDigest {
    pub fn of(users: &AuthStore, name: &str) -> Self {
        let digest = Sha256::digest(users.user(name).map_or(&[][..], |user| &user.password));
        Self(digest.as_slice().get_u64())
    }
}

/// What the hub's worker shares with the handler of a stream.
#[derive(Default)]
pub(crate) struct WatchClient {
    /// How fast the client takes its responses. None if the member reads the frames itself, which then have no placeholders.
    pub pace: Option<Arc<Pace>>,
    /// The user whose permissions the watches need, once known.
    pub user: OnceLock<String>,
    /// For each frame with placeholders, in order: where they are read from.
    pub sources: Mutex<VecDeque<Arc<dyn Source>>>,
}

impl WatchClient {
    /// A client at the other end of `connection`.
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
    /// Creates the stream `id`. `send` passes input to the hub, and `frames` receives the frames that the hub
    /// sends. The hub's credit limits how many frames wait there. When the hub drops its end of `frames`, the
    /// stream ends.
    pub fn new(
        id: StreamId,
        send: impl Fn(WatchInput) + Send + Sync + 'static,
        frames: mpsc::UnboundedReceiver<Frame>,
    ) -> Self {
        let requests = Arc::new(Semaphore::new(REQUESTS_MAX.get()));
        Self { id, send: Box::new(send), frames, requests, client: Arc::default() }
    }

    pub(super) fn send(&self, input: WatchInput) {
        (self.send)(input);
    }

    /// Sends a request to the hub, once there is room for it.
    pub(super) async fn ask(&self, request: WatchRequest) {
        // The semaphore is never closed; if it were, nothing would be asked.
        if let Ok(taken) = self.requests.clone().acquire_owned().await {
            self.send(WatchInput::Asked { stream: self.id, request, taken });
        }
    }

    /// Returns the next frame; None if the hub has ended.
    pub(super) async fn frame(&mut self) -> Option<Frame> {
        let frame = self.frames.recv().await?;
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
