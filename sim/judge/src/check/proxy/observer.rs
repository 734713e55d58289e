//! Defines the [`Observer`], the proxy oracle's record of one proxy process; the sibling modules add its checks. All
//! keys are recorded as the cluster stores them, with the namespace prefix.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kontiki::wire::etcdserverpb as pb;
use tonic::metadata::MetadataMap;

use super::namespace::Prefix;
use crate::{
    check::kv::types::Span,
    history::{Call, Micros, Outcome, WatchLog},
};

/// The options of a proxy process that the proxy oracle needs to know.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Setup {
    /// The proxy's `--namespace`: the prefix that it adds to all keys. Empty for none.
    pub namespace: &'static str,
    /// The proxy's `--experimental-leasing-prefix`. Empty if leasing is off.
    pub leasing_prefix: &'static str,
    /// Whether the proxy runs with `--experimental-serializable-ordering`.
    pub ordering: bool,
    /// The maximum number of unread responses that the proxy may buffer for a client's watch stream.
    pub unread_max: usize,
}

/// The identity of a caller of the proxy, taken from the request's gRPC metadata: its auth token, and whether it sets
/// `hasleader`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Who {
    token: Option<String>,
    /// Whether the metadata has the key `authorization`. The proxy forwards metadata without parsing it, so the same
    /// token under `token` and `authorization` counts as two callers.
    in_authorization: bool,
    wants_leader: bool,
}

impl Who {
    /// Reads the caller's identity from gRPC metadata, in the way that a member does.
    pub fn of(metadata: &MetadataMap) -> Self {
        let value_of = |name| Some(metadata.get(name)?.to_str().ok()?.to_owned());
        let token = value_of("token").or_else(|| value_of("authorization"));
        let in_authorization = value_of("authorization").is_some();
        Self { token, in_authorization, wants_leader: value_of("hasleader").is_some() }
    }

    /// Returns the caller's auth token, if it sent one.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }
}

/// An upstream call from the proxy to the cluster, with its outcome.
#[derive(Debug)]
pub(super) struct Exchange {
    pub who: Who,
    pub call: Call,
    pub outcome: Outcome,
}

/// A client's call to which the proxy has not responded yet.
#[derive(Debug)]
pub(super) struct Pending {
    pub who: Who,
    pub call: Call,
    pub start: Micros,
    /// The newest revision in any response that the proxy had given when the call arrived.
    pub floor: i64,
    pub exchanges: Vec<Exchange>,
}

/// A read that a leasing proxy served from the values that it holds locally.
#[derive(Debug)]
pub(super) struct HeldRead {
    pub call: Call,
    pub outcome: Outcome,
    pub start: Micros,
    /// The keys that were read, each with the revision at which the proxy last acquired its leasing key.
    pub keys: Vec<(Bytes, i64)>,
}

/// The oracle's record of a client's watch stream to the proxy.
#[derive(Debug)]
pub(super) struct Stream {
    pub who: Who,
    /// The create requests that await a response, as (event number of the request, index into `Observer::logs`).
    pub pending_creates: VecDeque<(u64, usize)>,
    /// Maps each watch id in use on the stream to its index in `Observer::logs`.
    pub ids: BTreeMap<i64, usize>,
    /// The value of `Observer::deliveries` when the client last read all pending responses of the stream.
    pub deliveries_at_last_read: u64,
    /// The number of the client's progress requests for which it has not read a response yet.
    pub progress_requests: usize,
}

/// An upstream watch that the proxy holds on the cluster, and may share among its clients' watches.
#[derive(Debug)]
pub(super) struct Shared {
    pub topic: (Who, Span),
    pub start: i64,
    /// The revision up to which this upstream watch has delivered all events to the proxy.
    pub delivered_through: i64,
    /// The revision of the upstream watch's last progress notification, or 0 before the first. `None` if it neither
    /// requested nor received any.
    pub progress: Option<i64>,
    /// The event number at which the upstream watch first caught up with its member's revision; `None` until then.
    pub caught_up_at: Option<u64>,
}

/// The oracle for one proxy process, to which the simulator reports the proxy's traffic with both its clients and the
/// cluster. Each call, stream and watch gets a number from a logical clock, which also orders all events.
#[derive(Debug, Default)]
pub struct Observer {
    pub(super) setup: Setup,
    pub(super) clock: u64,
    pub(super) pending: BTreeMap<u64, Pending>,
    /// The upstream calls of the proxy's background tasks, each with the event number of its completion.
    pub(super) background: Vec<(u64, Exchange)>,
    /// The errors and watch cancellations that the cluster has sent to the proxy, as (event number, caller, message).
    pub(super) errors: Vec<(u64, Who, String)>,
    /// The range responses that the proxy's cache may contain, by caller and encoded request.
    pub(super) cacheable: BTreeMap<(Who, Vec<u8>), Vec<pb::RangeResponse>>,
    /// The key ranges that acknowledged calls through the proxy may have written, each with the response's revision.
    pub(super) writes: Vec<(Span, i64)>,
    pub(super) compact_revision: i64,
    pub(super) newest: i64,
    /// The revision at which the proxy last created each leasing key.
    pub(super) acquired_revisions: BTreeMap<Bytes, i64>,
    pub(super) held_reads: Vec<HeldRead>,
    pub(super) streams: BTreeMap<u64, Stream>,
    pub(super) logs: Vec<WatchLog>,
    pub(super) upstream_watches: BTreeMap<u64, Shared>,
    /// For each (caller, key range) that a client has asked to watch, the newest revision that the cluster has
    /// delivered to the proxy.
    pub(super) upstream_revisions: BTreeMap<(Who, Span), i64>,
    /// The upstream watches that the cluster has created, as (event number, (caller, key range), response header).
    pub(super) created_watches: Vec<(u64, (Who, Span), Option<pb::ResponseHeader>)>,
    /// The number of watch responses that the cluster has delivered to the proxy.
    pub(super) deliveries: u64,
}

impl Observer {
    /// Creates the observer for a proxy process that is starting. With ordering, the proxy's responses must not have a
    /// revision below `floor`.
    pub fn new(setup: Setup, floor: i64) -> Self {
        Self { setup, newest: floor, ..Self::default() }
    }

    /// Returns the newest revision in any key-value response that the proxy has given to a client.
    pub const fn newest(&self) -> i64 {
        self.newest
    }

    /// Advances the observer's logical clock, and returns the new event number.
    pub const fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    pub(super) const fn namespace(&self) -> Prefix<'static> {
        Prefix(self.setup.namespace)
    }

    pub(super) const fn leases_keys(&self) -> bool {
        !self.setup.leasing_prefix.is_empty()
    }

    /// Returns the leasing key with which the proxy marks its ownership of `key`. Both keys include the namespace
    /// prefix.
    pub(super) fn leasing_key(&self, key: &[u8]) -> Bytes {
        let own = key.strip_prefix(self.setup.namespace.as_bytes()).unwrap_or(key);
        self.namespace().key(&Prefix(self.setup.leasing_prefix).key(own))
    }

    /// Records that the cluster has failed a request or closed a stream of the caller `who`, with the error message
    /// `text`.
    pub fn failed(&mut self, who: &Who, text: &str) {
        let now = self.tick();
        self.errors.push((now, who.clone(), text.to_owned()));
    }

    /// Returns true if the cluster has sent the error message `text` for the caller `who` after the event number
    /// `since`.
    pub(super) fn got_error(&self, who: &Who, text: &str, since: u64) -> bool {
        let mut recent = self.errors.iter().rev().take_while(|(at, ..)| *at > since);
        recent.any(|(_, caller, error)| caller == who && error == text)
    }

    /// Returns the upstream calls that the proxy's background tasks completed for the caller `who` after the event
    /// number `since`, newest first.
    pub(super) fn exchanges_since(&self, who: &Who, since: u64) -> impl Iterator<Item = &Exchange> {
        let recent = self.background.iter().rev().take_while(move |(at, _)| *at > since);
        recent.map(|(_, exchange)| exchange).filter(move |exchange| exchange.who == *who)
    }
}
