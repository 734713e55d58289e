//! The watch oracle. It checks etcd's watch guarantees in a recorded history: events are ordered, unique, atomic,
//! reliable, resumable and bookmarkable, and match the store.
//!
//! A watch must deliver every change in its range from its start revision on. The oracle steps through each watch's
//! responses, and checks at each event and progress notification that no earlier change was skipped.
//!
//! ```text
//! created@5   events 6, 8   progress@9   events 9 ✗ told after its bookmark
//!             └ 7 changed nothing in the range, or it is missing ✗
//! ```
//!
//! Events are compared with the replayed model up to the revision where the replay stops being certain. Order,
//! uniqueness and atomicity are checked from the watch alone. The oracle does not check that a client resumed its watch
//! at the right revision.

use std::collections::BTreeSet;

use kontiki::wire::{etcdserverpb as pb, mvccpb::event::EventType};

use super::{
    claims::Timeline,
    order::Seen,
    types::{Kv, Span, show, show_kv},
};
use crate::{
    check::{
        Exemption,
        violation::{LISTED_MAX, Violation},
    },
    history::{Call, History, Micros, Outcome, Settings, WatchLog},
};

/// A watch event as the client received it, with its key-values decoded.
struct Event {
    kv: Kv,
    deletes: bool,
    prev: Option<Kv>,
}

fn decode_event(event: &kontiki::wire::mvccpb::Event) -> Option<Event> {
    let kv = Kv::from_raw(event.kv.as_ref()?)?;
    let prev = match &event.prev_kv {
        Some(raw) => Some(Kv::from_raw(raw)?),
        None => None,
    };
    let deletes = event.r#type == EventType::Delete as i32;
    Some(Event { kv, deletes, prev })
}

/// Formats the first four of `kvs` for a violation's text.
fn show_first<'a>(kvs: impl Iterator<Item = &'a Kv>) -> String {
    kvs.take(4).map(show_kv).collect::<Vec<_>>().join(", ")
}

/// Returns the compactions that may have taken effect, as (target revision, earliest possible time).
fn possible_compactions(history: &History, seen: &Seen) -> Vec<(i64, Micros)> {
    if let Some(written) = seen.written() {
        return written.compactions.clone();
    }

    let mut compactions = Vec::new();
    for op in &history.ops {
        if let Call::Compact(request) = &op.call
            && !matches!(op.outcome, Outcome::Refused { .. })
        {
            compactions.push((request.revision, op.start));
        }
    }
    compactions
}

/// The state of the watch oracle as it steps through the responses of one watch.
struct WatchChecker<'a> {
    log: &'a WatchLog,
    timeline: &'a Timeline,
    compactions: &'a [(i64, Micros)],
    span: Span,
    /// The first revision for which the watch has not yet delivered its events. `None` until the watch is created.
    next_revision: Option<i64>,
    /// The revision of the latest event received. `events` holds that revision's events so far.
    revision: i64,
    events: Vec<Event>,
    /// Whether the events of `revision` are considered complete and have been checked.
    is_revision_complete: bool,
    /// Whether the last response was a fragment, so that the rest of it is still to come.
    fragment: bool,
    /// The highest revision in any progress notification that the watch has received.
    bookmark: i64,
    canceled: bool,
    /// Whether the member canceled the watch for a compaction or a revoked permission. The watch then keeps its id, so
    /// the client's own cancel request may still get a response.
    keeps_id: bool,
    at: Micros,
    violations: Vec<Violation>,
}

impl WatchChecker<'_> {
    fn report(&mut self, rule: &'static str, text: String) {
        if self.violations.len() < LISTED_MAX {
            let text = format!(
                "client {}'s watch {} (member {}) {text}",
                self.log.client, self.log.id, self.log.member
            );
            let ops = Vec::new();
            let watches = vec![self.log.id];
            self.violations.push(Violation { rule, text, ops, watches, at: self.at });
        }
    }

    fn check_response(&mut self, response: &pb::WatchResponse) {
        if self.canceled {
            // Both the member and the client may have canceled the watch, which gives two responses.
            if response.canceled && self.log.cancel.is_some() && std::mem::take(&mut self.keeps_id) {
                return;
            }
            self.report("watch/after-cancel", "was answered after it had been canceled".to_owned());
            return;
        }
        let stream_wide = response.watch_id == -1 && !response.created;
        if self.next_revision.is_none() && !response.created && !stream_wide {
            self.report("watch/created-first", "was answered before it was created".to_owned());
            return;
        }
        if response.created {
            self.check_created(response);
            return;
        }
        if response.canceled {
            self.check_canceled(response);
            return;
        }
        let Some(next) = self.next_revision else { return };
        if response.fragment {
            crate::judged!("watch/fragment");
        }
        if response.fragment && !self.log.create.fragment {
            self.report("watch/fragment", "got a fragment that it did not ask for".to_owned());
        }
        if response.events.is_empty() {
            self.check_progress(next, response);
        } else {
            self.check_events(response);
        }
    }

    fn check_created(&mut self, response: &pb::WatchResponse) {
        crate::judged!("watch/created-first");
        if self.next_revision.is_some() {
            self.report("watch/created-first", "was created twice".to_owned());
            return;
        }
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let start = self.log.create.start_revision;
        self.next_revision = Some(match start {
            0 => revision + 1,
            // A watch with a negative start revision never gets events.
            i64::MIN..0 => i64::MAX,
            _ => start,
        });
        self.canceled = response.canceled;
        let wanted = self.log.create.watch_id;
        if wanted != 0 && !response.canceled {
            crate::judged!("watch/id");
        }
        if wanted != 0 && response.watch_id != wanted && !response.canceled {
            self.report("watch/id", format!("got the id {} and had asked for {wanted}", response.watch_id));
        }
        if response.canceled && response.cancel_reason.is_empty() && response.compact_revision == 0 {
            self.report("watch/canceled", "was refused without a reason".to_owned());
        }
    }

    fn check_progress(&mut self, next: i64, response: &pb::WatchResponse) {
        if self.fragment {
            self.report("watch/fragment", "got a progress notice in the middle of a response".to_owned());
        }
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if revision < next {
            // The notification covers no revision that is still due, so there is nothing to check.
            self.bookmark = self.bookmark.max(revision);
            return;
        }
        self.check_nothing_skipped(next, revision, "was notified of progress up to revision");
        self.bookmark = self.bookmark.max(revision);
        self.next_revision = Some(revision + 1);
    }

    /// Reports a violation if the revisions `from..=to`, which the watch skipped, have a change that it should have
    /// delivered. `prefix` starts the violation's text.
    fn check_nothing_skipped(&mut self, from: i64, to: i64, prefix: &str) {
        if from <= self.timeline.sound_until {
            crate::judged!("watch/reliable");
        }
        let to_sound = to.min(self.timeline.sound_until);
        if let Some(kv) = self.first_owed(from, to_sound) {
            let text = format!("{prefix} {to}, but never of {}", show_kv(kv));
            self.report("watch/reliable", text);
        }
    }

    /// Returns the first change in the revisions `from..=to` that the watch must deliver.
    fn first_owed(&self, from: i64, to: i64) -> Option<&Kv> {
        let mut changes = self.timeline.model.within(&self.span, from, to);
        let (kv, _) =
            changes.find(|(kv, _)| passes_filters(&self.log.create, kv) && !self.may_be_gone(kv))?;
        Some(kv)
    }

    /// Returns true if a compaction to `revision` or later may have taken effect by the time of the current response.
    fn may_be_compacted(&self, revision: i64) -> bool {
        self.compactions.iter().any(|(to, start)| *to >= revision && *start <= self.at)
    }

    /// Returns true if a compaction may have removed `change` before the watch delivered it. At the compaction
    /// revision, only the last change of each key is kept. `change` must point into the model, because two deletions
    /// of a key in one transaction are equal.
    fn may_be_gone(&self, change: &Kv) -> bool {
        let revision = change.mod_revision;
        let versions = self.timeline.model.versions(&change.key).iter();
        let last = versions.rev().find(|kv| kv.mod_revision == revision);
        last.is_some_and(|last| !std::ptr::eq(last, change))
            && Exemption::CompactedEvent.applies(self.may_be_compacted(revision))
    }

    fn check_events(&mut self, response: &pb::WatchResponse) {
        for (number, raw) in response.events.iter().enumerate() {
            crate::judged!("watch/event");
            let Some(event) = decode_event(raw) else {
                self.report("watch/event", "got an event that does not decode".to_owned());
                continue;
            };
            self.check_event(event, number == 0 && !self.fragment);
        }
        let header = response.header.as_ref().map_or(0, |header| header.revision);
        crate::judged!("watch/header");
        if header < self.revision {
            let text = format!("got revision {} under a header of revision {header}", self.revision);
            self.report("watch/header", text);
        }
        self.fragment = response.fragment;
        if !self.fragment {
            self.complete_revision();
        }
    }

    /// Checks one watch event for order, uniqueness and atomicity. `fresh` is true if it is the first event of a
    /// response that does not continue a fragment.
    fn check_event(&mut self, event: Event, fresh: bool) {
        let revision = event.kv.mod_revision;
        if self.bookmark > 0 {
            crate::judged!("watch/bookmark");
        }
        if revision <= self.bookmark && revision > self.revision {
            let text = format!("got {} after its bookmark {}", show_kv(&event.kv), self.bookmark);
            self.report("watch/bookmark", text);
        }

        crate::judged!("watch/unique");
        if self.revision > 0 {
            crate::judged!("watch/ordered");
        }
        if revision < self.revision {
            let text = format!("got {} after revision {}", show_kv(&event.kv), self.revision);
            self.report("watch/ordered", text);
            return;
        }
        if revision == self.revision {
            if self.is_duplicate(&event) {
                self.report("watch/unique", format!("got {} twice", show_kv(&event.kv)));
                return;
            }
            if fresh {
                let text = format!("got revision {revision} in two responses without the fragment flag");
                self.report("watch/atomic", text);
            }
            self.events.push(event);
            return;
        }
        self.complete_revision();
        self.revision = revision;
        self.events = vec![event];
        self.is_revision_complete = false;
    }

    /// Returns true if `event`, which is of the current revision, repeats one that the watch has already delivered.
    fn is_duplicate(&self, event: &Event) -> bool {
        // A transaction may delete, put and delete a key, which gives one event each time. If the revision's changes
        // are unknown, puts and deletions of a key must alternate.
        let Kv { key, mod_revision: revision, .. } = &event.kv;
        if *revision > self.timeline.sound_until {
            let previous = self.events.iter().rfind(|other| other.kv.key == *key);
            let is_unfiltered = self.log.create.filters.is_empty();
            return is_unfiltered && previous.is_some_and(|previous| previous.deletes == event.deletes);
        }

        let received =
            self.events.iter().filter(|other| other.kv.key == *key && other.deletes == event.deletes).count();
        let changes = self.timeline.model.within(&self.span, *revision, *revision);
        let made = changes.filter(|(kv, _)| kv.key == *key && kv.is_deletion() == event.deletes).count();
        received > 0 && received >= made
    }

    /// Marks the events of the current revision as complete. Checks that the watch skipped no earlier change, and that
    /// the events match the model's changes.
    fn complete_revision(&mut self) {
        let Some(next) = self.next_revision else { return };
        let revision = self.revision;
        if std::mem::replace(&mut self.is_revision_complete, true) {
            return;
        }
        crate::judged!("watch/start");
        if revision < next {
            // An event at or below a progress notification has already been reported.
            if revision > self.bookmark {
                self.report("watch/start", format!("got revision {revision}, and begins at {next}"));
            }
            return;
        }
        self.check_nothing_skipped(next, revision - 1, "passed over revision");
        self.next_revision = Some(revision + 1);
        if revision <= self.timeline.sound_until {
            self.compare_with_model(revision);
        }
    }

    fn compare_with_model(&mut self, revision: i64) {
        let create = &self.log.create;
        let changes = self.timeline.model.within(&self.span, revision, revision);
        let expected: Vec<(&Kv, Option<&Kv>)> =
            changes.filter(|(kv, _)| passes_filters(create, kv)).collect();
        crate::judged!("watch/events");
        if expected.len() > 1 {
            crate::judged!("watch/atomic");
        }
        let seen = &self.events;
        let compacted = self.may_be_compacted(revision);
        // Changes that a compaction may have removed need not be delivered. It keeps the last of equal changes, so
        // events are matched from the end.
        let mut delivered: Vec<(Kv, Option<Kv>)> = Vec::new();
        for &(kv, prev) in expected.iter().rev() {
            let next = seen.iter().nth_back(delivered.len());
            let same = next.is_some_and(|next| *kv == next.kv && kv.is_deletion() == next.deletes);
            if same || !self.may_be_gone(kv) {
                delivered.push((kv.clone(), prev.cloned()));
            }
        }
        delivered.reverse();
        let differs = delivered.len() != seen.len()
            || delivered
                .iter()
                .zip(seen)
                .any(|((kv, _), seen)| *kv != seen.kv || kv.is_deletion() != seen.deletes);
        if differs {
            let saw = show_first(seen.iter().map(|event| &event.kv));
            let did = show_first(expected.iter().map(|(kv, _)| *kv));
            self.report("watch/events", format!("got [{saw}] at revision {revision}, which did [{did}]"));
            return;
        }
        for (number, (kv, prev)) in delivered.iter().enumerate() {
            let seen = self.events[number].prev.clone();
            // The same transaction may have deleted the key first, in which case this put created it.
            let is_new = !kv.is_deletion() && kv.create_revision == kv.mod_revision;
            let due = if create.prev_kv && !is_new { prev.clone() } else { None };
            if due.is_some() && (seen.is_some() || !compacted) {
                crate::judged!("watch/prev-kv");
            }
            if seen != due && !Exemption::CompactedEvent.applies(seen.is_none() && compacted) {
                let key = show(&kv.key);
                let seen = seen.as_ref().map_or("nothing".to_owned(), show_kv);
                let due = due.as_ref().map_or("nothing".to_owned(), show_kv);
                let text = format!("got {seen} as what {key} was before revision {revision}, not {due}");
                self.report("watch/prev-kv", text);
            }
        }
    }

    fn check_canceled(&mut self, response: &pb::WatchResponse) {
        crate::judged!("watch/after-cancel");
        self.canceled = true;
        let compacted = response.compact_revision;
        self.keeps_id = compacted != 0 || super::watch_frames::is_revocation(response);
        if compacted == 0 {
            crate::judged!("watch/canceled");
            if self.log.cancel.is_none() && response.cancel_reason.is_empty() {
                self.report("watch/canceled", "was canceled without a reason".to_owned());
            }
            return;
        }
        crate::judged!("watch/compacted");
        if !self.compactions.iter().any(|(to, start)| *to == compacted && *start <= self.at) {
            self.report(
                "watch/compacted",
                format!("was canceled for a compaction to {compacted} that nobody asked for"),
            );
        }
        let next = self.next_revision.unwrap_or(i64::MAX);
        if next >= compacted && self.log.create.start_revision >= 0 {
            let text = format!(
                "was canceled for a compaction to {compacted}, and wants only what is from {next} on"
            );
            self.report("watch/compacted", text);
        }
    }

    /// Reports a progress or cancel request of the watch that got no response in the liveness phase, whose checks begin
    /// at `checks_from`. `ahead` has the ids of the streams that are exempt from the progress check.
    fn check_pending_requests(&mut self, settings: &Settings, checks_from: Micros, ahead: &BTreeSet<u64>) {
        let is_overdue =
            |requested_at: Micros| requested_at.max(checks_from).after(settings.calm_op_max) < settings.ended;
        self.at = settings.ended;
        if let Some(requested_at) = self.log.cancel
            && is_overdue(requested_at)
        {
            let text = format!("was to be canceled at {requested_at}, and was never told that it is");
            self.report("watch/canceled", text);
            return;
        }
        let last = self
            .log
            .responses
            .iter()
            .rev()
            .find(|(_, response)| response.events.is_empty() && !response.created && !response.canceled);
        let last = last.map_or(self.log.start, |(at, _)| *at);
        // A request from before `checks_from` may have been dropped because another watch of the stream was behind.
        let requested_at = self.log.asked.iter().find(|requested_at| {
            **requested_at >= checks_from && **requested_at > last && is_overdue(**requested_at)
        });
        if let Some(requested_at) = requested_at
            && !Exemption::WatchAhead.applies(ahead.contains(&self.log.stream))
        {
            let text = format!("asked for its progress at {requested_at}, and got none to the end");
            self.report("watch/progress", text);
        }
    }

    /// Checks that a watch which is open at the end of the liveness phase has received all due events, progress
    /// notifications and responses. `ahead` has the ids of the streams with a watch that waits for a future revision.
    fn check_liveness(&mut self, history: &History, ahead: &BTreeSet<u64>) {
        let settings = &history.settings;
        let Some(calm_from) = settings.calm_from else { return };
        let Some(next) = self.next_revision else { return };
        let member =
            self.log.responses.iter().find_map(|(_, response)| response.header.as_ref()).map(|h| h.member_id);
        let is_member_up =
            settings.calm_nodes.is_empty() || member.is_some_and(|id| settings.calm_nodes.contains(&id));
        // The recording may continue after `ended` with more faults, so liveness is checked as of `ended`.
        let is_open = self.log.responses.first().is_none_or(|(created, _)| *created <= settings.ended)
            && self.log.ended.is_none_or(|closed| closed > settings.ended);
        if self.canceled || !is_open || !is_member_up {
            return;
        }

        let checks_from = calm_from.after(settings.settle_max);
        self.check_pending_requests(settings, checks_from, ahead);
        if self.log.cancel.is_some() || next == i64::MAX {
            return;
        }
        let Some(due) = due_revision(&self.timeline.seen, settings.ended, settings.calm_op_max) else {
            return;
        };
        if settings.ended < checks_from.after(settings.calm_op_max) {
            return;
        }
        self.at = settings.ended;
        let to = due.min(self.timeline.sound_until);
        crate::judged!("watch/late");
        if let Some(kv) = self.first_owed(next, to) {
            let text = format!("is open to the end and was never told of {}", show_kv(kv));
            self.report("watch/late", text);
        }

        let Some(progress) = settings.progress_max else { return };
        if !self.log.create.progress_notify {
            return;
        }
        if self.log.create.start_revision > self.timeline.seen.floor(settings.ended) {
            // A watch that waits for a future revision gets no progress notifications.
            return;
        }
        let checks_from = checks_from.max(self.log.start);
        let last =
            self.log.responses.iter().map(|(at, _)| *at).max().unwrap_or(self.log.start).max(checks_from);
        if settings.ended.since(checks_from) > progress {
            crate::judged!("watch/progress");
        }
        if settings.ended.since(last) > progress {
            let text = format!("got no progress notice from {last} to the end at {}", settings.ended);
            self.report("watch/progress", text);
        }
    }
}

/// Returns the ids of the streams that have a watch whose start revision is negative, or had not been reached when the
/// recording ended.
fn streams_ahead_of_store(history: &History, seen: &Seen) -> BTreeSet<u64> {
    let newest = seen.floor(history.settings.ended);
    history
        .watches
        .iter()
        .filter(|log| log.create.start_revision < 0 || log.create.start_revision > newest)
        .map(|log| log.stream)
        .collect()
}

/// Returns the newest revision that was known to exist `span` before the time `ended`. `None` if the recording is not
/// longer than `span`.
fn due_revision(seen: &Seen, ended: Micros, span: Micros) -> Option<i64> {
    if ended <= span {
        return None;
    }
    Some(seen.floor(ended.since(span)))
}

/// Returns true if the change `kv` passes the `NOPUT` and `NODELETE` filters of the watch.
fn passes_filters(create: &pb::WatchCreateRequest, kv: &Kv) -> bool {
    use pb::watch_create_request::FilterType;
    let dropped = if kv.is_deletion() { FilterType::Nodelete } else { FilterType::Noput };
    !create.filters.contains(&(dropped as i32))
}

/// Checks all watches in `history` against etcd's watch guarantees. `timeline` is the history's key-value replay.
pub fn check_with(history: &History, timeline: &Timeline) -> Vec<Violation> {
    let compactions = possible_compactions(history, &timeline.seen);
    let ahead = streams_ahead_of_store(history, &timeline.seen);
    let mut violations = super::watch_frames::check(history);
    for log in &history.watches {
        let mut checker = WatchChecker {
            log,
            timeline,
            compactions: &compactions,
            span: Span::of_watch(&log.create.key, &log.create.range_end),
            next_revision: None,
            revision: 0,
            events: Vec::new(),
            is_revision_complete: true,
            fragment: false,
            bookmark: 0,
            canceled: false,
            keeps_id: false,
            at: log.start,
            violations: Vec::new(),
        };
        for (at, response) in &log.responses {
            checker.at = *at;
            checker.check_response(response);
        }
        checker.check_liveness(history, &ahead);
        violations.append(&mut checker.violations);
    }
    violations
}

/// Runs the watch oracle on `history`: like [`check_with`], but computes the key-value replay itself.
pub fn check(history: &History) -> Vec<Violation> {
    check_with(history, &super::linear::timeline(history))
}
