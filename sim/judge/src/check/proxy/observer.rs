//! What is known of one proxy process. All keys are noted as the cluster has them, with the namespace.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kontiki::wire::etcdserverpb as pb;
use tonic::metadata::MetadataMap;

use super::namespace::Prefix;
use crate::{
    check::kv::types::Span,
    history::{Call, Micros, Outcome, WatchLog},
};

/// How a proxy was started.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Setup {
    /// `--namespace`.
    pub namespace: &'static str,
    /// `--experimental-leasing-prefix`.
    pub leasing_prefix: &'static str,
    /// `--experimental-serializable-ordering`.
    pub ordering: bool,
    /// How many responses may wait for a client.
    pub unread_max: usize,
}

/// In whose name a request is made.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Who {
    token: Option<String>,
    /// The proxy passes metadata on unread, so one token under two keys is two callers.
    in_authorization: bool,
    wants_leader: bool,
}

impl Who {
    /// As a member reads it.
    pub fn of(metadata: &MetadataMap) -> Self {
        let text = |name| Some(metadata.get(name)?.to_str().ok()?.to_owned());
        let token = text("token").or_else(|| text("authorization"));
        let in_authorization = text("authorization").is_some();
        Self { token, in_authorization, wants_leader: text("hasleader").is_some() }
    }

    /// Its token.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }
}

/// A call of the proxy to the cluster.
#[derive(Debug)]
pub(super) struct Exchange {
    pub who: Who,
    pub call: Call,
    pub outcome: Outcome,
}

/// A client's call that the proxy has not responded to.
#[derive(Debug)]
pub(super) struct Pending {
    pub who: Who,
    pub call: Call,
    pub start: Micros,
    /// The newest revision of all responses before it.
    pub floor: i64,
    pub exchanges: Vec<Exchange>,
}

/// A read that a leasing proxy has served by itself.
#[derive(Debug)]
pub(super) struct HeldRead {
    pub call: Call,
    pub outcome: Outcome,
    pub start: Micros,
    /// Its keys, each with the revision at which the proxy last took its leasing key.
    pub keys: Vec<(Bytes, i64)>,
}

/// A client's stream of watches.
#[derive(Debug)]
pub(super) struct Stream {
    pub who: Who,
    /// The watches that wait to be created: when each was requested, and its log.
    pub asked: VecDeque<(u64, usize)>,
    /// The logs of the ids that are taken.
    pub ids: BTreeMap<i64, usize>,
    /// How many watch responses the proxy had been given when the client last read all that there was.
    pub drained: u64,
    /// How many more progress requests the client has sent than it has read responses to.
    pub progress_requests: usize,
}

/// A watch of the cluster that serves clients' watches.
#[derive(Debug)]
pub(super) struct Shared {
    pub topic: (Who, Span),
    pub start: i64,
    /// Up to which revision it has told the proxy all.
    pub heard: i64,
    /// The revision of its last progress notification; none if it is to have none.
    pub progress: Option<i64>,
    /// Since when it has caught up with its member.
    pub current: Option<u64>,
}

/// Sees both sides of one proxy process. Whatever begins gets a number, and these numbers order all that happens.
#[derive(Debug, Default)]
pub struct Observer {
    pub(super) setup: Setup,
    pub(super) clock: u64,
    pub(super) pending: BTreeMap<u64, Pending>,
    /// The calls that the proxy's own tasks have made, by their ends.
    pub(super) background: Vec<(u64, Exchange)>,
    /// The texts of the cluster's errors and cancellations.
    pub(super) errors: Vec<(u64, Who, String)>,
    /// What the cache may have, by caller and encoded request.
    pub(super) cacheable: BTreeMap<(Who, Vec<u8>), Vec<pb::RangeResponse>>,
    /// The acknowledged writes, with their revisions.
    pub(super) writes: Vec<(Span, i64)>,
    pub(super) compacted: i64,
    pub(super) newest: i64,
    /// At which revision it last created each leasing key.
    pub(super) acquired: BTreeMap<Bytes, i64>,
    pub(super) held_reads: Vec<HeldRead>,
    pub(super) streams: BTreeMap<u64, Stream>,
    pub(super) logs: Vec<WatchLog>,
    pub(super) shared: BTreeMap<u64, Shared>,
    /// The newest revision that the cluster has told on each topic that a client has asked for.
    pub(super) told: BTreeMap<(Who, Span), i64>,
    /// The watches that the cluster has created: when, on which topic, and with which header.
    pub(super) permitted: Vec<(u64, (Who, Span), Option<pb::ResponseHeader>)>,
    /// How many watch responses the cluster has sent.
    pub(super) deliveries: u64,
}

impl Observer {
    /// For a process that starts now. With ordering, its responses may not be older than `floor`.
    pub fn new(setup: Setup, floor: i64) -> Self {
        Self { setup, newest: floor, ..Self::default() }
    }

    /// The newest revision of its responses.
    pub const fn newest(&self) -> i64 {
        self.newest
    }

    /// A number that is higher than all before.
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

    /// The leasing key of one of the cluster's keys.
    pub(super) fn leasing_key(&self, key: &[u8]) -> Bytes {
        let own = key.strip_prefix(self.setup.namespace.as_bytes()).unwrap_or(key);
        self.namespace().key(&Prefix(self.setup.leasing_prefix).key(own))
    }

    /// The cluster has failed a request or ended a stream, with this text.
    pub fn failed(&mut self, who: &Who, text: &str) {
        let now = self.tick();
        self.errors.push((now, who.clone(), text.to_owned()));
    }

    /// Whether the cluster has given this error to this caller after a moment.
    pub(super) fn was_told(&self, who: &Who, text: &str, since: u64) -> bool {
        let mut recent = self.errors.iter().rev().take_while(|(at, ..)| *at > since);
        recent.any(|(_, whom, error)| whom == who && error == text)
    }

    /// The calls of the proxy's own tasks for this caller after a moment.
    pub(super) fn exchanges_since(&self, who: &Who, since: u64) -> impl Iterator<Item = &Exchange> {
        let recent = self.background.iter().rev().take_while(move |(at, _)| *at > since);
        recent.map(|(_, exchange)| exchange).filter(move |exchange| exchange.who == *who)
    }
}
