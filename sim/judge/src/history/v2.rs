//! What clients of the v2 API observed. It stands beside a [`History`](super::History), since the v2 store shares no
//! state with v3.

use kontiki::v2::{Error, Event, KEYS, Method, Request, Timestamp};

use super::Micros;

/// A call of the v2 API.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct V2Op {
    /// A read, a write, or a watch for one event.
    pub request: Request,
    /// When it was sent.
    pub start: Micros,
    /// The store's response. None after a timeout or a member's error: a write may still take effect.
    pub response: Option<V2Response>,
    /// Whether the event was read from a member's backend, and no call was made.
    pub(crate) is_stored: bool,
}

/// A response of the store.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct V2Response {
    /// When it arrived.
    pub end: Micros,
    /// No member's wall clock had passed this time by then.
    pub wall_max: Timestamp,
    /// All members' wall clocks had passed this time. It is known only in the liveness phase.
    pub wall_min: Option<Timestamp>,
    /// The event, or the store's error.
    pub result: Result<Event, Error>,
    /// The store's index when a watch began, if that is known.
    #[doc(hidden)]
    pub start_index: Option<u64>,
    /// The events of a stream after its first.
    #[doc(hidden)]
    pub further: Vec<Event>,
}

impl V2Op {
    /// A call without a response.
    pub fn new(request: Request, start: Micros) -> Self {
        Self { request, start, response: None, is_stored: false }
    }

    /// The first event from index `since` on in a member's backend.
    #[doc(hidden)]
    pub fn stored(since: u64, event: V2Response) -> Self {
        let mut request = Request::new(Method::Get, KEYS);
        request.since = since;
        Self { request, start: event.end, response: Some(event), is_stored: true }
    }
}

impl V2Response {
    /// A response outside the liveness phase.
    pub fn new(end: Micros, wall_max: Timestamp, result: Result<Event, Error>) -> Self {
        Self { end, wall_max, wall_min: None, result, start_index: None, further: Vec::new() }
    }

    /// The store's index at which the request was evaluated; for a write that succeeded, its own.
    pub fn index(&self) -> u64 {
        self.result.as_ref().map_or_else(|error| error.index, |event| event.etcd_index)
    }
}
