//! Checks that the oracles can detect errors in the history of a real chaos run. Each case corrupts the recorded
//! history in one place, and expects a violation of a specific rule.

use bytes::Bytes;
use kontiki::wire::{RawKeyValue, etcdserverpb as pb};

use judge::{
    check,
    history::{Call, History, Micros, Op, Outcome, Reply},
};

type Corruption = fn(&mut History);

/// The ways to corrupt a history, as (description, prefix of the rule that must report a violation, function that
/// corrupts).
const CORRUPTIONS: [(&str, &str, Corruption); 6] = [
    ("a watch that misses an event", "watch/", miss),
    ("an event that comes twice", "watch/", repeat),
    ("a read that finds another value", "linear/read", falsify),
    ("a read of the past", "linear/stale", make_read_stale),
    ("a write that nobody asked for", "linear/unexplained-revision", forget_put),
    ("a lease that is gone while it was kept", "lease/early", expire),
];

/// Applies each corruption to a copy of `history`, and asserts that the expected rule reports a violation.
pub fn try_all(history: &History) {
    for (what, rule, doctor) in CORRUPTIONS {
        let mut wrong = history.clone();
        doctor(&mut wrong);
        let report = check::all(&wrong);
        let rules: Vec<_> = report.violations.iter().map(|violation| violation.rule).collect();
        assert!(rules.iter().any(|found| found.starts_with(rule)), "{what}: {rules:?}");
    }
}

/// Returns the responses that contain events, from the watch that received the most responses.
fn event_responses(history: &mut History) -> Vec<&mut pb::WatchResponse> {
    let logs = history.watches.iter_mut();
    let log = logs.max_by_key(|log| log.responses.len()).expect("there are watches");
    let responses = log.responses.iter_mut().map(|(_, response)| response);
    responses.filter(|response| !response.events.is_empty()).collect()
}

fn miss(history: &mut History) {
    let mut event_responses = event_responses(history);
    let middle = event_responses.len() / 2;
    event_responses[middle].events.clear();
}

fn repeat(history: &mut History) {
    let mut event_responses = event_responses(history);
    let middle = event_responses.len() / 2;
    let again = event_responses[middle].events.last().cloned().expect("it has events");
    event_responses[middle].events.push(again);
}

/// Returns the last linearizable read of a single key at the current revision that found its key.
fn a_read(history: &mut History) -> &mut Op {
    let reads = history.ops.iter_mut().rev();
    let plain = |op: &Op| {
        let Call::Range(request) = &op.call else { return false };
        let found = matches!(op.outcome.reply(), Some(Reply::Range(range)) if !range.kvs.is_empty());
        found && !request.serializable && request.revision == 0 && request.range_end.is_empty()
    };
    let mut reads = reads.filter(|op| plain(op));
    reads.next().expect("there are reads that find something")
}

fn falsify(history: &mut History) {
    if let Outcome::Ok(Reply::Range(range)) = &mut a_read(history).outcome {
        let mut kv = range.kvs[0].decode_kv().expect("a key-value decodes");
        kv.value = Bytes::from_static(b"never written");
        range.kvs[0] = RawKeyValue::encode(&kv);
    }
}

/// Moves a read to the end of the run without changing its result, which makes the result stale.
fn make_read_stale(history: &mut History) {
    let ended = history.settings.ended;
    let read = a_read(history);
    (read.start, read.end) = (ended, Some(ended.after(Micros(1))));
}

/// Removes a successful put from the history, so that no request explains the revision that it wrote.
fn forget_put(history: &mut History) {
    let put = |op: &Op| matches!(op.outcome.reply(), Some(Reply::Put(_)));
    let puts: Vec<usize> = (0..history.ops.len()).filter(|at| put(&history.ops[*at])).collect();
    history.ops.remove(puts[puts.len() / 2]);
}

/// Adds a keep-alive that finds its lease missing immediately after the lease was granted.
fn expire(history: &mut History) {
    let grants = history.ops.iter().filter_map(|op| match op.outcome.reply() {
        Some(Reply::LeaseGrant(reply)) => Some((reply.id, op.clone())),
        _ => None,
    });
    let (id, mut op) = grants.last().expect("leases were granted");
    let end = op.end.expect("it was answered");
    (op.id, op.start, op.end) = (history.ops.len() as u64, end.after(Micros(1)), Some(end.after(Micros(2))));
    op.call = pb::LeaseKeepAliveRequest { id }.into();
    op.outcome = Outcome::Ok(pb::LeaseKeepAliveResponse { header: None, id, ttl: 0 }.into());
    history.ops.push(op);
}
