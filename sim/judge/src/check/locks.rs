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
    violation::{LISTED_MAX, Violation, violation},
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
fn by_lease(history: &History) -> BTreeMap<i64, Vec<&Op>> {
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
fn until(
    held: &Held,
    calls: &[&Op],
    open: &[(&Op, Vec<Span>)],
    history: &History,
    timeline: &Timeline,
) -> Micros {
    let settings = &history.settings;
    let mut until = held.until.unwrap_or(settings.ended);
    let mut lives = Micros(0);
    // The holder's key did not exist before `queued`. If the lease id is reused, later calls may concern another lease.
    let queued = match timeline.owner(history, held.created).filter(|_| held.created <= timeline.sound_until)
    {
        Some(Owner::Op(op)) => history.ops[op].start,
        Some(Owner::LeaseEnd(_) | Owner::Unexplained) | None => Micros(0),
    };
    let again = calls.iter().filter(|op| matches!(op.call, Call::LeaseGrant(_))).count() > 1;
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
        let revoked = |other: &&Op| {
            matches!(other.call, Call::LeaseRevoke(_))
                && precedes(other, queued)
                && !precedes(other, op.start)
        };
        if again && (!precedes(op, lives.max(queued.after(Micros(1)))) || calls.iter().any(revoked)) {
            continue;
        }
        let ttl = u64::try_from(ttl).unwrap_or(0);
        let less = ttl * settings.clock_drift_ppm;
        lives = lives.max(Micros((op.start.0 + ttl * 1_000_000).saturating_sub(less)));
    }
    if held.lease != 0 {
        until = until.min(lives);
    }
    // A call that deletes the holder's key ends its hold.
    let deleted = timeline.model.versions(held.key.as_bytes()).iter();
    let deleted = deleted.filter(|kv| kv.is_deletion() && kv.mod_revision > held.created);
    for kv in deleted {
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
    let behind = |op: &Op| {
        let header = op.outcome.reply().and_then(Reply::header);
        header.is_some_and(|header| header.revision > timeline.sound_until)
    };
    // With the backend rows, the timeline has every deletion and its cause.
    let is_known = timeline.whole && timeline.seen.written().is_some();
    let open = history.ops.iter().filter(|op| op.outcome.is_unknown() && !is_known || behind(op));
    let puts = history.ops.iter().filter_map(|op| match (&op.call, &op.outcome) {
        (Call::Put(put), Outcome::Ok(_) | Outcome::Unknown(_)) => {
            let mut held = history.held.iter().filter(|held| put.key == held.key.as_bytes());
            held.any(|held| held.lease != put.lease).then(|| (op, vec![Span::one(&put.key)]))
        }
        _ => None,
    });
    let deletions = open.map(|op| (op, Writes::of(&op.call).deletes)).filter(|(_, spans)| !spans.is_empty());
    deletions.chain(puts).collect()
}

/// Returns the newest revision that may have existed at the time `at`: the call that created the next revision had not
/// started yet.
fn newest(history: &History, timeline: &Timeline, at: Micros) -> i64 {
    let first = history.settings.first_revision;
    let started = |owner: &Owner| match owner {
        Owner::Op(op) => history.ops[*op].start <= at,
        Owner::LeaseEnd(_) | Owner::Unexplained => true,
    };
    match timeline.owners.iter().position(|owner| !started(owner)) {
        Some(behind) => first + behind as i64,
        None if timeline.whole => first + timeline.owners.len() as i64,
        // There may be more revisions than the replay found.
        None => i64::MAX,
    }
}

/// Checks successful `Lock` and `Campaign` calls: at some moment during the call, the returned key must have existed
/// and been the oldest in its queue.
fn turns(history: &History, timeline: &Timeline) -> Vec<Violation> {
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
        let to = newest(history, timeline, op.end.unwrap_or(op.start));
        let Some(slash) = key.iter().rposition(|byte| *byte == b'/') else { continue };
        if to > timeline.sound_until {
            continue;
        }
        let from = timeline.seen.floor(op.start);
        let line = queue(&key[..slash]);
        // Each lifetime of the key, as (create revision, delete revision).
        let lives = lives(timeline, key).into_iter();
        let mut lives = lives.filter(|(created, _)| made.is_none_or(|made| made == *created));
        let others: Vec<(i64, i64)> = timeline
            .model
            .histories()
            .filter(|(other, _)| *other != key && line.contains(other))
            .flat_map(|(other, _)| self::lives(timeline, other))
            .collect();
        let was_first = lives.any(|(created, ended)| {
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
fn lives(timeline: &Timeline, key: &[u8]) -> Vec<(i64, i64)> {
    let mut lives = Vec::new();
    for kv in timeline.model.versions(key) {
        match lives.last_mut() {
            Some((_, end)) if kv.is_deletion() => *end = kv.mod_revision,
            _ if kv.version == 1 => lives.push((kv.mod_revision, i64::MAX)),
            _ => {}
        }
    }
    lives
}

/// Checks that each `Leader` response returns the oldest key of the election at the response's revision.
fn leaders(history: &History, timeline: &Timeline) -> Vec<Violation> {
    let mut violations = Vec::new();
    for op in &history.ops {
        let (Call::Leader(request), Some(Reply::Leader(reply))) = (&op.call, op.outcome.reply()) else {
            continue;
        };
        let at = reply.header.as_ref().map_or(0, |header| header.revision);
        if at > timeline.sound_until {
            continue;
        }
        let line = queue(&request.name);
        let oldest = timeline.model.scan(&line, at).min_by_key(|kv| kv.create_revision);
        let told = reply.kv.as_ref().and_then(Kv::from_raw);
        if oldest != told.as_ref() {
            let told = told.as_ref().map_or("nobody".to_owned(), show_kv);
            let text = format!("{} returned {told}, who did not lead at revision {at}", describe(op));
            violations.push(violation("locks/leader", text, &[op]));
        }
    }
    violations
}

/// Checks that each lock and election in `history` had one holder at a time, in queue order. `timeline` is the
/// history's key-value replay.
pub fn check_with(history: &History, timeline: &Timeline) -> Vec<Violation> {
    let mut violations = turns(history, timeline);
    violations.extend(leaders(history, timeline));
    let tell = |rule, at, text| Violation { rule, text, ops: Vec::new(), watches: Vec::new(), at };
    let calls = by_lease(history);
    let open = open_deletions(history, timeline);
    let until = |held: &Held| {
        let calls = calls.get(&held.lease).map_or(&[] as &[&Op], Vec::as_slice);
        until(held, calls, &open, history, timeline)
    };
    let mut spans: Vec<(&Held, Micros)> = history.held.iter().map(|held| (held, until(held))).collect();
    spans.sort_by_key(|(held, _)| held.from);
    for (number, (held, until)) in spans.iter().enumerate() {
        let is_rival = |other: &Held| other.name == held.name && other.key != held.key;
        let has_rival = history.held.iter().any(is_rival);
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
                violations.push(tell("locks/exclusive", other.from, text));
            }
        }
        let now = newest(history, timeline, held.from);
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
            violations.push(tell("locks/in-turn", held.from, text));
        }
    }
    violations.truncate(LISTED_MAX);
    violations
}

/// Runs the lock oracle on `history`: like [`check_with`], but computes the key-value replay itself.
pub fn check(history: &History) -> Vec<Violation> {
    check_with(history, &super::kv::linear::timeline(history))
}
