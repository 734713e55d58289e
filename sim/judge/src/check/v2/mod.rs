//! The oracle for etcd's v2 API. It checks that the API is linearizable, that watches miss no event, and that keys
//! expire, but never early.
//!
//! Every response carries an index of the store, so no search is needed. A *witness*, which watches all keys from index
//! 1, supplies the events in order. They are replayed on a model, and each response is compared with the model at its
//! index. Watches don't see TTL refreshes, so a history with refreshes must include the events from members' backends,
//! which then replace the witness.

mod model;

use std::collections::{BTreeMap, BTreeSet};

use kontiki::v2::{Action, ErrorCode, Event, KEYS, Method, Node};

use self::model::{Entry, Model, is_below, is_deletion, is_hidden, refreshes};
use super::{
    Violation,
    violation::{LISTED_MAX, violation_at},
};
use crate::{
    check::Exemption,
    history::v2::{V2Op, V2Response},
};

/// The maximum number of quorum reads in the liveness phase that may return the same node after its expiration time.
const OVERDUE_READS_MAX: usize = 12;

/// A v2 call that got a response, paired with that response.
#[derive(Clone, Copy)]
struct Completed<'a> {
    op: &'a V2Op,
    response: &'a V2Response,
}

impl<'a> Completed<'a> {
    fn event(self) -> Option<(&'a Event, &'a Node)> {
        let event = self.response.result.as_ref().ok()?;
        Some((event, event.node.as_ref()?))
    }

    fn is_write(self) -> bool {
        self.op.request.method != Method::Get
    }

    fn is_quorum_read(self) -> bool {
        self.op.request.quorum && !self.op.request.wait && !self.is_write()
    }

    fn violation(self, rule: &'static str, expected: impl std::fmt::Display) -> Violation {
        let text = format!("{:?} got {:?}, but {expected}", self.op.request, self.response.result);
        violation_at(rule, self.response.end, text)
    }

    /// Returns a violation of `rule` unless the response `is_right`.
    fn verdict(self, is_right: bool, rule: &'static str, expected: String) -> Result<(), Violation> {
        if is_right { Ok(()) } else { Err(self.violation(rule, expected)) }
    }
}

/// All known events of the v2 store, and the model's state after each of them, by store index.
struct Timeline<'a> {
    events: BTreeMap<u64, (&'a Event, &'a Node)>,
    models: BTreeMap<u64, Model>,
}

impl Timeline<'_> {
    /// Returns the model's state at the store index `index`, or `None` if `index` is beyond the last known event.
    fn model_at(&self, index: u64) -> Option<&Model> {
        self.events.range(index..).next()?;
        self.models.range(..=index).next_back().map(|(_, model)| model)
    }
}

/// Checks the recorded v2 calls. Returns the violations, and the number of calls that could be compared with the model.
/// Written values must be unique.
pub fn check(ops: &[V2Op]) -> (Vec<Violation>, usize) {
    let mut completed = Vec::new();
    let mut violations = Vec::new();
    for op in ops {
        let Some(response) = &op.response else { continue };
        let call = Completed { op, response };
        if op.request.method != Method::Sync {
            completed.push(call);
        } else if !response.result.as_ref().is_err_and(|error| error.code == ErrorCode::INVALID_FIELD) {
            violations.push(call.violation("v2/write", "only the leader expires keys"));
        }
    }

    let timeline = replay(ops, &completed, &mut violations);
    completed.retain(|call| !call.op.is_stored);
    let compared: Vec<_> = completed.iter().filter_map(|call| compare(*call, &timeline)).collect();
    let judged = compared.len();
    for _ in judged..completed.len() {
        Exemption::UnwitnessedV2.count();
    }

    violations.extend(compared.into_iter().filter_map(Result::err));
    violations.extend(check_real_time_order(&completed));
    violations.extend(check_overdue_expiry(&completed));
    violations.truncate(LISTED_MAX);
    (violations, judged)
}

/// Replays the v2 store's events on the model, up to the first violation. The events come from members' backends if
/// `ops` has such records, and otherwise from a chain of watches on all keys, each starting after the previous one's
/// event.
fn replay<'a>(ops: &[V2Op], completed: &[Completed<'a>], violations: &mut Vec<Violation>) -> Timeline<'a> {
    let mut model = Model::default();
    let mut timeline = Timeline { events: BTreeMap::new(), models: BTreeMap::from([(0, model.clone())]) };
    let mut next = 1;
    let mut values = BTreeSet::new();
    let has_stored = ops.iter().any(|op| op.is_stored);
    for call in completed.iter().filter(|call| call.op.is_stored == has_stored) {
        let request = &call.op.request;
        let sees_all = has_stored || request.wait && request.recursive && request.path == KEYS;
        if !sees_all || request.since != next {
            continue;
        }
        let Some((event, node)) = call.event() else { continue };

        let index = node.modified_index;
        let writes_value = !node.dir && !is_deletion(event) && !event.refresh;
        let value = if writes_value { node.value.as_ref() } else { None };
        if value.is_some() {
            crate::judged!("v2/twice");
        }
        let wrong = if index < next {
            Some(call.violation("v2/watch", "that event is before the requested index"))
        } else if value.is_some_and(|value| !values.insert(value)) {
            Some(call.violation("v2/twice", "that write was applied before"))
        } else {
            check_event_has_cause(*call, (event, node), &model, ops).err()
        };
        if let Some(wrong) = wrong {
            violations.push(wrong);
            break;
        }
        model.apply(event, node);
        timeline.events.insert(index, (event, node));
        timeline.models.insert(index, model.clone());
        next = index + 1;
    }
    timeline
}

/// Returns a violation unless a v2 event is either the expiry of a node that is due, or the effect that one of `ops`
/// has on `model`. `seen` is the call that reported the event.
fn check_event_has_cause(
    seen: Completed,
    (event, node): (&Event, &Node),
    model: &Model,
    ops: &[V2Op],
) -> Result<(), Violation> {
    let index = node.modified_index;
    let before = model.get(&node.key).ok();
    crate::judged!("v2/previous");
    if event.prev_node.as_ref().map(Entry::of).as_ref() != before {
        return Err(seen.violation("v2/previous", format!("the previous node was {before:?}")));
    }
    if event.action == Action::Expire {
        crate::judged!("v2/early");
        let due = before.and_then(|entry| entry.expiration).is_some_and(|at| at <= seen.response.wall_max);
        return if due {
            Ok(())
        } else {
            Err(seen.violation("v2/early", "no clock had reached its expiration"))
        };
    }
    crate::judged!("v2/unexplained");
    let after = if is_deletion(event) { None } else { Some(Entry::of(node)) };
    for op in ops {
        let request = &op.request;
        if matches!(request.method, Method::Get | Method::Sync) || op.start > seen.response.end {
            continue;
        }
        if let Some(response) = &op.response
            && (response.result.is_err() || response.index() != index)
        {
            continue;
        }

        let has_this_effect = event.refresh == refreshes(request, event.action)
            && model
                .write(request, index)
                .is_ok_and(|(action, path)| action == event.action && path == node.key)
            && model.written(request, event.action, &node.key, index) == after;
        if has_this_effect {
            return Ok(());
        }
    }
    Err(seen.violation("v2/unexplained", "no call does that"))
}

/// Compares the response to a v2 call with the replayed model. `None` if the replay did not reach the response's index.
fn compare(call: Completed, timeline: &Timeline) -> Option<Result<(), Violation>> {
    let request = &call.op.request;
    let index = call.response.index();

    let code = call.response.result.as_ref().err().map(|error| error.code);
    if request.wait {
        return compare_watch(call, timeline);
    }
    let model = timeline.model_at(index)?;
    Some(match call.event() {
        Some(made) if call.is_write() => {
            crate::judged!("v2/write");
            let seen = timeline.events.get(&index);
            let same = seen.is_some_and(|seen| is_same_change(*seen, made));
            call.verdict(same, "v2/write", format!("the event at its index is {seen:?}"))
        }
        None if call.is_write() => {
            crate::judged!("v2/write");
            let expected = model.write(request, index + 1);
            let same = expected.as_ref().err() == code.as_ref();
            call.verdict(same, "v2/write", format!("the model has {expected:?}"))
        }
        Some((_, node)) if request.sorted && !is_sorted(node) => {
            Err(call.violation("v2/read", "that is not sorted"))
        }
        read => {
            crate::judged!("v2/read");
            let got = read.map(|(_, node)| flatten(node)).ok_or(code.unwrap_or(ErrorCode(0)));
            let expected = model.read(request);
            call.verdict(got == expected, "v2/read", format!("the model has {expected:?}"))
        }
    })
}

/// Checks that each event of a v2 watch is the next event in `timeline` that matches the watch. `None` if that can't be
/// decided, such as when the replay did not get that far.
fn compare_watch(call: Completed, timeline: &Timeline) -> Option<Result<(), Violation>> {
    let request = &call.op.request;
    let response = call.response;
    let (first, _) = call.event()?;
    let mut events: Vec<&Event> = [first].into_iter().chain(&response.further).collect();
    // As in etcd, a stream gets the deletion of its own path twice.
    events.dedup_by(|one, other| {
        is_deletion(one)
            && one.node == other.node
            && one.node.as_ref().is_some_and(|node| node.key == request.path)
    });
    let since = if request.since == 0 { response.start_index? + 1 } else { request.since };
    let mut due =
        timeline.events.range(since..).map(|(_, seen)| *seen).filter(|seen| concerns(call, *seen, timeline));
    for event in events {
        let node = event.node.as_ref()?;
        let next = due.next();
        timeline.model_at(node.modified_index)?;
        crate::judged!("v2/watch");
        if !next.is_some_and(|next| is_same_change(next, (event, node))) {
            return Some(Err(call.violation(
                "v2/watch",
                format!("{next:?} is due in place of event {}", node.modified_index),
            )));
        }
        if event.action == Action::Expire && event.prev_node.as_ref()?.expiration > Some(response.wall_max) {
            return Some(Err(call.violation("v2/early", "no clock had reached its expiration")));
        }
    }
    Some(Ok(()))
}

/// Returns true if the v2 watch `call` must get the event. As in etcd, an event from before the watch began also
/// matches if its node is hidden, or if it deletes a directory above a watched path that did not exist.
fn concerns(call: Completed, (event, node): (&Event, &Node), timeline: &Timeline) -> bool {
    let watch = &call.op.request;
    let index = node.modified_index;
    let is_past = call.response.start_index.is_none_or(|start| index <= start);

    let is_inside = watch.recursive
        && is_below(&node.key, &watch.path)
        && (is_past || !is_hidden(&node.key, &watch.path));
    let is_removed = is_deletion(event)
        && node.dir
        && is_below(&watch.path, &node.key)
        && (is_past || timeline.model_at(index - 1).is_some_and(|model| model.get(&watch.path).is_ok()));
    !event.refresh && (node.key == watch.path || is_inside || is_removed)
}

fn is_sorted(node: &Node) -> bool {
    node.nodes.is_sorted_by_key(|child| &child.key) && node.nodes.iter().all(is_sorted)
}

/// Returns true if two v2 events describe the same change. TTLs are ignored, because they depend on the member's clock.
fn is_same_change((event, node): (&Event, &Node), (other_event, other_node): (&Event, &Node)) -> bool {
    event.action == other_event.action
        && node.key == other_node.key
        && Entry::of(node) == Entry::of(other_node)
        && event.prev_node.as_ref().map(Entry::of) == other_event.prev_node.as_ref().map(Entry::of)
}

fn flatten(node: &Node) -> BTreeMap<String, Entry> {
    let mut all: BTreeMap<_, _> = node.nodes.iter().flat_map(flatten).collect();
    all.insert(node.key.clone(), Entry::of(node));
    all
}

/// Checks the real-time order of v2 calls: a write or quorum read must not be evaluated before any index that a client
/// had seen when the call began.
fn check_real_time_order<'a>(completed: &'a [Completed]) -> impl Iterator<Item = Violation> + 'a {
    completed.iter().filter(|call| call.is_write() || call.is_quorum_read()).filter_map(|call| {
        let before = completed.iter().filter(|earlier| earlier.response.end < call.op.start);
        let seen = before.map(|earlier| earlier.response.index()).max()?;
        crate::judged!("v2/stale");
        let least = seen + u64::from(call.is_write() && call.response.result.is_ok());
        if call.response.index() < least {
            return Some(call.violation("v2/stale", format!("index {seen} was seen before")));
        }
        None
    })
}

fn check_overdue_expiry(completed: &[Completed]) -> Option<Violation> {
    let mut reads: BTreeMap<(String, u64), usize> = BTreeMap::new();
    for call in completed.iter().filter(|call| call.is_quorum_read()) {
        let Some(now) = call.response.wall_min else { continue };
        let Some((_, node)) = call.event() else { continue };
        for (path, entry) in flatten(node) {
            let count = reads.entry((path.clone(), entry.modified)).or_default();
            if entry.expiration.is_some() {
                crate::judged!("v2/late");
            }
            *count += usize::from(entry.expiration.is_some_and(|at| at < now));
            if *count > OVERDUE_READS_MAX {
                return Some(call.violation("v2/late", format!("{path} should have expired")));
            }
        }
    }
    None
}
