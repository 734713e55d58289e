//! A proxy's responses to calls: each is the cluster's, or comes from the cache, or from the keys that it holds.

use kontiki::wire::etcdserverpb::{self as pb, request_op::Request, response_op::Response};
use prost::Message;

use super::{
    namespace::spans,
    observer::{Exchange, HeldRead, Observer, Pending, Who},
};
use crate::{
    check::{
        Excuse,
        kv::{
            request::Writes,
            types::{Span, show},
        },
    },
    history::{Call, Micros, Outcome, Reply},
};

/// With ordering, a read is given up after so many rounds of the endpoints.
const ROUNDS: usize = 5;

/// Where a response has come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Served {
    /// From the cluster.
    Relayed,
    /// From the cache.
    Cached,
    /// From the values that a leasing proxy holds, or has just read.
    Held,
    /// It is an error of the proxy's own.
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

/// What came of `call`, if the exchange has made it: as it is, or as the first operation behind a guard that held.
fn made(exchange: &Exchange, call: &Call) -> Option<Outcome> {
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
    let Some(Reply::Txn(reply)) = exchange.outcome.reply().filter(|_| is_first) else {
        return is_first.then(|| exchange.outcome.clone());
    };
    let (header, first) = (reply.header, reply.responses.first().filter(|_| reply.succeeded)?);
    Some(Outcome::Ok(match first.response.clone()? {
        Response::ResponsePut(put) => pb::PutResponse { header, ..put }.into(),
        Response::ResponseDeleteRange(delete) => pb::DeleteRangeResponse { header, ..delete }.into(),
        Response::ResponseTxn(txn) => pb::TxnResponse { header, ..txn }.into(),
        Response::ResponseRange(range) => range.into(),
    }))
}

/// What the cache tells responses apart by.
fn cache_key(who: &Who, range: &pb::RangeRequest) -> (Who, Vec<u8>) {
    (who.clone(), pb::RangeRequest { serializable: false, ..range.clone() }.encode_to_vec())
}

impl Observer {
    /// A client's call reaches the proxy. Returns its number.
    pub fn begin(&mut self, who: Who, call: &Call, start: Micros) -> u64 {
        let number = self.tick();
        // Without a key there is no range, in a namespace or not.
        let is_valid = spans(call).iter().all(|span| !span.key.is_empty());
        let call = if is_valid { self.namespace().call(call.clone()) } else { call.clone() };
        self.pending.insert(number, Pending { who, call, start, floor: self.newest, exchanges: Vec::new() });
        number
    }

    /// The proxy calls the cluster.
    pub fn sends(&self, call: &Call) -> Option<String> {
        let Span { key, end } = spans(call).into_iter().find(|span| !self.namespace().covers(span))?;
        let (name, key, end) = (call.name(), show(&key), show(&end));
        Some(format!("proxy/namespace: a {name} names {key} to {end}, outside of {:?}", self.setup.namespace))
    }

    /// The proxy learns what came of its call: in the task of the client's call `during`, or in one of its own.
    pub fn exchanged(&mut self, during: Option<u64>, who: Who, call: Call, outcome: Outcome) {
        if let Some(text) = error(&outcome) {
            self.failed(&who, text);
        }
        let (now, exchange) = (self.tick(), Exchange { who, call, outcome });
        match during.and_then(|number| self.pending.get_mut(&number)) {
            Some(pending) => pending.exchanges.push(exchange),
            None => {
                self.note_acquisition(&exchange);
                self.background.push((now, exchange));
            }
        }
    }

    fn note_acquisition(&mut self, Exchange { call, outcome, .. }: &Exchange) {
        let (Call::Txn(txn), Some(Reply::Txn(reply))) = (call, outcome.reply()) else { return };
        for op in txn.success.iter().filter(|_| reply.succeeded) {
            if let Some(Request::RequestPut(put)) = &op.request {
                let acquired = self.acquired.entry(put.key.clone()).or_default();
                *acquired = revision(outcome).unwrap_or(0).max(*acquired);
            }
        }
    }

    /// The proxy responds to a client's call.
    ///
    /// # Errors
    /// The violation, if it may not respond so.
    pub fn end(&mut self, number: u64, outcome: Outcome) -> Result<Served, String> {
        let pending = self.pending.remove(&number).ok_or("proxy/relay: a call has two responses")?;
        let outcome = self.namespace().outcome(outcome);
        let tell = |(rule, why): (&str, String)| {
            format!("proxy/{rule}: {why}: {:?} of {:?} got {outcome:?}", pending.call, pending.who)
        };
        let served = self.source(number, &pending, &outcome).map_err(tell)?;
        if let Some(revision) = revision(&outcome) {
            if self.setup.ordering && is_read(&pending.call) && revision < pending.floor {
                return Err(tell(("ordering", format!("a response before had revision {}", pending.floor))));
            }
            self.note(pending, outcome, revision, served);
        }
        Ok(served)
    }

    /// Where a response has come from; or else a rule, and how it is broken.
    fn source(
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
            // Clients share renewals.
            Call::LeaseKeepAlive(_) => {
                let mut renewals = self.exchanges_since(who, number).filter(|other| other.call == *call);
                Vec::from_iter(renewals.find(|other| other.outcome == *outcome).map(|_| outcome.clone()))
            }
            _ => exchanges.iter().filter_map(|exchange| made(exchange, call)).collect(),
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
                || (is_shared && self.was_told(who, text, number))
                || Excuse::ProxyBehind.applies(is_behind);
            return if has_cause { Ok(Served::Failed) } else { Err(unexplained()) };
        }
        let may_be_held = self.leases_keys() && who.token().is_none();
        match (call, outcome.reply()) {
            (Call::Range(range), Some(Reply::Range(reply))) if range.serializable && exchanges.is_empty() => {
                match self.not_cached(who, range, reply) {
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

    /// Why the cache can't have this response.
    fn not_cached(&self, who: &Who, range: &pb::RangeRequest, reply: &pb::RangeResponse) -> Option<String> {
        if !self.cacheable.get(&cache_key(who, range)).is_some_and(|replies| replies.contains(reply)) {
            return Some("it is not a response that this token got since its last linearizable read".into());
        }
        if range.revision > 0 {
            let compacted = self.compacted;
            return (range.revision < compacted).then(|| format!("the proxy has compacted to {compacted}"));
        }
        let (span, read) = (Span::new(&range.key, &range.range_end), reply.header?.revision);
        let (_, written) =
            self.writes.iter().find(|(other, written)| *written > read && other.meets(&span))?;
        Some(format!("it hides the proxy's write at revision {written}"))
    }

    /// Notes what a response means for later ones.
    fn note(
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
            (Call::Compact(compact), _) => self.compacted = self.compacted.max(compact.revision),
            (Call::Range(_) | Call::Put(_) | Call::DeleteRange(_) | Call::Txn(_), _) => {
                let Writes { puts, deletes, .. } = Writes::of(&call);
                let spans = puts.iter().map(|(key, _)| Span::one(key)).chain(deletes);
                self.writes.extend(spans.map(|span| (span, revision)));
            }
            _ => return,
        }
        self.newest = self.newest.max(revision);
        if served == Served::Held {
            let acquired = |key: &[u8]| self.acquired.get(&self.leasing_key(key)).copied().unwrap_or(0);
            let keys = spans(&call).into_iter().map(|span| (span.key.clone(), acquired(&span.key))).collect();
            self.held_reads.push(HeldRead { call, outcome, start, keys });
        }
    }
}
