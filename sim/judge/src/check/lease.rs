//! The lease oracle. It checks in a recorded history that leases expire, but never early, and do not come back
//! afterwards.
//!
//! A grant, or a renewal that returns a TTL, guarantees that the lease lives for that TTL from the start of the call,
//! less the clock drift that the settings allow. A lease is gone once a revision deletes its keys that nothing else
//! explains, or the cluster reports it as not found. That is not too early if a call may have revoked it.
//!
//! ```text
//! grant 2 s        renew            seen gone
//! ──●──────────────●────────────────✗──────────┤ not before: start of the renewal + 2 s
//! ```
//!
//! A lease id may be granted again. A revocation then cancels only the guarantees of grants and renewals that it may
//! have followed, and the lease must stay gone until a grant that may have come later.
//!
//! The replay checks that a revoked lease has no keys. What a lagging member says about leases (in `LeaseLeases`, or
//! that a lease does not exist) is not checked here, except for leases that should have expired long ago. If the
//! members' backend rows are known, [`super::ledger`] checks those responses too.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki::error::Refusal;

use super::{
    kv::{
        claims::{Owner, Timeline},
        request::{Writes, describe},
        types::Span,
    },
    matching::Matching,
    violation::{LISTED_MAX, Violation, violation},
};
use crate::history::{Call, Fact, History, Micros, Op, Outcome, Reply};

/// All recorded calls and revisions that concern one lease id.
#[derive(Default)]
struct LeaseLog<'a> {
    /// The successful grants of the lease, each with the granted TTL.
    grants: Vec<(&'a Op, Micros)>,
    /// The grants of the lease whose outcome is unknown.
    open_grants: Vec<&'a Op>,
    /// The renewals of the lease that returned a positive TTL, each with that TTL.
    renewals: Vec<(&'a Op, Micros)>,
    /// The renewals of the lease whose outcome is unknown.
    open_renewals: Vec<&'a Op>,
    /// The revocations of the lease that succeeded or have an unknown outcome.
    revocations: Vec<&'a Op>,
    /// The calls whose response or error shows that the lease did not exist.
    not_found_calls: Vec<&'a Op>,
    /// The revisions at which the lease's revocation or expiry deleted its keys.
    end_revisions: Vec<i64>,
    /// The successful puts that attached a key to the lease, each with its revision.
    puts: Vec<(i64, &'a Op)>,
    /// The successful `LeaseTimeToLive` calls for the lease.
    ttl_calls: Vec<&'a Op>,
}

impl<'a> LeaseLog<'a> {
    /// Returns the grants that may have created the lease that `op` saw. Each comes with its granted TTL, or `None` if
    /// the grant's outcome is unknown.
    fn grants_for(&self, op: &Op) -> Vec<(&'a Op, Option<Micros>)> {
        let acknowledged = self.grants.iter().map(|(grant, ttl)| (*grant, Some(*ttl)));
        let open = self.open_grants.iter().map(|grant| (*grant, None));
        acknowledged
            .chain(open)
            .filter(|(grant, _)| !precedes(op, grant.start) && !self.is_replaced(grant, op))
            .collect()
    }

    /// Returns true if another grant of the same id succeeded between `grant` and `op`.
    fn is_replaced(&self, grant: &Op, op: &Op) -> bool {
        self.grants.iter().any(|(next, _)| precedes(grant, next.start) && precedes(next, op.start))
    }

    /// Returns the earliest time by which the lease that `op` saw had certainly ended, if that was before `op` started.
    /// `ends` are the (from, to) intervals within which a lease with this id ended.
    fn ended_before(&self, op: &Op, ends: &[(Micros, Micros)]) -> Option<Micros> {
        let is_reused = self.grants.len() + self.open_grants.len() > 1;
        ends.iter()
            .filter(|(_, to)| *to < op.start)
            // An end does not count if the id may have been granted again after it.
            .filter(|(from, _)| {
                !is_reused || self.grants_for(op).iter().all(|(grant, _)| precedes(grant, *from))
            })
            .map(|(_, to)| *to)
            .min()
    }

    /// Returns true if the lease that `op` saw may have been granted with `ttl`. A member may grant a longer TTL than
    /// was requested.
    fn may_have_ttl(&self, op: &Op, ttl: Micros) -> bool {
        self.grants_for(op).into_iter().any(|(grant, granted)| match (granted, &grant.call) {
            (None, Call::LeaseGrant(request)) => seconds(request.ttl) <= ttl,
            _ => granted == Some(ttl),
        })
    }
}

/// Returns true if `op` ended with a known outcome before the time `at`.
pub(crate) fn precedes(op: &Op, at: Micros) -> bool {
    !op.outcome.is_unknown() && op.end.is_some_and(|end| end < at)
}

/// A key that was attached to a lease until the revision `until`, which overwrote or deleted it.
struct Attached<'a> {
    key: &'a Bytes,
    until: i64,
}

fn is_from_leader(fact: &Fact) -> bool {
    matches!(fact, Fact::Heartbeat { .. } | Fact::Append { .. })
}

/// Returns the time from which a stable leader has been counting down all leases in the liveness phase: the later of
/// the phase's start and the last leader's first message. Without recorded messages, that is the end of the grace
/// period. `None` if the run has no liveness phase.
pub(crate) fn led_since(history: &History) -> Option<Micros> {
    let liveness_from = history.settings.calm_from?;
    let leading = history.messages.iter().filter(|message| is_from_leader(&message.fact));
    match leading.clone().map(|message| message.term).max() {
        Some(term) => {
            let first = leading.filter(|message| message.term == term).map(|message| message.at).min()?;
            Some(first.max(liveness_from))
        }
        None => Some(liveness_from.after(history.settings.settle_max)),
    }
}

struct Leases<'a> {
    history: &'a History,
    timeline: &'a Timeline,
    logs: BTreeMap<i64, LeaseLog<'a>>,
    attached_keys: BTreeMap<i64, Vec<Attached<'a>>>,
    /// The calls with an unknown outcome that may have deleted keys, each with the ranges that it may delete.
    open_deletions: Vec<(&'a Op, Vec<Span>)>,
    /// Pairs each apparently early lease expiry with a distinct call from `open_deletions` that may have deleted the
    /// lease's keys instead.
    other_causes: Matching,
    /// The successful `LeaseLeases` calls.
    lists: Vec<&'a Op>,
    /// The successful range, put or transaction with the latest start time.
    latest_kv_call: Option<&'a Op>,
    /// Whether a grant with an unknown outcome let the cluster choose the lease id, so that any id may exist.
    unknown_id: bool,
    /// The time from which a stable leader has been counting down all leases in the liveness phase, if the run has that
    /// phase.
    led_since: Option<Micros>,
    violations: Vec<Violation>,
}

pub(crate) const fn seconds(ttl: i64) -> Micros {
    Micros((if ttl < 0 { 0 } else { ttl as u64 }).saturating_mul(1_000_000))
}

/// Returns true if `op` is a `LeaseLeases` call to a member that had not yet applied what another member had applied by
/// the time `then`. Members list leases from their local state.
fn is_stale_list(history: &History, op: &Op, then: Micros) -> bool {
    let Some(Reply::LeaseLeases(list)) = op.outcome.reply() else { return false };
    let node = list.header.as_ref().map_or(0, |header| header.member_id);
    let batches = history.applied.iter().filter(|batch| !batch.snapshot);
    let own =
        batches.clone().rfind(|batch| batch.at <= op.start && batch.node == node).map(|batch| batch.index);
    let newest = batches.filter(|batch| batch.at <= then).map(|batch| batch.index).max();
    own < newest
}

/// Returns true if `op` is a successful `LeaseLeases` call whose response has `lease`.
fn lists_lease(op: &Op, lease: i64) -> bool {
    let Some(Reply::LeaseLeases(reply)) = op.outcome.reply() else { return false };
    reply.leases.iter().any(|listed| listed.id == lease)
}

impl<'a> Leases<'a> {
    fn of(history: &'a History, timeline: &'a Timeline) -> Self {
        let mut leases = Self {
            history,
            timeline,
            logs: BTreeMap::new(),
            attached_keys: BTreeMap::new(),
            open_deletions: Vec::new(),
            other_causes: Matching::default(),
            lists: Vec::new(),
            latest_kv_call: None,
            unknown_id: false,
            led_since: led_since(history),
            violations: Vec::new(),
        };
        for op in &history.ops {
            leases.record_call(op);
            leases.record_other_call(op);
        }
        for (number, owner) in timeline.owners.iter().enumerate() {
            if let Owner::LeaseEnd(lease) = owner {
                let revision = history.settings.first_revision + 1 + number as i64;
                leases.logs.entry(*lease).or_default().end_revisions.push(revision);
            }
        }
        for (key, versions) in timeline.model.histories() {
            for (at, kv) in versions.iter().enumerate().filter(|(_, kv)| kv.lease != 0) {
                let until = versions.get(at + 1).map_or(i64::MAX, |next| next.mod_revision);
                leases.attached_keys.entry(kv.lease).or_default().push(Attached { key, until });
            }
        }
        leases
    }

    fn record_call(&mut self, op: &'a Op) {
        match (&op.call, &op.outcome) {
            (_, Outcome::Ok(Reply::LeaseGrant(reply))) => {
                self.logs.entry(reply.id).or_default().grants.push((op, seconds(reply.ttl)));
            }
            (Call::LeaseGrant(request), Outcome::Unknown(_)) if request.id == 0 => self.unknown_id = true,
            (Call::LeaseGrant(request), Outcome::Unknown(_)) => {
                self.logs.entry(request.id).or_default().open_grants.push(op);
            }
            (Call::LeaseKeepAlive(request), Outcome::Ok(Reply::LeaseKeepAlive(reply))) => {
                crate::judged!("lease/order");
                if reply.id != request.id {
                    self.report(
                        "lease/order",
                        format!("{} was answered for lease {:x}", describe(op), reply.id),
                        &[op],
                    );
                }
                let log = self.logs.entry(request.id).or_default();
                if reply.ttl > 0 {
                    log.renewals.push((op, seconds(reply.ttl)));
                } else {
                    log.not_found_calls.push(op);
                }
            }
            (Call::LeaseKeepAlive(request), Outcome::Unknown(_)) => {
                self.logs.entry(request.id).or_default().open_renewals.push(op);
            }
            (Call::LeaseRevoke(request), Outcome::Ok(_) | Outcome::Unknown(_)) => {
                self.logs.entry(request.id).or_default().revocations.push(op);
            }
            (Call::LeaseRevoke(request), Outcome::Refused { message, .. })
                if *message == Refusal::LeaseNotFound.to_string() =>
            {
                self.logs.entry(request.id).or_default().not_found_calls.push(op);
            }
            (Call::Put(request), Outcome::Refused { message, .. })
                if request.lease != 0 && *message == Refusal::LeaseNotFound.to_string() =>
            {
                self.logs.entry(request.lease).or_default().not_found_calls.push(op);
            }
            (Call::Put(request), Outcome::Ok(Reply::Put(reply))) if request.lease != 0 => {
                let revision = reply.header.as_ref().map_or(0, |header| header.revision);
                self.logs.entry(request.lease).or_default().puts.push((revision, op));
            }
            _ => {}
        }
    }

    /// Records `op` if it is a deletion with an unknown outcome, a `LeaseTimeToLive`, a `LeaseLeases`, or the latest
    /// successful key-value call.
    fn record_other_call(&mut self, op: &'a Op) {
        if op.outcome.is_unknown() {
            let deletes = Writes::of(&op.call).deletes;
            if !deletes.is_empty() {
                self.open_deletions.push((op, deletes));
            }
        }
        match (&op.call, op.outcome.reply()) {
            (Call::LeaseTimeToLive(request), Some(_)) => {
                self.logs.entry(request.id).or_default().ttl_calls.push(op);
            }
            (_, Some(Reply::LeaseLeases(_))) => self.lists.push(op),
            (_, Some(Reply::Range(_) | Reply::Put(_) | Reply::Txn(_)))
                if self.latest_kv_call.is_none_or(|latest| latest.start < op.start) =>
            {
                self.latest_kv_call = Some(op);
            }
            _ => {}
        }
    }

    fn report(&mut self, rule: &'static str, text: String, ops: &[&Op]) {
        if self.violations.len() < LISTED_MAX {
            self.violations.push(violation(rule, text, ops));
        }
    }

    /// Returns the time before which a lease must not expire, given that `op` granted or renewed it with `ttl`. Allows
    /// for clock drift.
    fn guaranteed_until(&self, op: &Op, ttl: Micros) -> Micros {
        let settings = &self.history.settings;
        let drift = ttl.0 / 1_000_000 * settings.clock_drift_ppm;
        Micros((op.start.0 + ttl.0).saturating_sub(drift))
    }

    /// Returns a grant or renewal, with its TTL, which proves that the lease should still have existed at the time
    /// `gone`. Only calls that ended before `requested_at`, and that no revocation may have followed, count.
    fn guarantee(&self, log: &LeaseLog<'a>, requested_at: Micros, gone: Micros) -> Option<(&'a Op, Micros)> {
        log.grants
            .iter()
            .chain(&log.renewals)
            .copied()
            .filter(|(op, ttl)| precedes(op, requested_at) && self.guaranteed_until(op, *ttl) > gone)
            .filter(|(op, _)| {
                !log.revocations.iter().any(|revoke| revoke.start <= gone && !precedes(revoke, op.start))
            })
            .max_by_key(|(op, ttl)| self.guaranteed_until(op, *ttl))
    }

    fn check_no_early_expiry(&mut self, lease: i64, log: &LeaseLog<'a>) {
        for revision in log.end_revisions.iter().filter(|revision| **revision <= self.timeline.sound_until) {
            let Some(gone) = self.timeline.seen.first(*revision) else { continue };
            // If the id is reused, a response between the expiry and its observation may belong to the next lease.
            let is_reused = log.grants.len() + log.open_grants.len() > 1;
            let before = if is_reused { self.not_before(*revision) } else { gone };
            if let Some((shown, ttl)) = self.guarantee(log, before, gone)
                && !self.other_causes.take(self.possible_deletions(lease, *revision, gone))
            {
                let text = format!(
                    "lease {lease:x} ended at revision {revision}, seen at {gone}, and {} at {} gave it {ttl} more",
                    describe(shown),
                    shown.start
                );
                self.report("lease/early", text, &[shown]);
            }
        }
        for op in &log.not_found_calls {
            let Some(end) = op.end else { continue };
            if let Some((shown, ttl)) = self.guarantee(log, op.start, end) {
                let text = format!(
                    "{} found no lease at {end}, and {} at {} gave it {ttl} more",
                    describe(op),
                    describe(shown),
                    shown.start
                );
                self.report("lease/early", text, &[shown, op]);
            }
        }
        for (grant, _) in &log.grants {
            let Some(end) = grant.end else { continue };
            if let Some((shown, ttl)) = self.guarantee(log, grant.start, end) {
                let text = format!(
                    "{} was answered, though {} at {} had given it {ttl} more",
                    describe(grant),
                    describe(shown),
                    shown.start
                );
                self.report("lease/early", text, &[shown, grant]);
            }
        }
    }

    /// Returns the ids of the calls with an unknown outcome that, instead of the lease's expiry, may have deleted its
    /// keys at `revision`. `gone` is when that revision was first seen.
    fn possible_deletions(&self, lease: i64, revision: i64, gone: Micros) -> Vec<u64> {
        let gone_keys: Vec<&Bytes> = self
            .attached_keys
            .get(&lease)
            .into_iter()
            .flatten()
            .filter(|attached| attached.until == revision)
            .map(|attached| attached.key)
            .collect();

        let mut ids = Vec::new();
        for (op, spans) in &self.open_deletions {
            if op.start <= gone && gone_keys.iter().all(|key| spans.iter().any(|span| span.contains(key))) {
                ids.push(op.id);
            }
        }
        ids
    }

    /// Returns a time at which `revision` did not exist yet: the start of the newest successful write of an earlier
    /// revision, or 0.
    fn not_before(&self, revision: i64) -> Micros {
        for earlier in (self.history.settings.first_revision..revision).rev() {
            let Some(Owner::Op(op)) = self.timeline.owner(self.history, earlier) else { continue };
            let op = &self.history.ops[op];
            if !op.outcome.is_unknown() {
                return op.start;
            }
        }
        Micros(0)
    }

    /// Returns the (from, to) intervals within which the lease certainly expired or was revoked: the deletion of its
    /// keys was seen, or a revocation succeeded.
    fn end_intervals(&self, lease: i64, log: &LeaseLog<'a>) -> Vec<(Micros, Micros)> {
        let mut intervals = Vec::new();
        for &revision in log.end_revisions.iter().filter(|revision| **revision <= self.timeline.sound_until) {
            let Some(gone) = self.timeline.seen.first(revision) else { continue };
            if self.possible_deletions(lease, revision, gone).is_empty() {
                intervals.push((self.not_before(revision), gone));
            }
        }
        for op in &log.revocations {
            if op.outcome.reply().is_some()
                && let Some(end) = op.end
            {
                intervals.push((op.start, end));
            }
        }
        intervals
    }

    fn check_stays_gone(&mut self, lease: i64, log: &LeaseLog<'a>) {
        let spans = self.end_intervals(lease, log);
        for (op, _) in &log.renewals {
            let Some(gone) = log.ended_before(op, &spans) else { continue };
            let text = format!("{} was answered with a TTL, and the lease had ended by {gone}", describe(op));
            self.report("lease/renewed-after-end", text, &[op]);
        }
        for (_, op) in &log.puts {
            let Some(gone) = log.ended_before(op, &spans) else { continue };
            let text = format!("{} was taken on lease {lease:x}, which had ended by {gone}", describe(op));
            self.report("lease/phantom", text, &[op]);
        }
        let is_never_granted = log.grants.is_empty() && log.open_grants.is_empty() && !self.unknown_id;
        if is_never_granted && let Some((_, op)) = log.puts.first() {
            let text = format!("{} was taken on lease {lease:x}, which was never granted", describe(op));
            self.report("lease/phantom", text, &[op]);
        }
    }

    /// Checks that in the liveness phase a lease expires in time once it is no longer renewed.
    fn check_expires(&mut self, lease: i64, log: &LeaseLog<'a>) {
        let settings = &self.history.settings;
        let Some(liveness_from) = self.led_since else { return };
        let Some(ttl) = log.grants.iter().chain(&log.renewals).map(|(_, ttl)| *ttl).max() else { return };
        if !log.open_grants.is_empty() || !log.end_revisions.is_empty() {
            return;
        }
        let grants = log.grants.iter().map(|(op, _)| *op);
        let renewals = log.renewals.iter().map(|(op, _)| *op).chain(log.open_renewals.iter().copied());
        // A call without a response may still be in flight when its client gives up.
        let Some(last) = grants.chain(renewals).map(|op| op.end.unwrap_or(settings.ended)).max() else {
            return;
        };
        let drift = Micros(ttl.0 / 1_000_000 * settings.clock_drift_ppm);
        let due = last.max(liveness_from).after(ttl).after(drift).after(settings.lease_late_max);

        // The calls that show that the lease still existed.
        let with_ttl = log
            .ttl_calls
            .iter()
            .filter(|op| matches!(op.outcome.reply(), Some(Reply::LeaseTimeToLive(reply)) if reply.ttl > 0));
        let listing = self.lists.iter().filter(|op| lists_lease(op, lease));
        let with_keys = if self.holds_keys(lease) { self.latest_kv_call } else { None };
        let mut witnesses = with_ttl.chain(listing).copied().chain(with_keys);
        if let Some(op) = witnesses.find(|op| op.start > due && !is_stale_list(self.history, op, due)) {
            let text = format!("{} finds lease {lease:x}, which should have ended by {due}", describe(op));
            self.report("lease/immortal", text, &[op]);
        }
    }

    /// Returns true if `lease` certainly still has keys attached at the end of the history.
    fn holds_keys(&self, lease: i64) -> bool {
        self.timeline.whole && self.timeline.model.leased(lease).is_some()
    }

    /// Checks that in the liveness phase a leader change does not restart a lease's TTL. It may add only about the time
    /// since the last lease checkpoint.
    fn check_ttl_not_restarted(&mut self, lease: i64, log: &LeaseLog<'a>) {
        let settings = &self.history.settings;
        let Some(liveness_from) = settings.calm_from else { return };
        let Some(interval) = settings.lease_checkpoint else { return };
        let [(grant, ttl)] = &log.grants[..] else { return };
        let Some(granted) = grant.end else { return };
        if grant.start < liveness_from.after(settings.settle_max) {
            return;
        }
        if !log.renewals.is_empty() || !log.open_renewals.is_empty() || !log.open_grants.is_empty() {
            return;
        }
        let drift = |span: Micros| span.0 / 1_000_000 * settings.clock_drift_ppm;
        let added_per_term =
            (interval.0 + drift(interval)) as i64 / 1_000_000 + EXTENDED_MAX + CHECKPOINT_LATE_MAX;
        for op in &log.ttl_calls {
            let Some(Reply::LeaseTimeToLive(reply)) = op.outcome.reply() else { continue };
            let Some(end) = op.end else { continue };
            let terms: BTreeSet<u64> = self
                .history
                .messages
                .iter()
                .filter(|message| (grant.start..=end).contains(&message.at) && is_from_leader(&message.fact))
                .map(|message| message.term)
                .collect();
            let passed = op.start.since(granted);
            let passed = Micros(passed.0.saturating_sub(drift(passed)));
            let remaining = ((ttl.0 - passed.0.min(ttl.0)) / 1_000_000) as i64 + 1;
            let ttl_max = remaining + added_per_term * (terms.len() as i64 - 1).max(0);
            if terms.len() > 1 {
                crate::judged!("lease/starts-anew");
            }
            if reply.ttl > ttl_max {
                let text = format!(
                    "{} at {} was answered with {}, at most {ttl_max} s are left of lease {lease:x}, granted at {granted}",
                    describe(op),
                    op.start,
                    reply.ttl
                );
                self.report("lease/starts-anew", text, &[grant, op]);
                return;
            }
        }
    }

    /// Checks the lease ids and TTLs in the responses to a lease's grants, renewals and `LeaseTimeToLive` calls.
    fn check_ids_and_ttls(&mut self, lease: i64, log: &LeaseLog<'a>) {
        let Some((first, ttl)) = log.grants.first().copied() else { return };
        for (grant, ttl) in &log.grants {
            let Call::LeaseGrant(request) = &grant.call else { continue };
            if *ttl < seconds(request.ttl) || request.id != 0 && request.id != lease {
                let text = format!("{} was answered with lease {lease:x} for {ttl}", describe(grant));
                self.report("lease/grant", text, &[grant]);
            }
        }
        // A grant with an unknown outcome may have given any TTL.
        let longest =
            if log.open_grants.is_empty() { log.grants.iter().map(|(_, ttl)| *ttl).max() } else { None };
        for (op, renewed) in &log.renewals {
            if !log.may_have_ttl(op, *renewed) {
                let text =
                    format!("{} gave {renewed}, and {} had given {ttl}", describe(op), describe(first));
                self.report("lease/ttl", text, &[first, op]);
            }
        }
        for op in &log.ttl_calls {
            let Some(Reply::LeaseTimeToLive(reply)) = op.outcome.reply() else { continue };
            let exists = reply.ttl >= 0;
            let too_long = longest.is_some_and(|longest| seconds(reply.ttl - EXTENDED_MAX) > longest);
            if exists && (!log.may_have_ttl(op, seconds(reply.granted_ttl)) || too_long) {
                let text = format!(
                    "{} was answered with {} of {} s, and it was granted for {ttl}",
                    describe(op),
                    reply.ttl,
                    reply.granted_ttl
                );
                self.report("lease/ttl", text, &[first, op]);
            }
        }
    }
}

/// The maximum number of seconds that a new leader may add to a lease's remaining TTL: one election timeout.
pub(crate) const EXTENDED_MAX: i64 = 2;

/// The allowance, in seconds, for a lease checkpoint being late and for the rounding up of its TTL.
pub(crate) const CHECKPOINT_LATE_MAX: i64 = 3;

/// Checks that each key in a `LeaseTimeToLive` response was attached to that lease at some time, and is listed only
/// once.
fn check_listed_keys(history: &History, leases: &Leases<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    if !leases.timeline.whole {
        return violations;
    }
    for op in &history.ops {
        let Call::LeaseTimeToLive(request) = &op.call else { continue };
        let Some(Reply::LeaseTimeToLive(reply)) = op.outcome.reply() else { continue };
        let attached = leases.attached_keys.get(&request.id);
        let stray = reply
            .keys
            .iter()
            .find(|key| !attached.into_iter().flatten().any(|attached| attached.key == *key));
        // etcd lists them in any order.
        let twice = reply.keys.iter().collect::<BTreeSet<_>>().len() < reply.keys.len();
        if stray.is_some() || twice {
            let text = format!("{} listed keys that never were on it, or one twice", describe(op));
            violations.push(violation("lease/keys", text, &[op]));
        }
    }
    violations
}

/// Checks that the leases in `history` expire, never early, and that responses report their TTLs and keys correctly.
/// `timeline` is the history's key-value replay.
pub fn check_with(history: &History, timeline: &Timeline) -> Vec<Violation> {
    let mut leases = Leases::of(history, timeline);
    let logs = std::mem::take(&mut leases.logs);
    for (lease, log) in &logs {
        leases.check_no_early_expiry(*lease, log);
        leases.check_stays_gone(*lease, log);
        leases.check_expires(*lease, log);
        leases.check_ttl_not_restarted(*lease, log);
        leases.check_ids_and_ttls(*lease, log);
    }
    let stray_keys = check_listed_keys(history, &leases);
    let mut found = leases.violations;
    found.extend(stray_keys);
    found
}

/// Runs the lease oracle on `history`: like [`check_with`], but computes the key-value replay itself.
pub fn check(history: &History) -> Vec<Violation> {
    check_with(history, &super::kv::linear::timeline(history))
}
