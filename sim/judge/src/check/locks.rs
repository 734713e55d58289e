//! The oracle for locks and elections. It checks in a recorded history that each name has at most one holder at a time,
//! and that holders follow the order of the queue.
//!
//! A client counts as the holder from the response that said so until it begins to release the name. That period ends
//! earlier if its lease is no longer certain to live, is revoked, or if someone else deletes its key. A client may
//! become the holder only after every older key under the name is gone.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{
    kv::{
        claims::{Owner, Timeline},
        request::{Writes, describe},
        types::{Kv, Span, show, show_kv},
    },
    lease::precedes,
    violation::{LISTED_MAX, Violation, violation, violation_at},
};
use crate::history::{Call, Held, History, Micros, Op, Outcome, Reply};

/// Returns the key range of the wait queue of the lock or election `name`: all keys with the prefix `name/`.
pub(crate) fn queue(name: &[u8]) -> Span {
    Span::new(&[name, b"/"].concat().into(), &[name, b"0"].concat().into())
}

/// Returns the key with which `lease` waits for the lock or election `name`: `name/` and the lease id in hex, as Go
/// prints it.
pub fn key_of(name: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [name, format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// Groups the grant, keep-alive and revoke calls in `history` by lease id.
fn calls_by_lease(history: &History) -> BTreeMap<i64, Vec<&Op>> {
    let mut calls: BTreeMap<i64, Vec<&Op>> = BTreeMap::new();
    for op in &history.ops {
        let lease = match (&op.call, op.outcome.reply()) {
            (_, Some(Reply::LeaseGrant(reply))) => reply.id,
            (Call::LeaseKeepAlive(request), Some(_)) => request.id,
            (Call::LeaseGrant(request), None) if op.outcome.is_unknown() => request.id,
            (Call::LeaseRevoke(request), _) => request.id,
            _ => continue,
        };
        calls.entry(lease).or_default().push(op);
    }
    calls
}

/// Returns the time until which the holder in `held` certainly still held its lock or leadership. `calls` are the calls
/// for its lease, and `open` the calls that may have removed its key.
fn held_until(
    held: &Held,
    calls: &[&Op],
    open: &[(&Op, Vec<Span>)],
    history: &History,
    timeline: &Timeline,
) -> Micros {
    let settings = &history.settings;
    let mut until = held.until.unwrap_or(settings.ended);
    let mut lease_valid_until = Micros(0);
    // The holder's key did not exist before `queued`. If the lease id is reused, later calls may concern another lease.
    let queued = match timeline.owner(history, held.created) {
        Some(Owner::Op(op)) if held.created <= timeline.sound_until => history.ops[op].start,
        _ => Micros(0),
    };
    let is_reused = calls.iter().filter(|op| matches!(op.call, Call::LeaseGrant(_))).count() > 1;
    for op in calls {
        let ttl = match (&op.call, &op.outcome) {
            (_, Outcome::Ok(Reply::LeaseGrant(reply))) => reply.ttl,
            // A renewal that finds no lease guarantees nothing.
            (_, Outcome::Ok(Reply::LeaseKeepAlive(reply))) if reply.ttl > 0 => reply.ttl,
            (Call::LeaseRevoke(_), Outcome::Ok(_) | Outcome::Unknown(_)) => {
                if !precedes(op, queued) {
                    until = until.min(op.start);
                }
                continue;
            }
            _ => continue,
        };
        if is_reused {
            let is_in_time = precedes(op, lease_valid_until.max(queued.after(Micros(1))));
            let may_be_revoked = calls.iter().any(|other| {
                matches!(other.call, Call::LeaseRevoke(_))
                    && precedes(other, queued)
                    && !precedes(other, op.start)
            });
            if !is_in_time || may_be_revoked {
                continue;
            }
        }
        let ttl = u64::try_from(ttl).unwrap_or(0);
        let drift = ttl * settings.clock_drift_ppm;
        lease_valid_until =
            lease_valid_until.max(Micros((op.start.0 + ttl * 1_000_000).saturating_sub(drift)));
    }
    if held.lease != 0 {
        until = until.min(lease_valid_until);
    }
    // A call that deletes the holder's key ends its hold.
    let versions = timeline.model.versions(held.key.as_bytes());
    for kv in versions.iter().filter(|kv| kv.is_deletion() && kv.mod_revision > held.created) {
        if let Some(Owner::Op(op)) = timeline.owner(history, kv.mod_revision) {
            until = until.min(history.ops[op].start);
        }
    }
    // So does a call that may have deleted the key, or has attached it to another lease.
    for (op, spans) in open {
        let was_before = precedes(op, if matches!(op.call, Call::Put(_)) { queued } else { held.from });
        if !was_before && spans.iter().any(|span| span.contains(held.key.as_bytes())) {
            until = until.min(op.start);
        }
    }
    until
}

/// Returns the calls that may have removed a holder's key without the replay showing it, each with the affected ranges.
/// These are deletions with an unknown outcome or beyond the certain part of the replay, and puts that move a holder's
/// key to another lease.
fn open_deletions<'a>(history: &'a History, timeline: &Timeline) -> Vec<(&'a Op, Vec<Span>)> {
    // With the backend rows, the timeline has every deletion and its cause.
    let is_known = timeline.whole && timeline.seen.written().is_some();
    let mut removals = Vec::new();
    for op in &history.ops {
        let header = op.outcome.reply().and_then(Reply::header);
        let is_beyond_replay = header.is_some_and(|header| header.revision > timeline.sound_until);
        if (op.outcome.is_unknown() && !is_known) || is_beyond_replay {
            let spans = Writes::of(&op.call).deletes;
            if !spans.is_empty() {
                removals.push((op, spans));
            }
        }
    }

    for op in &history.ops {
        if let Call::Put(put) = &op.call
            && matches!(op.outcome, Outcome::Ok(_) | Outcome::Unknown(_))
            && history.held.iter().any(|held| put.key == held.key.as_bytes() && held.lease != put.lease)
        {
            removals.push((op, vec![Span::one(&put.key)]));
        }
    }
    removals
}

/// Returns the newest revision that may have existed at the time `at`: the call that created the next revision had not
/// started yet.
fn newest_revision_at(history: &History, timeline: &Timeline, at: Micros) -> i64 {
    let first = history.settings.first_revision;
    let first_unstarted = timeline
        .owners
        .iter()
        .position(|owner| matches!(owner, Owner::Op(op) if history.ops[*op].start > at));
    match first_unstarted {
        Some(position) => first + position as i64,
        None if timeline.whole => first + timeline.owners.len() as i64,
        // There may be more revisions than the replay found.
        None => i64::MAX,
    }
}

/// Checks successful `Lock` and `Campaign` calls: at some moment during the call, the returned key must have existed
/// and been the oldest in its queue.
fn check_queue_order(history: &History, timeline: &Timeline) -> Vec<Violation> {
    let mut violations = Vec::new();
    for op in &history.ops {
        let (key, made) = match op.outcome.reply() {
            Some(Reply::Lock(reply)) => (&reply.key, None),
            Some(Reply::Campaign(reply)) => match &reply.leader {
                Some(leader) => (&leader.key, Some(leader.rev)),
                None => continue,
            },
            _ => continue,
        };
        let to = newest_revision_at(history, timeline, op.end.unwrap_or(op.start));
        let Some(slash) = key.iter().rposition(|byte| *byte == b'/') else { continue };
        if to > timeline.sound_until {
            continue;
        }
        let from = timeline.seen.floor(op.start);
        let waiters = queue(&key[..slash]);
        // Each lifetime of the key, as (create revision, delete revision).
        let mut own = lifetimes(timeline, key)
            .into_iter()
            .filter(|(created, _)| made.is_none_or(|made| made == *created));
        let others: Vec<(i64, i64)> = timeline
            .model
            .histories()
            .filter(|(other, _)| *other != key && waiters.contains(other))
            .flat_map(|(other, _)| lifetimes(timeline, other))
            .collect();
        let was_first = own.any(|(created, ended)| {
            let older = others.iter().filter(|(other, _)| *other < created).map(|(_, end)| *end).max();
            // The revision from which no older key is ahead of it.
            let first = older.unwrap_or(0).max(created);
            first <= to && first < ended && ended > from
        });
        if !was_first {
            let text = format!(
                "{} succeeded, and its key {} was never the oldest of its queue",
                describe(op),
                show(key)
            );
            violations.push(violation("locks/turn", text, &[op]));
        }
    }
    violations
}

/// Returns each lifetime of `key` as (create revision, delete revision). The latter is `i64::MAX` if the key was never
/// deleted.
fn lifetimes(timeline: &Timeline, key: &[u8]) -> Vec<(i64, i64)> {
    let mut lifetimes = Vec::new();
    for kv in timeline.model.versions(key) {
        match lifetimes.last_mut() {
            Some((_, end)) if kv.is_deletion() => *end = kv.mod_revision,
            _ if kv.version == 1 => lifetimes.push((kv.mod_revision, i64::MAX)),
            _ => {}
        }
    }
    lifetimes
}

/// Checks that each `Leader` response returns the oldest key of the election at the response's revision.
fn check_leader_responses(history: &History, timeline: &Timeline) -> Vec<Violation> {
    let mut violations = Vec::new();
    for op in &history.ops {
        let Call::Leader(request) = &op.call else { continue };
        let Some(Reply::Leader(reply)) = op.outcome.reply() else { continue };
        let at = reply.header.as_ref().map_or(0, |header| header.revision);
        if at > timeline.sound_until {
            continue;
        }
        let waiters = queue(&request.name);
        let oldest = timeline.model.scan(&waiters, at).min_by_key(|kv| kv.create_revision);
        let reported = reply.kv.as_ref().and_then(Kv::from_raw);
        if oldest != reported.as_ref() {
            let reported = reported.as_ref().map_or("nobody".to_owned(), show_kv);
            let text = format!("{} returned {reported}, who did not lead at revision {at}", describe(op));
            violations.push(violation("locks/leader", text, &[op]));
        }
    }
    violations
}

/// Checks that each lock and election in `history` had one holder at a time, in queue order. `timeline` is the
/// history's key-value replay.
pub fn check_with(history: &History, timeline: &Timeline) -> Vec<Violation> {
    let mut violations = check_queue_order(history, timeline);
    violations.extend(check_leader_responses(history, timeline));

    let calls = calls_by_lease(history);
    let open = open_deletions(history, timeline);
    let mut spans: Vec<(&Held, Micros)> = Vec::with_capacity(history.held.len());
    for held in &history.held {
        let calls = calls.get(&held.lease).map_or(&[] as &[&Op], Vec::as_slice);
        spans.push((held, held_until(held, calls, &open, history, timeline)));
    }
    spans.sort_by_key(|(held, _)| held.from);
    for (number, (held, until)) in spans.iter().enumerate() {
        let has_rival = history.held.iter().any(|other| other.name == held.name && other.key != held.key);
        if has_rival && held.from < *until {
            crate::judged!("locks/exclusive");
        }
        let during = spans[number + 1..].iter().take_while(|(other, _)| other.from < *until);
        // Skip holders whose key may already have been gone when their response arrived.
        for (other, _) in during.filter(|(other, until)| other.from <= *until) {
            if (other.kind, &other.name) == (held.kind, &held.name) && other.key != held.key {
                let text = format!(
                    "client {} held {} from {} and was sure of it until {until}, and client {} held it from {}",
                    held.client,
                    show(held.name.as_bytes()),
                    held.from,
                    other.client,
                    other.from
                );
                violations.push(violation_at("locks/exclusive", other.from, text));
            }
        }
        let now = newest_revision_at(history, timeline, held.from);
        if now > timeline.sound_until {
            continue;
        }
        if has_rival {
            crate::judged!("locks/in-turn");
        }
        let mut end = held.name.clone().into_bytes();
        if let Some(last) = end.last_mut() {
            *last = last.saturating_add(1);
        }
        let span = Span::new(&held.name.clone().into(), &end.into());
        let older = timeline.model.scan(&span, now).find(|kv| kv.create_revision < held.created);
        if let Some(kv) = older {
            let text = format!(
                "client {} held {} from {} with a key of revision {}, and {} of revision {} was there before it",
                held.client,
                show(held.name.as_bytes()),
                held.from,
                held.created,
                show(&kv.key),
                kv.create_revision
            );
            violations.push(violation_at("locks/in-turn", held.from, text));
        }
    }
    violations.truncate(LISTED_MAX);
    violations
}

/// Runs the lock oracle on `history`: like [`check_with`], but computes the key-value replay itself.
pub fn check(history: &History) -> Vec<Violation> {
    check_with(history, &super::kv::linear::timeline(history))
}
