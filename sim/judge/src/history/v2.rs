//! The recorded calls of etcd's v2 API, which the v2 oracle checks. They are kept apart from the
//! [`History`](super::History), since the v2 store shares no state with v3.

use kontiki::v2::{Error, Event, KEYS, Method, Request, Timestamp};

use super::Micros;

/// A recorded call of etcd's v2 API, with its response if there was one.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct V2Op {
    /// The v2 request: a read, a write, or a watch.
    pub request: Request,
    /// When the request was sent.
    pub start: Micros,
    /// The v2 store's response. `None` after a timeout or a member's error, in which case a write may still take
    /// effect.
    pub response: Option<V2Response>,
    /// Whether this record is an event that was read directly from a member's backend, rather than a real call.
    pub(crate) is_stored: bool,
}

/// A recorded response of the v2 store, with bounds on the members' wall clocks for checking key expiry.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct V2Response {
    /// When the response arrived.
    pub end: Micros,
    /// An upper bound on all members' wall clocks when the response arrived.
    pub wall_max: Timestamp,
    /// A time that all members' wall clocks had passed. It is known only in the liveness phase.
    pub wall_min: Option<Timestamp>,
    /// The event that the v2 store returned, or its error.
    pub result: Result<Event, Error>,
    /// For a watch, the v2 store's index when the watch began, if it is known.
    #[doc(hidden)]
    pub start_index: Option<u64>,
    /// For a streaming watch, the events that followed the first one, which is in `result`.
    #[doc(hidden)]
    pub further: Vec<Event>,
}

impl V2Op {
    /// Creates the record of a call that has no response yet.
    pub fn new(request: Request, start: Micros) -> Self {
        Self { request, start, response: None, is_stored: false }
    }

    /// Creates a record of an event that was read directly from a member's backend, where it is the first event at or
    /// after the index `since`.
    #[doc(hidden)]
    pub fn stored(since: u64, event: V2Response) -> Self {
        let mut request = Request::new(Method::Get, KEYS);
        request.since = since;
        Self { request, start: event.end, response: Some(event), is_stored: true }
    }
}

impl V2Response {
    /// Creates a response with no lower bound on the wall clocks (`wall_min`), as for one outside the liveness phase.
    pub fn new(end: Micros, wall_max: Timestamp, result: Result<Event, Error>) -> Self {
        Self { end, wall_max, wall_min: None, result, start_index: None, further: Vec::new() }
    }

    /// Returns the v2 store's index at which the request was evaluated. For a successful write, that is the index which
    /// the write created.
    pub fn index(&self) -> u64 {
        self.result.as_ref().map_or_else(|error| error.index, |event| event.etcd_index)
    }
}
