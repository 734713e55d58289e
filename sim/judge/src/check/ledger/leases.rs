//! The ledger oracle's lease checks. A *generation* is one lifetime of a lease id, from a grant to the next revocation
//! or expiry.
//!
//! Each generation must have its own grant call, last as long as clients were told unless its own call revokes it, and
//! then expire. Each response about a lease must describe a state that the call may have seen.

use std::collections::{BTreeMap, BTreeSet};

use kontiki::{error::Refusal, wire::etcdserverpb as pb};

use super::states::{Generation, States, Window, end_of, failed_with, revision_of};
use crate::{
    check::{
        Exemption,
        kv::request::describe,
        lease::{CHECKPOINT_LATE_MAX, EXTENDED_MAX, led_since, seconds},
        matching::Matching,
        violation::{Violation, violation},
    },
    history::{Call, Micros, Op, Outcome, Reply},
};

/// How far a reported remaining TTL may fall short of the true one, because it is rounded down to seconds and counted
/// from the leader's last tick.
const ROUNDED_MAX: Micros = Micros::from_millis(1_250);

/// How much of a pause a leader may fail to notice, because it sees only how late its next tick is.
const PAUSE_UNNOTICED_MAX: Micros = Micros::from_millis(500);

/// A guarantee to a client: the time until which a lease must last, and the grant or renewal that was told so.
type Guarantee<'a> = (Micros, &'a Op);

/// The grant, revoke and keep-alive calls for one lease id, except those that were rejected.
#[derive(Default)]
struct Calls<'a> {
    grants: Vec<&'a Op>,
    revocations: Vec<&'a Op>,
    renewals: Vec<&'a Op>,
}

struct Judge<'a> {
    states: &'a States<'a>,
    /// The calls for each lease id. Id 0 has the calls that let the member choose an id, and may not have learned it.
    calls: BTreeMap<i64, Calls<'a>>,
    /// The lifetimes guaranteed to clients for each lease, by the number of the state in which it was granted.
    guarantees: BTreeMap<usize, Vec<Guarantee<'a>>>,
    violations: Vec<Violation>,
}

/// Returns true if `call` is a lock or election call without a lease, for which the member grants one itself.
fn gets_a_session(call: &Call) -> bool {
    match call {
        Call::Lock(request) => request.lease == 0,
        Call::Campaign(request) => request.lease == 0,
        Call::Proclaim(request) => request.leader.as_ref().is_some_and(|leader| leader.lease == 0),
        _ => false,
    }
}

fn is_successful_grant(op: &Op) -> bool {
    op.outcome.reply().is_some() && matches!(op.call, Call::LeaseGrant(_))
}

/// Returns the Raft term in the header of the response to `op`.
fn term_of(op: &Op) -> Option<u64> {
    Some(op.outcome.reply()?.header()?.raft_term)
}

impl<'a> Judge<'a> {
    fn new(states: &'a States<'a>) -> Self {
        let mut calls: BTreeMap<i64, Calls<'_>> = BTreeMap::new();
        for op in &states.history.ops {
            match (&op.call, &op.outcome) {
                (call, _) if gets_a_session(call) => calls.entry(0).or_default().grants.push(op),
                (_, Outcome::Refused { .. }) => {}
                (_, Outcome::Ok(Reply::LeaseGrant(reply))) => {
                    calls.entry(reply.id).or_default().grants.push(op)
                }
                (Call::LeaseGrant(request), _) => calls.entry(request.id).or_default().grants.push(op),
                (Call::LeaseRevoke(request), _) => calls.entry(request.id).or_default().revocations.push(op),
                (Call::LeaseKeepAlive(request), _) => calls.entry(request.id).or_default().renewals.push(op),
                _ => {}
            }
        }
        Self { states, calls, guarantees: BTreeMap::new(), violations: Vec::new() }
    }

    fn report(&mut self, rule: &'static str, op: &Op, text: &str) {
        self.violations.push(violation(rule, format!("{} {text}", describe(op)), &[op]));
    }

    /// Returns the earliest true time at which `ttl` seconds have passed since `at` on any member's clock, allowing for
    /// drift.
    fn earliest_expiry(&self, at: Micros, ttl: i64) -> Micros {
        let drift = ttl.max(0) as u64 * self.states.history.settings.clock_drift_ppm;
        at.after(seconds(ttl)).since(Micros(drift))
    }

    /// Returns true if `op` may have caused the change that led to `state`, and its response, if any, has that state's
    /// revision.
    fn explains_state(&self, op: &Op, state: usize) -> bool {
        self.states.may_have_caused(op, state)
            && revision_of(op).is_none_or(|at| at == self.states.all[state].revision)
    }

    fn may_have_granted(&self, op: &Op, generation: &Generation) -> bool {
        let ttl = generation.ttl;
        match (&op.call, op.outcome.reply()) {
            (_, Some(Reply::LeaseGrant(reply))) => {
                reply.ttl == ttl && self.explains_state(op, generation.granted_state)
            }
            (Call::LeaseGrant(request), _) => {
                request.ttl <= ttl && self.explains_state(op, generation.granted_state)
            }
            _ => op.start <= self.states.all[generation.granted_state].at,
        }
    }

    /// Returns the ids of the `LeaseRevoke` calls that may have ended this `generation` of the lease `id`.
    fn possible_revocations(&self, id: i64, generation: &Generation) -> Vec<u64> {
        let calls = self.calls.get(&id).into_iter().flat_map(|calls| &calls.revocations);
        calls
            .filter(|op| generation.ended_state.is_some_and(|ended| self.explains_state(op, ended)))
            .map(|op| op.id)
            .collect()
    }

    /// Returns the generations (lifetimes from grant to end) of the lease `id` that exist in at least one state of
    /// `window`.
    fn generations_in(&self, id: i64, window: &Window) -> Vec<&'a Generation> {
        self.states
            .generations(id)
            .iter()
            .filter(|generation| !generation.within(window).is_empty())
            .collect()
    }

    fn may_be_absent(&self, id: i64, window: &Window) -> bool {
        self.states.generations(id).iter().all(|generation| generation.within(window) != *window)
    }

    /// Checks that each lease in the backend rows was granted by a distinct call, and records the lifetime that the
    /// grant guarantees.
    fn check_grants(&mut self) {
        let mut used = Matching::default();
        for (id, generations) in &self.states.leases {
            for generation in generations {
                let mut calls: Vec<&Op> = [*id, 0]
                    .into_iter()
                    .filter_map(|id| self.calls.get(&id))
                    .flat_map(|calls| calls.grants.iter().copied())
                    .filter(|op| self.may_have_granted(op, generation))
                    .collect();
                // If a successful grant can only mean this generation, calls without a response did not create it.
                if generations.len() == 1 && calls.iter().any(|op| is_successful_grant(op)) {
                    calls.retain(|op| is_successful_grant(op));
                }
                let first = calls.iter().min_by_key(|op| op.start);
                let guarantee = first.map(|op| (self.earliest_expiry(op.start, generation.ttl), *op));
                self.guarantees.entry(generation.granted_state).or_default().extend(guarantee);
                crate::judged!("lease/grant");
                if !used.take(calls.iter().map(|op| op.id).collect()) {
                    let text =
                        format!("lease {id:x} was granted for {} s, and no call explains it", generation.ttl);
                    self.violations.push(self.states.violation(
                        "lease/grant",
                        generation.granted_state,
                        text,
                        &[],
                    ));
                }
            }
        }
    }

    /// Checks that each successful `LeaseGrant` and `LeaseRevoke` corresponds to a distinct change in the backend rows.
    fn check_calls_took_effect(&mut self) {
        let mut used = Matching::default();
        for op in &self.states.history.ops {
            let (rule, made): (_, Vec<usize>) = match (&op.call, op.outcome.reply()) {
                (Call::LeaseGrant(request), Some(Reply::LeaseGrant(reply))) => {
                    let sound = reply.error.is_empty() && (request.id != 0 || reply.id > 0);
                    let all = self
                        .states
                        .generations(reply.id)
                        .iter()
                        .filter(|one| sound && self.may_have_granted(op, one));
                    ("lease/grant", all.map(|generation| generation.granted_state).collect())
                }
                (Call::LeaseRevoke(request), Some(_)) => {
                    crate::judged!("lease/revoked");
                    let ends = self.states.generations(request.id).iter().filter_map(|one| one.ended_state);
                    ("lease/revoked", ends.filter(|ended| self.explains_state(op, *ended)).collect())
                }
                _ => continue,
            };
            if !used.take(made.into_iter().map(|state| state as u64).collect()) {
                self.report(rule, op, "was answered, and the lease did not change as the answer says");
            }
        }
    }

    fn check_renewal(&mut self, op: &'a Op, reply: &pb::LeaseKeepAliveResponse) {
        let window = self.states.window(op);
        if !self.states.generations(reply.id).is_empty() && self.generations_in(reply.id, &window).is_empty()
        {
            crate::judged!("lease/renewed-after-end");
        }
        if reply.ttl <= 0 {
            crate::judged!("lease/absent");
            if reply.ttl < 0 || !self.may_be_absent(reply.id, &window) {
                self.report("lease/absent", op, &format!("got the TTL {}, and the lease existed", reply.ttl));
            }
            return;
        }
        let mut present = self.generations_in(reply.id, &window);
        if present.is_empty() {
            self.report("lease/renewed-after-end", op, "got a TTL, and the lease did not exist");
            return;
        }
        crate::judged!("lease/ttl");
        present.retain(|generation| generation.ttl == reply.ttl);
        let until = self.earliest_expiry(op.start, reply.ttl);

        match present[..] {
            [] => self.report("lease/ttl", op, &format!("got {} s, which the lease did not have", reply.ttl)),
            [only] => self.guarantees.entry(only.granted_state).or_default().push((until, op)),
            _ if Exemption::RenewalOfEither
                .applies(present.iter().any(|generation| self.lasts_until(reply.id, generation, until))) => {}
            _ => {
                self.report("lease/early", op, &format!("gave it time until {until}, and it expired before"))
            }
        }
    }

    /// Returns true if this `generation` of the lease `id` did not expire before the time `until`. It may have been
    /// revoked.
    fn lasts_until(&self, id: i64, generation: &Generation, until: Micros) -> bool {
        generation.ended_state.is_none_or(|ended| self.states.all[ended].at >= until)
            || !self.possible_revocations(id, generation).is_empty()
    }

    /// Returns the longest lifetime guaranteed for `generation` by its grant, or by a renewal that ended before the
    /// time `before`.
    fn longest_guarantee(&self, generation: &Generation, before: Micros) -> Option<Guarantee<'a>> {
        let all = self.guarantees.get(&generation.granted_state).into_iter().flatten().copied();
        all.filter(|(_, op)| !matches!(op.call, Call::LeaseKeepAlive(_)) || end_of(op) < before)
            .max_by_key(|(until, _)| *until)
    }

    fn check_time_to_live(
        &mut self,
        op: &Op,
        request: &pb::LeaseTimeToLiveRequest,
        reply: &pb::LeaseTimeToLiveResponse,
    ) {
        let states = self.states;
        let window = self.states.window(op);
        let got = format!("got {} of {} s and {} keys", reply.ttl, reply.granted_ttl, reply.keys.len());
        if reply.id != request.id || !request.keys && !reply.keys.is_empty() {
            self.report("lease/keys", op, &format!("{got} of lease {:x}, unasked", reply.id));
            return;
        }
        if reply.ttl < 0 {
            crate::judged!("lease/absent");
            let plain = reply.ttl == -1 && reply.granted_ttl == 0 && reply.keys.is_empty();
            if !plain || !self.may_be_absent(request.id, &window) {
                self.report("lease/absent", op, &format!("{got}, and the lease existed"));
            }
            return;
        }
        let present = self.generations_in(request.id, &window);
        if let [only] = present[..] {
            self.check_keeps_counting(op, reply, only);
        }

        Exemption::ExtendedTtl.applies(reply.ttl > reply.granted_ttl);

        let listed: BTreeSet<_> = reply.keys.iter().collect();

        let expires_by = self.earliest_expiry(end_of(op), reply.ttl).after(ROUNDED_MAX);
        let mut moments = present
            .into_iter()
            .filter(|generation| {
                generation.ttl == reply.granted_ttl && reply.ttl <= generation.ttl + EXTENDED_MAX
            })
            .filter(|generation| {
                self.longest_guarantee(generation, op.start).is_none_or(|(until, _)| until <= expires_by)
            })
            .flat_map(|generation| generation.within(&window))
            .peekable();
        crate::judged!("lease/ttl");
        if request.keys {
            crate::judged!("lease/keys");
        }
        if moments.peek().is_none() {
            self.report("lease/ttl", op, &format!("{got}, which the lease did not have"));
        } else if request.keys
            && !moments.any(|state| states.keys_of(request.id, state).eq(listed.iter().copied()))
        {
            self.report("lease/keys", op, &format!("{got}, which were not the lease's keys at any moment"));
        }
    }

    /// Checks that the remaining TTL in `reply` is no more than a new leader would take from the checkpoints of
    /// `generation`, unless the lease may have been renewed.
    fn check_keeps_counting(
        &mut self,
        op: &Op,
        reply: &pb::LeaseTimeToLiveResponse,
        generation: &Generation,
    ) {
        if self.last_renewal(reply.id, end_of(op)).is_some() {
            return;
        }
        let window = self.states.window(op);
        let checkpoints = &generation.checkpoints;
        let before_call = checkpoints.partition_point(|(state, _)| state <= window.start());
        let Some(newest) = before_call.checked_sub(1) else { return };
        let during_call = checkpoints[newest..].iter().take_while(|(state, _)| state <= window.end());
        let remaining_ttls =
            during_call.map(|(_, remaining)| if *remaining == 0 { generation.ttl } else { *remaining });
        let ttl_max = remaining_ttls.max().unwrap_or(generation.ttl) + EXTENDED_MAX;

        let grants = self.calls.get(&reply.id).into_iter().flat_map(|calls| &calls.grants);
        let has_new_leader = grants.filter_map(|grant| term_of(grant)).any(|term| Some(term) < term_of(op));
        if has_new_leader && ttl_max < generation.ttl {
            crate::judged!("lease/starts-anew");
        }
        if reply.ttl > ttl_max {
            let text =
                format!("got {} s, and the lease's checkpoints leave it at most {ttl_max} s", reply.ttl);
            self.report("lease/starts-anew", op, &text);
        }
    }

    /// Checks a `LeaseLeases` response. It must list exactly the leases of a state that its member had applied, at the
    /// header's revision or later.
    fn check_list(&mut self, op: &Op, reply: &pb::LeaseLeasesResponse) {
        let listed: BTreeSet<i64> = reply.leases.iter().map(|lease| lease.id).collect();
        let has_listed_leases = |state: usize| {
            self.states.all[state].leases == reply.leases.len()
                && Some(self.states.all[state].revision) >= revision_of(op)
                && listed.iter().all(|id| self.states.has_lease(*id, state))
        };
        Exemption::StaleLeaseList.applies(!self.states.window(op).any(has_listed_leases));
        let shown = self.states.serving_window(op.member, op.start, end_of(op));
        crate::judged!("lease/list");
        if listed.len() < reply.leases.len() || !shown.rev().any(has_listed_leases) {
            self.report(
                "lease/list",
                op,
                &format!("listed {listed:x?}, which its member never had meanwhile"),
            );
        }
    }

    fn check_refusal(&mut self, op: &Op) {
        let window = self.states.window(op);
        if let Call::LeaseGrant(request) = &op.call {
            if failed_with(op, Refusal::LeaseExists) && self.generations_in(request.id, &window).is_empty() {
                self.report("lease/phantom", op, "was refused because the lease exists, and it did not");
            }
        } else if failed_with(op, Refusal::LeaseNotFound) {
            let lease = match &op.call {
                Call::Lock(request) => request.lease,
                Call::Campaign(request) => request.lease,
                Call::Proclaim(request) => request.leader.as_ref().map_or(0, |leader| leader.lease),
                Call::LeaseKeepAlive(request) => request.id,
                _ => return,
            };
            crate::judged!("lease/absent");
            if !self.may_be_absent(lease, &window) {
                self.report("lease/absent", op, "found no lease, and the lease existed");
            }
        }
    }

    /// Checks that each lease which ended before its guaranteed time was revoked by a distinct `LeaseRevoke` call.
    fn check_early_ends(&mut self) {
        let mut used = Matching::default();
        for (id, generations) in &self.states.leases {
            for generation in generations {
                let Some(ended) = generation.ended_state else { continue };
                let Some((until, op)) = self.longest_guarantee(generation, Micros(u64::MAX)) else {
                    continue;
                };
                crate::judged!("lease/early");
                if self.states.all[ended].at < until && !used.take(self.possible_revocations(*id, generation))
                {
                    let text =
                        format!("lease {id:x} expired, and {} gave it time until {until}", describe(op));
                    self.violations.push(self.states.violation("lease/early", ended, text, &[op]));
                } else if self.possible_revocations(*id, generation).is_empty() {
                    self.check_outlasts_pauses(*id, ended, (until, op));
                }
            }
        }
    }

    /// Checks that the lease `id`, which expired in the state `ended`, did not count down while all members were
    /// paused. Its client had no chance to renew it then.
    fn check_outlasts_pauses(&mut self, id: i64, ended: usize, (until, op): Guarantee<'_>) {
        let mut extended = until;
        for pause in &self.states.ledger.circumstances.pauses_of_all {
            if end_of(op) <= pause.start && pause.start < extended {
                crate::judged!("endpoint/paused-leader");
                extended = extended.after(pause.end.since(pause.start).since(PAUSE_UNNOTICED_MAX));
            }
        }
        if extended > until && self.states.all[ended].at < extended {
            let text =
                format!("lease {id:x} expired, and a pause of all members gave it time until {extended}");
            self.violations.push(self.states.violation("endpoint/paused-leader", ended, text, &[op]));
        }
    }

    /// Checks that no lease checkpoint of `generation` leaves it less time than a client was told while that checkpoint
    /// was the newest. A new leader would go by the checkpoint, and expire the lease early.
    fn check_checkpoint_ttls(&mut self, id: i64, generation: &Generation) {
        for (number, &(state, remaining)) in generation.checkpoints.iter().enumerate() {
            if remaining <= 0 {
                continue;
            }
            let next =
                generation.checkpoints.get(number + 1).map(|(next, _)| *next).or(generation.ended_state);
            let replaced = next.map_or(Micros(u64::MAX), |next| self.states.all[next].at);
            let Some((until, op)) = self.longest_guarantee(generation, replaced) else { continue };
            crate::judged!("lease/checkpoint");
            if self.states.all[state].at.after(seconds(remaining)) < until {
                let text = format!(
                    "a checkpoint leaves lease {id:x} {remaining} s, and {} gave it time until {until} while that stood",
                    describe(op)
                );
                self.violations.push(self.states.violation("lease/checkpoint", state, text, &[op]));
                return;
            }
        }
    }

    /// Returns the end of the last call that may have renewed the lease `id`, of those that began by the time `by`.
    fn last_renewal(&self, id: i64, by: Micros) -> Option<Micros> {
        let renewals = self.calls.get(&id).into_iter().flat_map(|calls| &calls.renewals);
        // While a lock or election call waits, the member renews the lease that it granted for that call.
        let sessions = self.calls.get(&0).into_iter().flat_map(|calls| &calls.grants);
        let renewals = renewals.chain(sessions.filter(|op| gets_a_session(&op.call)));
        renewals.filter(|op| op.start <= by).map(|op| end_of(op)).max()
    }

    /// Checks that a stable leader keeps writing checkpoints of a lease that it counts down from `counted_from` until
    /// `ended`. Without them, the next leader would start the TTL anew.
    fn check_is_checkpointed(
        &mut self,
        id: i64,
        generation: &Generation,
        counted_from: Micros,
        ended: Micros,
    ) {
        let settings = &self.states.history.settings;
        let Some(interval) = settings.lease_checkpoint else { return };
        // No checkpoint is written while a new leader's extension lasts, or once the lease has expired.
        let gap_max = interval.after(interval).after(seconds(EXTENDED_MAX + CHECKPOINT_LATE_MAX));
        let due = counted_from.after(gap_max).after(Micros(gap_max.0 / 1_000_000 * settings.clock_drift_ppm));
        let may_have_expired =
            self.earliest_expiry(self.states.all[generation.granted_state].at, generation.ttl) <= due;
        if ended <= due || may_have_expired {
            return;
        }
        crate::judged!("lease/no-checkpoint");
        let has_checkpoint = generation.checkpoints.iter().any(|(state, remaining)| {
            *remaining > 0 && (counted_from..=due).contains(&self.states.all[*state].at)
        });
        if !has_checkpoint {
            let text =
                format!("lease {id:x} was granted then, and got no checkpoint from {counted_from} to {due}");
            self.violations.push(self.states.violation(
                "lease/no-checkpoint",
                generation.granted_state,
                text,
                &[],
            ));
        }
    }

    /// Checks that in the liveness phase a lease that is no longer renewed gets checkpoints, and expires in time.
    /// `led_since` is the time from which a stable leader has been counting down leases.
    fn check_expires(&mut self, id: i64, generation: &Generation, led_since: Micros) {
        let states = self.states;
        let settings = &self.states.history.settings;
        let ended =
            generation.ended_state.map_or(settings.ended, |ended| states.all[ended].at.min(settings.ended));
        let last = self.last_renewal(id, ended).unwrap_or_default();
        let drift = Micros(generation.ttl as u64 * settings.clock_drift_ppm);
        let counted_from = last.max(led_since).max(states.all[generation.granted_state].at);
        self.check_is_checkpointed(id, generation, counted_from, ended);
        let due = counted_from.after(seconds(generation.ttl)).after(drift).after(settings.lease_late_max);
        let has_expired =
            generation.ended_state.is_some() && self.possible_revocations(id, generation).is_empty();
        if has_expired || due < settings.ended {
            crate::judged!("lease/immortal");
        }
        if ended > due {
            let text =
                format!("lease {id:x} was granted then, should have ended by {due}, and existed at {ended}");
            self.violations.push(states.violation("lease/immortal", generation.granted_state, text, &[]));
        }
    }
}

pub(super) fn check(states: &States<'_>) -> Vec<Violation> {
    let mut judge = Judge::new(states);
    judge.check_grants();
    judge.check_calls_took_effect();
    for op in &states.history.ops {
        if let Some(Reply::LeaseKeepAlive(reply)) = op.outcome.reply() {
            judge.check_renewal(op, reply);
        }
    }
    judge.check_early_ends();
    for op in &states.history.ops {
        match (&op.call, op.outcome.reply()) {
            (Call::LeaseTimeToLive(request), Some(Reply::LeaseTimeToLive(reply))) => {
                judge.check_time_to_live(op, request, reply);
            }
            (_, Some(Reply::LeaseLeases(reply))) => judge.check_list(op, reply),
            (_, Some(_)) => {}
            (_, None) => judge.check_refusal(op),
        }
    }
    let led_since = led_since(states.history);
    for (id, generations) in &states.leases {
        for generation in generations {
            judge.check_checkpoint_ttls(*id, generation);
            if let Some(since) = led_since {
                judge.check_expires(*id, generation, since);
            }
        }
    }
    judge.violations
}
