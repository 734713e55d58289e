//! The scrubber: a background task that rereads the backend and the WAL at a limited rate to find damage, and compares
//! a checksum (digest) of the backend's contents with the other members. A consistency check entry in the log fixes the
//! index at which they compare.
//!
//! ```text
//!   any member ── check entry ──▶ log ──▶ each member: view of the backend ─▶ digest ─▶ fetches the others' digests
//! ```
//!
//! Each member reaches a verdict about its own data (`node::Verdict`). A member whose digest differs from a quorum's
//! stops for a repair (`repair`). If no digest has a quorum, the member raises CORRUPT and changes nothing. `damage`
//! handles files that fail their checksums.
//!
//! A member proposes a check when its own `schedule` says so, and soon after it has started. So the members need no
//! common schedule. A member that is alone, or has peers that run etcd or an earlier release, only reads its own
//! files.

mod alarm;
mod compare;
mod confirm;
mod damage;
mod hash_kv;
mod leadership;
mod pass;
mod schedule;
mod serve;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

pub(super) use self::{
    alarm::act_on_state_hashes, hash_kv::after_compactions, leadership::avoid_leading_while_damaged,
};
use self::{
    damage::DamageHandler,
    pass::Pass,
    schedule::{Activity, Outcome, RETRY_MS, Schedule},
};
pub(crate) use self::{hash_kv::before_serving, schedule::QUIET_PAUSE_MS};
use super::{checked::CheckedMember, findings::Offer};
use crate::{
    knob::Knob,
    membership::Member,
    node::{Condition, Verdict},
    runtime::{Clock, PeerNet, Runtime},
    server::member::hooks::CheckView,
    state::Check,
    storage::Backend as _,
    types::Instant,
};

/// How often the scrubber polls for work that is due.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// How long the first consistency check after a start waits for a leader, in milliseconds.
const LEADER_MS: Knob<u64> = Knob::new("scrubber.leader_ms", 10_000, 2_000..=10_000);

/// How long a peer under repair may send no request, in milliseconds, before the snapshot offered to it is dropped.
const OFFER_IDLE_MS: Knob<u64> = Knob::new("scrubber.offer_idle_ms", 120_000, 5_000..=20_000);

struct Scrubber<R: Runtime> {
    handle: CheckedMember<R>,
    started_at: Instant,
    schedule: Schedule,
    /// The time at which this member last proposed a consistency check.
    proposed_at: Instant,
    /// The number of consecutive consistency checks in which voters differed and no digest had a quorum.
    split_checks: u32,
    /// Whether a CORRUPT alarm named this member at the scrubber's last poll.
    has_alarm: bool,
}

/// Runs the scrubber loop until the member stops. If `is_new`, the member has no data to check yet, and skips the early
/// first check.
pub(super) async fn run<R: Runtime>(handle: CheckedMember<R>, is_new: bool) {
    let clock = handle.runtime().clock();
    let integrity = &handle.integrity;
    let now = clock.now();
    let mut scrubber = Scrubber {
        handle: handle.clone(),
        started_at: now,
        schedule: Schedule::new(handle.settings().integrity.check_interval, activity(&handle), is_new),
        proposed_at: now,
        split_checks: 0,
        has_alarm: false,
    };
    let mut damage_handler = DamageHandler::new(now);
    loop {
        let wait = scrubber.poll_delay();
        tokio::select! { biased; () = integrity.wake.notified() => {}, () = clock.sleep(wait) => {} }
        if let Some(moment) = scrubber.next_check_view().await {
            let newest_check = *integrity.newest.borrow();
            let index = moment.check.map_or(newest_check, |(index, _)| index);
            let mut newest = integrity.newest.subscribe();
            let superseded = async { drop(newest.wait_for(|newest| *newest > index).await) };
            tokio::select! { biased; () = superseded => {}, () = scrubber.check(moment) => {} }
        }
        damage_handler.advance(&scrubber.handle).await;
        drop_idle_offers(&handle, clock.now());
    }
}

/// Drops the snapshot offers of the peers that have sent no request for `OFFER_IDLE_MS`.
fn drop_idle_offers<R: Runtime>(handle: &CheckedMember<R>, now: Instant) {
    let mut findings = handle.integrity.findings();
    let expired: Vec<_> = findings
        .offers
        .extract_if(.., |_, peer| now.since(peer.requested_at) > OFFER_IDLE_MS.get())
        .collect();
    // Dropping the last reference to a replaced backend closes it, which must not happen under the lock.
    drop(findings);
    drop(expired);
}

/// Returns the member's current state, as far as it decides whether a pass is due.
fn activity<R: Runtime>(handle: &CheckedMember<R>) -> Activity {
    let opened_at = handle.integrity.findings().opened_at;
    Activity {
        now: handle.runtime().clock().now(),
        logged_bytes: handle.stats().wal_bytes.get(),
        opened_at,
        is_leader: handle.leads(),
        is_suspect: handle.has_corrupt_alarm() || handle.condition() != Condition::Sound,
    }
}

impl<R: Runtime> Scrubber<R> {
    fn now(&self) -> Instant {
        self.handle.runtime().clock().now()
    }

    /// Returns how long the scrubber sleeps before it polls for work again.
    fn poll_delay(&self) -> Duration {
        // A pass that is due but has not begun waits for a leader.
        if self.schedule.is_due(activity(&self.handle)) {
            return POLL_EVERY / 10;
        }
        match self.schedule.pass_ended_at.after(self.schedule.pause_ms).since(self.now()) {
            0 => POLL_EVERY,
            remaining_ms => Duration::from_millis(remaining_ms).min(POLL_EVERY),
        }
    }

    /// Returns the backend view to check, or `None` if no check is due. This is the view at a consistency check entry,
    /// which this member may first propose, or else the current view for a local check.
    async fn next_check_view(&mut self) -> Option<CheckView<R>> {
        let handle = self.handle.clone();
        let others = self.handle.others();
        let restarts_hash = !handle.integrity.hash_known.load(Relaxed)
            && !others.is_empty()
            && others.iter().all(|member| handle.links().capabilities(member.id).answers_calls);
        let is_ready = handle.known_leader().is_some()
            && handle.view().roster.member(handle.id()).is_some_and(Member::has_published);
        // Checks proposed by other members don't restart the state hash, so they must not postpone this member's own
        // check forever.
        let is_overdue = restarts_hash
            && is_ready
            && self.handle.compares_contents()
            && self.now() >= self.proposed_at.after(RETRY_MS);
        if !is_overdue && let Some(moment) = self.take_due_check() {
            return Some(moment);
        }

        let had_alarm = self.has_alarm;
        self.has_alarm = handle.has_corrupt_alarm();
        let is_new_alarm = self.has_alarm && !had_alarm;
        let retries_hash = restarts_hash && self.now() >= self.schedule.pass_ended_at.after(RETRY_MS);
        let is_due = is_new_alarm || is_overdue || retries_hash || self.schedule.is_due(activity(&handle));
        if !is_due {
            return None;
        }
        if !is_ready && self.now() < self.started_at.after(LEADER_MS.get()) {
            return None;
        }

        if is_ready && self.handle.compares_contents() {
            let (id, entry) = self.handle.check_entry(Check { restarts_hash, urgent: false });
            // If the proposal fails, the member can still read its own files.
            let _ = self.handle.submit(id, entry).await;
            self.proposed_at = self.now();
        }
        if let Some(moment) = self.take_due_check() {
            return Some(moment);
        }
        let state = handle.state();
        let view = handle.or_stop(state.tables().snapshot())?;
        Some(CheckView { view: Arc::new(view), state, check: None })
    }

    /// Takes the backend view of the most recently applied consistency check, unless it was taken before.
    fn take_due_check(&self) -> Option<CheckView<R>> {
        self.handle.integrity.findings().due.take()
    }

    /// Runs one consistency check: reads the backend view in `moment` and the WAL, compares the digest with the other
    /// members, and acts on the result.
    async fn check(&mut self, moment: CheckView<R>) {
        let handle = self.handle.clone();
        let before = activity(&handle);
        let scrubbed_before = handle.stats().scrubbed_bytes.get();
        let is_urgent = moment.check.is_some_and(|(_, check)| check.urgent);
        let mut pass = Pass::new(&handle, is_urgent);
        let digest = pass.read_tables(&moment).await;
        if let Some((index, _)) = moment.check {
            handle.integrity.keep_digest(index, digest);
        }
        let is_intact = pass.read_files().await;
        let took_ms = self.now().since(before.now);
        let read_bytes = handle.stats().scrubbed_bytes.get() - scrubbed_before;

        let outcome = match self.compare(&moment, digest).await {
            Some(Verdict::Agreed) | None if is_intact => Outcome::Clean,
            Some(Verdict::Agreed) | None => Outcome::Unread,
            Some(Verdict::Outvoted | Verdict::Split | Verdict::Unknown) => Outcome::Unconfirmed,
        };
        self.schedule.note_pass(before, self.now(), took_ms, read_bytes, outcome);
    }

    /// Compares this member's data with its peers' and acts on the verdict. It uses digests, or `HashKV` if some peers
    /// compute no digest. Returns `None` if there is no peer to compare with.
    async fn compare(&mut self, moment: &CheckView<R>, digest: Option<u64>) -> Option<Verdict> {
        let handle = self.handle.clone();
        let index = moment.check.map(|(index, _)| index);
        let mut compared = None;
        let mut stragglers = None;
        if let Some(index) = index
            && let Some(digest) = digest
        {
            let (by_digests, remaining) = compare::digests(&handle, moment, index, digest).await;
            compared = Some(by_digests);
            stragglers = Some(remaining);
        }
        let is_unopposed = compared.as_ref().is_some_and(|compared| compared.is_unopposed);
        let is_open = compared.as_ref().is_none_or(|compared| compared.verdict == Verdict::Unknown);
        if is_open && handle.has_peers_without_checks() && self.wants_hash_kv() {
            compared = Some(hash_kv::compare_newest(&handle).await);
        }

        let verdict = compared.as_ref().map(|compared| compared.verdict);
        if let Some(index) = index {
            if !is_open && verdict == Some(Verdict::Agreed) {
                handle.integrity.findings().note_agreement(index, index);
            }
            handle.integrity.verdict.send_replace((index, verdict.unwrap_or(Verdict::Unknown)));
            let verdict_for_offers = if digest.is_none() {
                // A snapshot is offered only if this member could read all of its rows.
                None
            } else if verdict == Some(Verdict::Unknown) && is_unopposed {
                Some(Verdict::Agreed)
            } else {
                verdict
            };
            handle.settle_offers(index, moment, verdict_for_offers);
        }

        let Some(compared) = compared else {
            let expects_comparison =
                index.is_some() || handle.compares_contents() || handle.known_leader().is_none();
            if expects_comparison && !handle.others().is_empty() {
                return Some(Verdict::Unknown);
            }
            return None;
        };
        self.split_checks = if compared.verdict == Verdict::Split { self.split_checks + 1 } else { 0 };
        if compared.verdict.is_settled(compared.is_complete, self.split_checks) {
            handle.act_on_comparison(&compared).await;
        }
        // Wait, so that this member's next check does not supersede the current check of a slower member.
        if let Some(stragglers) = stragglers {
            stragglers.await;
        }
        verdict
    }

    /// Returns whether this member should compare `HashKV` with its peers. As in etcd, the leader does so if
    /// `--corrupt-check-time` is set. Any member also does so if a CORRUPT alarm names it, or a peer waits for a repair
    /// snapshot from it.
    fn wants_hash_kv(&self) -> bool {
        let handle = &self.handle;
        let checks_as_leader = handle.leads() && !handle.settings().integrity.check_interval.is_zero();
        if checks_as_leader || self.has_alarm {
            return true;
        }
        handle.integrity.findings().offers.values().any(|peer| matches!(peer.offer, Offer::Wanted(_)))
    }
}
