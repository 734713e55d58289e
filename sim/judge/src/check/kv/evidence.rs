//! Collects what is known about revisions that no successful call claims. The replay uses this evidence to find out
//! which call with an unknown outcome, or which lease, created such a revision.
//!
//! A watch that covers the revision shows exactly what it changed in the watched range. A range response, or the
//! previous value in a write's response, shows a key-value that it created.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki::wire::{
    RawKeyValue,
    etcdserverpb::{self as pb, request_op::Request, response_op::Response},
    mvccpb::event::EventType,
};

use super::{
    model::{Change, Model},
    types::{Kv, Span, show_kv},
};
use crate::history::{Call, History, Outcome, Reply, WatchLog};

/// The watch id of the `Witness` that stands for the backend rows that the members wrote, rather than for a real watch.
const ROWS: u64 = u64::MAX;

/// The events of one unfiltered watch, which are complete for its key range between two revisions.
#[derive(Clone, Debug)]
struct Witness {
    watch: u64,
    span: Span,
    /// The first revision for which the watch has delivered all events. `to` is the last.
    from: i64,
    to: i64,
    /// The key-values and tombstones that the watch delivered for the revisions whose cause is sought, by revision.
    events: BTreeMap<i64, Vec<Kv>>,
}

/// What responses, watches and backend rows show about the changes of the revisions that no successful call claims.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    puts: BTreeMap<i64, BTreeMap<Bytes, Kv>>,
    deletions: BTreeMap<i64, BTreeSet<Bytes>>,
    witnesses: Vec<Witness>,
    watches: BTreeMap<i64, BTreeSet<u64>>,
    /// The revisions that a compaction may have targeted. A watch that reads such a revision after the compaction sees
    /// only the last change of each key in it.
    compaction_targets: BTreeSet<i64>,
}

/// Returns the inclusive range of revisions for which `watch` has delivered all its events. `None` if the watch was not
/// created, or has a negative start revision.
pub fn covered_revisions(watch: &WatchLog) -> Option<(i64, i64)> {
    let (_, created) = watch.responses.iter().find(|(_, response)| response.created)?;
    let start = watch.create.start_revision;
    if created.canceled || start < 0 {
        return None;
    }
    let from = if start > 0 { start } else { created.header.as_ref()?.revision + 1 };
    let mut to = from - 1;
    for (_, response) in &watch.responses {
        if response.canceled {
            break;
        }
        let last = response.events.last().and_then(|event| Kv::from_raw(event.kv.as_ref()?));
        if let Some(kv) = &last
            && !response.fragment
        {
            to = to.max(kv.mod_revision);
        } else if last.is_none() && !response.created {
            to = to.max(response.header.as_ref().map_or(0, |header| header.revision));
        }
    }
    Some((from, to))
}

impl Evidence {
    /// Collects what the responses and watch events in `history` show about `revisions`, which must be sorted.
    pub fn collect(history: &History, revisions: &[i64]) -> Self {
        let mut evidence = Self::default();
        if revisions.is_empty() {
            return evidence;
        }
        for op in &history.ops {
            if let (Call::Compact(request), Outcome::Ok(_) | Outcome::Unknown(_)) = (&op.call, &op.outcome) {
                evidence.compaction_targets.insert(request.revision);
            }
            if let Outcome::Ok(reply) = &op.outcome {
                evidence.record_reply(&op.call, reply, revisions);
            }
        }
        for watch in &history.watches {
            evidence.record_watch(watch, revisions);
        }
        evidence
    }

    /// Adds the changes that the members wrote at `revisions`, if `written` has them. They count like the events of a
    /// watch on all keys.
    pub fn with_rows(mut self, written: Option<&Model>, revisions: &[i64]) -> Self {
        let Some(written) = written else { return self };
        let mut events: BTreeMap<i64, Vec<Kv>> = BTreeMap::new();
        for &revision in revisions {
            for Change { kv, .. } in written.changes(revision) {
                self.record_change(kv.is_deletion(), kv, &mut events);
            }
        }
        let span = Span::new(&Bytes::new(), &Bytes::from_static(&[0]));
        self.witnesses.push(Witness { watch: ROWS, span, from: 0, to: written.revision(), events });
        self
    }

    /// Records an observed put or deletion of `kv` in the evidence, and in `events`, the events of the witness that saw
    /// it.
    fn record_change(&mut self, deleted: bool, kv: Kv, events: &mut BTreeMap<i64, Vec<Kv>>) {
        let revision = kv.mod_revision;
        if deleted {
            self.deletions.entry(revision).or_default().insert(kv.key.clone());
        } else {
            self.puts.entry(revision).or_default().insert(kv.key.clone(), kv.clone());
        }
        let at = events.entry(revision).or_default();
        // Duplicate events are left to the watch oracle.
        if !at.contains(&kv) {
            at.push(kv);
        }
    }

    fn record_key_value(&mut self, raw: &RawKeyValue, revisions: &[i64]) {
        let Some(kv) = Kv::from_raw(raw) else { return };
        if revisions.binary_search(&kv.mod_revision).is_ok() {
            self.puts.entry(kv.mod_revision).or_default().insert(kv.key.clone(), kv);
        }
    }

    fn record_range(&mut self, request: &pb::RangeRequest, response: &pb::RangeResponse, revisions: &[i64]) {
        // A key-value from a `keys_only` read would be mistaken for one with an empty value.
        if !request.keys_only {
            response.kvs.iter().for_each(|kv| self.record_key_value(kv, revisions));
        }
    }

    fn record_reply(&mut self, call: &Call, reply: &Reply, revisions: &[i64]) {
        match (call, reply) {
            (Call::Range(request), Reply::Range(response)) => self.record_range(request, response, revisions),
            (_, Reply::Put(response)) => {
                response.prev_kv.iter().for_each(|kv| self.record_key_value(kv, revisions));
            }
            (_, Reply::DeleteRange(response)) => {
                response.prev_kvs.iter().for_each(|kv| self.record_key_value(kv, revisions));
            }
            (Call::Txn(request), Reply::Txn(response)) => self.record_txn(request, response, revisions),
            _ => {}
        }
    }

    fn record_txn(&mut self, request: &pb::TxnRequest, response: &pb::TxnResponse, revisions: &[i64]) {
        let ops = if response.succeeded { &request.success } else { &request.failure };
        for (op, response) in ops.iter().zip(&response.responses) {
            match (&op.request, &response.response) {
                (Some(Request::RequestRange(request)), Some(Response::ResponseRange(response))) => {
                    self.record_range(request, response, revisions);
                }
                (Some(Request::RequestTxn(request)), Some(Response::ResponseTxn(response))) => {
                    self.record_txn(request, response, revisions);
                }
                (_, Some(Response::ResponsePut(response))) => {
                    response.prev_kv.iter().for_each(|kv| self.record_key_value(kv, revisions));
                }
                (_, Some(Response::ResponseDeleteRange(response))) => {
                    response.prev_kvs.iter().for_each(|kv| self.record_key_value(kv, revisions));
                }
                _ => {}
            }
        }
    }

    fn record_watch(&mut self, watch: &WatchLog, revisions: &[i64]) {
        let mut events: BTreeMap<i64, Vec<Kv>> = BTreeMap::new();
        for event in watch.responses.iter().flat_map(|(_, response)| &response.events) {
            let Some(kv) = event.kv.as_ref().and_then(Kv::from_raw) else { continue };
            let revision = kv.mod_revision;
            if revisions.binary_search(&revision).is_err() {
                continue;
            }
            self.watches.entry(revision).or_default().insert(watch.id);
            self.record_change(event.r#type == EventType::Delete as i32, kv, &mut events);
        }
        if let Some((from, to)) = covered_revisions(watch)
            && watch.create.filters.is_empty()
        {
            let span = Span::of_watch(&watch.create.key, &watch.create.range_end);
            self.witnesses.push(Witness { watch: watch.id, span, from, to, events });
        }
    }

    /// Returns one of the key-values that `revision` is known to have put, if there is any.
    pub fn any_put(&self, revision: i64) -> Option<&Kv> {
        self.puts.get(&revision)?.values().next()
    }

    /// Returns all key-values that `revision` is known to have put.
    pub fn puts(&self, revision: i64) -> impl Iterator<Item = &Kv> {
        self.puts.get(&revision).into_iter().flat_map(BTreeMap::values)
    }

    /// Returns one of the keys that `revision` is known to have deleted, if there is any.
    pub fn any_deletion(&self, revision: i64) -> Option<&Bytes> {
        self.deletions.get(&revision)?.first()
    }

    /// Returns all known changes of `revision`: its puts, then its deletions as tombstones.
    pub fn known_changes(&self, revision: i64) -> Vec<Kv> {
        let deleted = self.deletions.get(&revision).into_iter().flatten();
        let gone = deleted.map(|key| Kv { key: key.clone(), mod_revision: revision, ..Kv::default() });
        // A transaction that both puts and deletes a key puts it first.
        self.puts(revision).cloned().chain(gone).collect()
    }

    /// Returns the ids of the watches that received events of `revision`.
    pub fn watches(&self, revision: i64) -> Vec<u64> {
        self.watches.get(&revision).into_iter().flatten().copied().collect()
    }

    /// Describes an observation that contradicts `revision` having made exactly `changes`. `None` if all evidence fits.
    pub fn find_contradiction(&self, revision: i64, changes: &[Change]) -> Option<String> {
        for kv in self.known_changes(revision) {
            if !changes.iter().any(|change| change.kv == kv) {
                return Some(format!("{} was seen", show_kv(&kv)));
            }
        }
        for witness in self.witnesses.iter().filter(|w| (w.from..=w.to).contains(&revision)) {
            // A key that is deleted, put and deleted again has two identical changes, which the evidence holds only
            // once.
            let mut within: Vec<&Kv> = Vec::new();
            for kv in changes.iter().map(|change| &change.kv).filter(|kv| witness.span.contains(&kv.key)) {
                if !within.contains(&kv) {
                    within.push(kv);
                }
            }
            let seen: Vec<&Kv> = witness.events.get(&revision).into_iter().flatten().collect();
            let thinned = witness.watch != ROWS
                && self.compaction_targets.contains(&revision)
                && seen.len() < within.len();
            if thinned && seen.iter().all(|kv| within.contains(kv)) {
                continue;
            }
            // Two calls may change the same keys in different orders. The order of a watch's events is left to the
            // watch oracle.
            if witness.watch == ROWS && within != seen {
                return Some("the members wrote other rows, or in another order".into());
            }
            if within.len() != seen.len() || within.iter().any(|kv| !seen.contains(kv)) {
                return Some(format!("watch {} saw {} events in its range", witness.watch, seen.len()));
            }
        }
        None
    }
}
