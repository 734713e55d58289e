//! The part of the watch oracle that checks everything in watch responses except the events: watch ids, rejections and
//! their reasons, and fields that must be empty.

use std::collections::BTreeMap;

use kontiki::{error::Refusal, wire::etcdserverpb as pb};

use super::types::Span;
use crate::{
    check::violation::{LISTED_MAX, Violation},
    history::{History, Micros, WatchLog},
};

/// etcd's `cancel_reason` for a create request whose watch id is already in use on the stream.
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";

/// A violation by a watch, as (rule name, description).
type Wrong = (&'static str, String);

/// Returns true if `response` cancels an existing watch because its user no longer has permission.
pub(in crate::check) fn is_revocation(response: &pb::WatchResponse) -> bool {
    response.canceled
        && !response.created
        && response.cancel_reason.contains(&Refusal::PermissionDenied.to_string())
}

/// Returns the `watch_id` that the member assigned to the watch, or `None` if the watch was not created.
fn id_of(log: &WatchLog) -> Option<i64> {
    let (_, created) = log.responses.iter().find(|(_, response)| response.created)?;
    if created.canceled { None } else { Some(created.watch_id) }
}

/// Checks the `response` to a watch's create request, received at `at`: a created watch needs an unused id and a
/// non-empty range, and a rejection needs a true reason. `earlier` are the previous watches of the same stream.
fn check_create_response(
    log: &WatchLog,
    earlier: &[&WatchLog],
    at: Micros,
    response: &pb::WatchResponse,
) -> Option<Wrong> {
    let empty = Span::of_watch(&log.create.key, &log.create.range_end).is_empty();
    let earlier_with_id = |id: i64| earlier.iter().filter(move |other| id_of(other) == Some(id));
    if !response.canceled {
        if !earlier.is_empty() {
            crate::judged!("watch/id");
        }
        let open_with_same_id = earlier_with_id(response.watch_id)
            .find(|other| !other.responses.iter().any(|(end, ended)| ended.canceled && *end <= at));
        if let Some(other) = open_with_same_id {
            let other = other.id;
            let own = log.id;
            let id = response.watch_id;
            return Some((
                "watch/id",
                format!("was created: watches {other} and {own} of one stream both have the id {id}"),
            ));
        }
        if empty {
            return Some(("watch/refused", "was created for a range that can hold no key".to_owned()));
        }
        return None;
    }
    crate::judged!("watch/refused");
    let right = match response.cancel_reason.as_str() {
        // A stream's requests are handled in order. An id stays in use until the client cancels it, even after a
        // compaction.
        DUPLICATE_ID => {
            let id = log.create.watch_id;
            id != 0 && earlier_with_id(id).any(|other| other.cancel.is_none_or(|cancel| cancel >= log.start))
        }
        EMPTY_RANGE => empty,
        reason => reason != Refusal::Compacted.to_string() || log.create.start_revision < 0,
    };
    if right {
        return None;
    }
    Some(("watch/refused", format!("was refused ({}), which is not so", response.cancel_reason)))
}

/// Returns a violation if the fields of a watch response contradict each other, or if it is a cancellation or progress
/// notification that the client did not request.
fn check_fields(log: &WatchLog, at: Micros, response: &pb::WatchResponse) -> Option<Wrong> {
    crate::judged!("watch/fields");
    let pb::WatchResponse { created, canceled, compact_revision, fragment, .. } = *response;
    let has_events = !response.events.is_empty();
    let reason = !response.cancel_reason.is_empty();
    if (created || canceled) && has_events
        || fragment && !has_events
        || !canceled && (reason || compact_revision != 0)
    {
        return Some((
            "watch/fields",
            format!("got a response whose fields contradict each other: {response:?}"),
        ));
    }
    // The ledger oracle checks cancellations for a revoked permission.
    let needs_request = canceled && !created && compact_revision == 0 && reason && !is_revocation(response);
    if needs_request && log.cancel.is_none_or(|requested_at| requested_at > at) {
        return Some(("watch/canceled", format!("was canceled ({}) unasked", response.cancel_reason)));
    }
    let notifies = !created && !canceled && !has_events && response.watch_id != -1;
    if notifies {
        crate::judged!("watch/progress");
    }
    if notifies && !log.create.progress_notify && log.asked.is_empty() {
        return Some(("watch/progress", "got a progress notification that it did not ask for".to_owned()));
    }
    None
}

pub(super) fn check(history: &History) -> Vec<Violation> {
    let mut streams: BTreeMap<u64, Vec<&WatchLog>> = BTreeMap::new();
    let mut violations = Vec::new();
    for log in &history.watches {
        let earlier = streams.entry(log.stream).or_default();
        for (at, response) in &log.responses {
            let wrong_creation =
                if response.created { check_create_response(log, earlier, *at, response) } else { None };
            if let Some((rule, text)) = wrong_creation.or_else(|| check_fields(log, *at, response)) {
                let text = format!("client {}'s watch {} (member {}) {text}", log.client, log.id, log.member);
                violations.push(Violation { rule, text, ops: Vec::new(), watches: vec![log.id], at: *at });
            }
        }
        earlier.push(log);
    }
    violations.truncate(LISTED_MAX);
    violations
}
