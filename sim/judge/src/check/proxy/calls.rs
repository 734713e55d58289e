//! The part of the proxy oracle that checks responses to calls. Each must be the cluster's own response, a valid cache
//! hit, or a local read of keys that a leasing proxy holds.

use kontiki::wire::etcdserverpb::{self as pb, request_op::Request, response_op::Response};
use prost::Message;

use super::{
    namespace::spans,
    observer::{Exchange, HeldRead, Observer, Pending, Who},
};
use crate::{
    check::{
        Exemption,
        kv::{
            request::Writes,
            types::{Span, show},
        },
    },
    history::{Call, Micros, Outcome, Reply},
};

/// The number of rounds over its endpoints after which a proxy with ordering gives up on a read whose responses are all
/// too old.
const ROUNDS: usize = 5;

/// The source of a response that the proxy gave to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Served {
    /// The proxy passed on the cluster's response.
    Relayed,
    /// The proxy served the response from its cache of serializable reads.
    Cached,
    /// A leasing proxy served the response from values that it holds locally, or has just read.
    Held,
    /// The proxy returned an error that is not the cluster's direct response to this call.
    Failed,
}

fn revision(outcome: &Outcome) -> Option<i64> {
    Some(outcome.reply()?.header()?.revision)
}

fn error(outcome: &Outcome) -> Option<&str> {
    match outcome {
        Outcome::Ok(_) => None,
        Outcome::Refused { message, .. } | Outcome::Unknown(message) => Some(message),
    }
}

fn is_read(call: &Call) -> bool {
    matches!(call, Call::Range(_) | Call::Txn(_)) && Writes::of(call).is_empty()
}

/// Returns the outcome of the client's `call` if the upstream `exchange` executed it, either unchanged or as the first
/// operation of a transaction whose compares succeeded. `None` otherwise.
fn upstream_outcome(exchange: &Exchange, call: &Call) -> Option<Outcome> {
    if exchange.call == *call {
        return Some(exchange.outcome.clone());
    }
    let Call::Txn(guarded) = &exchange.call else { return None };
    let is_first = match (guarded.success.first()?.request.as_ref()?, call) {
        (Request::RequestPut(first), Call::Put(put)) => first == put,
        (Request::RequestDeleteRange(first), Call::DeleteRange(delete)) => first == delete,
        (Request::RequestTxn(first), Call::Txn(txn)) => first == txn,
        _ => false,
    };
    if !is_first {
        return None;
    }

    let Some(Reply::Txn(reply)) = exchange.outcome.reply() else { return Some(exchange.outcome.clone()) };
    if !reply.succeeded {
        return None;
    }
    let header = reply.header;
    let first = reply.responses.first()?;
    Some(Outcome::Ok(match first.response.clone()? {
        Response::ResponsePut(put) => pb::PutResponse { header, ..put }.into(),
        Response::ResponseDeleteRange(delete) => pb::DeleteRangeResponse { header, ..delete }.into(),
        Response::ResponseTxn(txn) => pb::TxnResponse { header, ..txn }.into(),
        Response::ResponseRange(range) => range.into(),
    }))
}

/// Returns the key under which the proxy may cache the response to `range`: the caller, and the encoded request without
/// its `serializable` flag.
fn cache_key(who: &Who, range: &pb::RangeRequest) -> (Who, Vec<u8>) {
    (who.clone(), pb::RangeRequest { serializable: false, ..range.clone() }.encode_to_vec())
}

impl Observer {
    /// Records that a client's call reaches the proxy. Returns the number that identifies the call in
    /// [`Observer::exchanged`] and [`Observer::end`].
    pub fn begin(&mut self, who: Who, call: &Call, start: Micros) -> u64 {
        let number = self.tick();
        // A request with an empty key is invalid, and the namespace prefix must not make it valid.
        let is_valid = spans(call).iter().all(|span| !span.key.is_empty());
        let call = if is_valid { self.namespace().call(call.clone()) } else { call.clone() };
        self.pending.insert(number, Pending { who, call, start, floor: self.newest, exchanges: Vec::new() });
        number
    }

    /// Returns a violation if the proxy's upstream request names a key outside its namespace.
    pub fn sends(&self, call: &Call) -> Option<String> {
        if !self.setup.namespace.is_empty() && !spans(call).is_empty() {
            crate::judged!("proxy/namespace");
        }
        let Span { key, end } = spans(call).into_iter().find(|span| !self.namespace().covers(span))?;
        let name = call.name();
        let key = show(&key);
        let end = show(&end);
        Some(format!("proxy/namespace: a {name} names {key} to {end}, outside of {:?}", self.setup.namespace))
    }

    /// Records the outcome of an upstream call by the proxy. `during` is the number of the client call whose task made
    /// it, or `None` for a background task of the proxy.
    pub fn exchanged(&mut self, during: Option<u64>, who: Who, call: Call, outcome: Outcome) {
        if let Some(text) = error(&outcome) {
            self.failed(&who, text);
        }
        let now = self.tick();
        let exchange = Exchange { who, call, outcome };
        match during.and_then(|number| self.pending.get_mut(&number)) {
            Some(pending) => pending.exchanges.push(exchange),
            None => {
                self.note_acquisition(&exchange);
                self.background.push((now, exchange));
            }
        }
    }

    fn note_acquisition(&mut self, Exchange { call, outcome, .. }: &Exchange) {
        let Call::Txn(txn) = call else { return };
        let Some(Reply::Txn(reply)) = outcome.reply() else { return };
        if !reply.succeeded {
            return;
        }
        for op in &txn.success {
            if let Some(Request::RequestPut(put)) = &op.request {
                let acquired = self.acquired_revisions.entry(put.key.clone()).or_default();
                *acquired = revision(outcome).unwrap_or(0).max(*acquired);
            }
        }
    }

    /// Checks the proxy's response to the client call `number`, and returns where the response came from.
    ///
    /// # Errors
    /// The text of the violation, if the proxy may not respond with `outcome`.
    pub fn end(&mut self, number: u64, outcome: Outcome) -> Result<Served, String> {
        let pending = self.pending.remove(&number).ok_or("proxy/relay: a call has two responses")?;
        let outcome = self.namespace().outcome(outcome);
        let violation_text = |(rule, why): (&str, String)| {
            format!("proxy/{rule}: {why}: {:?} of {:?} got {outcome:?}", pending.call, pending.who)
        };
        crate::judged!("proxy/relay");
        let served = self.response_source(number, &pending, &outcome).map_err(violation_text)?;
        if let Some(revision) = revision(&outcome) {
            if self.setup.ordering && is_read(&pending.call) {
                crate::judged!("proxy/ordering");
                if revision < pending.floor {
                    let why = format!("a response before had revision {}", pending.floor);
                    return Err(violation_text(("ordering", why)));
                }
            }
            self.note_response(pending, outcome, revision, served);
        }
        Ok(served)
    }

    /// Determines where the proxy's response `outcome` to a client call came from. If no source justifies it, returns
    /// the violated rule and a description.
    fn response_source(
        &self,
        number: u64,
        pending: &Pending,
        outcome: &Outcome,
    ) -> Result<Served, (&'static str, String)> {
        let Pending { who, call, exchanges, .. } = pending;
        if let Some(other) = exchanges.iter().find(|exchange| exchange.who != *who) {
            return Err(("relay", format!("the cluster was called as {:?}", other.who)));
        }
        let made: Vec<Outcome> = match call {
            // The proxy shares one upstream renewal among its clients.
            Call::LeaseKeepAlive(_) => {
                let mut renewals = self.exchanges_since(who, number).filter(|other| other.call == *call);
                if renewals.any(|other| other.outcome == *outcome) {
                    vec![outcome.clone()]
                } else {
                    Vec::new()
                }
            }
            _ => exchanges.iter().filter_map(|exchange| upstream_outcome(exchange, call)).collect(),
        };
        if made.len() > 1 && !is_read(call) {
            return Err(("relay", format!("it was made {} times", made.len())));
        }
        let last = made.last().map(|last| self.namespace().visible(last.clone()));
        if last.as_ref() == Some(outcome) {
            return Ok(Served::Relayed);
        }
        let unexplained = || ("relay", format!("the cluster's response was {last:?}"));
        if let Some(text) = error(outcome) {
            let is_shared = matches!(call, Call::LeaseKeepAlive(_)) || self.leases_keys();
            let is_behind = self.setup.ordering && exchanges.len() >= ROUNDS && outcome.is_unknown();
            let is_invalid = spans(call).iter().any(|span| span.key.is_empty()) && !outcome.is_unknown();
            let has_cause = is_invalid
                || (is_shared && self.got_error(who, text, number))
                || Exemption::ProxyBehind.applies(is_behind);
            return if has_cause { Ok(Served::Failed) } else { Err(unexplained()) };
        }
        let may_be_held = self.leases_keys() && who.token().is_none();
        match (call, outcome.reply()) {
            (Call::Range(range), Some(Reply::Range(reply))) if range.serializable && exchanges.is_empty() => {
                match self.cache_miss_reason(who, range, reply) {
                    None => Ok(Served::Cached),
                    Some(_) if may_be_held && range.range_end.is_empty() => Ok(Served::Held),
                    Some(why) => Err(("cache", why)),
                }
            }
            (Call::Range(range), _) if may_be_held && range.range_end.is_empty() => Ok(Served::Held),
            (Call::Txn(_), _) if may_be_held && exchanges.is_empty() => Ok(Served::Held),
            _ => Err(unexplained()),
        }
    }

    /// Returns the reason why the proxy must not serve `reply` to `range` from its cache, or `None` if it is a valid
    /// cache hit.
    fn cache_miss_reason(
        &self,
        who: &Who,
        range: &pb::RangeRequest,
        reply: &pb::RangeResponse,
    ) -> Option<String> {
        crate::judged!("proxy/cache");
        if !self.cacheable.get(&cache_key(who, range)).is_some_and(|replies| replies.contains(reply)) {
            return Some("it is not a response that this token got since its last linearizable read".into());
        }
        if range.revision > 0 {
            let compacted = self.compact_revision;
            if range.revision < compacted {
                return Some(format!("the proxy has compacted to {compacted}"));
            }
            return None;
        }
        let span = Span::new(&range.key, &range.range_end);
        let read = reply.header?.revision;
        let (_, written) =
            self.writes.iter().find(|(other, written)| *written > read && other.meets(&span))?;
        Some(format!("it hides the proxy's write at revision {written}"))
    }

    /// Records what later checks need to know of a successful response to a client: what the cache may now hold, the
    /// writes and compactions that outdate it, and the newest revision.
    fn note_response(
        &mut self,
        Pending { who, call, start, .. }: Pending,
        outcome: Outcome,
        revision: i64,
        served: Served,
    ) {
        match (&call, outcome.reply()) {
            (Call::Range(range), Some(Reply::Range(reply))) if served != Served::Cached => {
                let replies = self.cacheable.entry(cache_key(&who, range)).or_default();
                if !range.serializable {
                    replies.clear();
                }
                replies.push(reply.clone());
            }
            (Call::Compact(compact), _) => {
                self.compact_revision = self.compact_revision.max(compact.revision)
            }
            (Call::Range(_) | Call::Put(_) | Call::DeleteRange(_) | Call::Txn(_), _) => {
                let Writes { puts, deletes, .. } = Writes::of(&call);
                let spans = puts.iter().map(|(key, _)| Span::one(key)).chain(deletes);
                self.writes.extend(spans.map(|span| (span, revision)));
            }
            _ => return,
        }
        self.newest = self.newest.max(revision);
        if served == Served::Held {
            let mut keys = Vec::new();
            for Span { key, .. } in spans(&call) {
                let acquired = self.acquired_revisions.get(&self.leasing_key(&key)).copied().unwrap_or(0);
                keys.push((key, acquired));
            }
            self.held_reads.push(HeldRead { call, outcome, start, keys });
        }
    }
}
