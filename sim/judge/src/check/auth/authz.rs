//! The authorization oracle. It checks in a recorded history that each served request was permitted, and each denied
//! request was not, at some moment during the call.
//!
//! Each user, role and permission is modelled as a register that auth calls write. The values that a register may have
//! held during a call follow from the start and end times of those writes; a write without a response may take effect
//! at any time after its start. The auth revision, which each change increments, narrows this down: a response that
//! reports it shows how many of the uncertain changes had been applied.
//!
//! ```text
//! permit r1 k ──OK         u1 put k ──OK ✓    may have been permitted
//!        u1 put k ──denied ✓      forbid r1 k ──OK     u1 put k ──OK ✗
//! ```
//!
//! A request that goes through the log or waits for a read index is checked against the state between its own start and
//! end. A request that a member authorizes by its applied state may see a state as old as the caller's token. The error
//! for an old auth revision is accepted once anything may have changed, because a lagging member returns it. A client
//! with a certificate is a user without ever having received a token.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki::error::Refusal;

use super::{
    needed::{By, authorization_of},
    rights::{Facts, Need},
};
use crate::{
    check::{
        Exemption,
        kv::{
            claims::{Owner, Timeline},
            request::describe,
            types::Span,
        },
        violation::{LISTED_MAX, Violation, violation},
    },
    history::{Applied, Call, Fact, History, Micros, Op, Outcome, Reply, WatchLog},
};

/// An auth token, represented by the `Authenticate` call that returned it.
#[derive(Clone, Copy, Debug)]
struct Token<'a> {
    op: &'a Op,
    /// The index of the log entry that issued a simple token; a member that knows the token has applied at least that
    /// far. `None` for a signed token.
    index: Option<u64>,
}

/// Returns the log index in a simple token, which has the form `<16 letters>.<index>`. `None` for any other token.
pub(crate) fn index_of(token: &str) -> Option<u64> {
    let (letters, index) = token.split_once('.')?;
    if letters.len() != 16 || !letters.bytes().all(|b| b.is_ascii_alphabetic()) {
        return None;
    }
    index.parse().ok()
}

/// A key that was attached to a lease from revision `from` up to, but not including, revision `until`.
struct Attached<'a> {
    key: &'a Bytes,
    from: i64,
    until: i64,
}

struct Judge<'a> {
    history: &'a History,
    timeline: &'a Timeline,
    facts: Facts,
    /// The tokens issued to each (client, user name), ordered by the end time of the `Authenticate` call.
    tokens: BTreeMap<(u32, &'a str), Vec<Token<'a>>>,
    attached_keys: BTreeMap<i64, Vec<Attached<'a>>>,
    /// The ids of the leases to which a call with an unknown outcome may have attached a key.
    open_leases: BTreeSet<i64>,
    /// The Raft node ids that served under each member number (`Op::member`), according to response headers and
    /// recorded starts.
    nodes: BTreeMap<u32, BTreeSet<u64>>,
    /// For each revision after the first, the latest start time of the calls that created this revision or an earlier
    /// one.
    start_times: Vec<Micros>,
    /// The highest index that any member had applied, over time.
    newest_applied: Progress,
    /// The applied index of each member over time, by Raft node id. It drops to 0 at each restart.
    applied: BTreeMap<u64, Progress>,
    violations: Vec<Violation>,
}

/// An applied index over time, as (time, index from that time on), sorted by time.
type Progress = Vec<(Micros, u64)>;

/// Returns the batches that members applied. Installed snapshots are left out, because a member starts serving from a
/// snapshot only some time later.
fn applied_batches(history: &History) -> impl Iterator<Item = &Applied> {
    history.applied.iter().filter(|applied| !applied.snapshot)
}

/// Returns the highest applied index of any member over time, and the applied index of each member over time, by Raft
/// node id.
fn applied_progress(history: &History) -> (Progress, BTreeMap<u64, Progress>) {
    let mut applied: BTreeMap<u64, Progress> = BTreeMap::new();
    let mut newest = Progress::new();
    for batch in applied_batches(history) {
        applied.entry(batch.node).or_default().push((batch.at, batch.index));
        newest.push((batch.at, batch.index));
    }
    for boot in &history.boots {
        applied.entry(boot.node).or_default().push((boot.at, 0));
    }
    applied.values_mut().for_each(|progress| progress.sort_unstable());
    newest.sort_unstable();
    let mut highest = 0;
    newest.retain(|(_, index)| {
        let more = *index > highest;
        highest = highest.max(*index);
        more
    });
    (newest, applied)
}

impl<'a> Judge<'a> {
    fn new(history: &'a History, timeline: &'a Timeline) -> Self {
        let mut tokens: BTreeMap<(u32, &str), Vec<Token<'_>>> = BTreeMap::new();
        let mut nodes: BTreeMap<u32, BTreeSet<u64>> = BTreeMap::new();
        let mut open_leases = BTreeSet::new();
        for up in &history.ups {
            nodes.entry(up.member).or_default().insert(up.node);
        }
        for op in &history.ops {
            if let Some(header) = op.outcome.reply().and_then(Reply::header) {
                nodes.entry(op.member).or_default().insert(header.member_id);
            }
            if let (Call::Authenticate(request), Some(Reply::Authenticate(reply))) =
                (&op.call, op.outcome.reply())
            {
                let token = Token { op, index: index_of(&reply.token) };
                tokens.entry((op.client, &request.name)).or_default().push(token);
            }
            if op.outcome.is_unknown() {
                let needs = authorization_of(&op.call).map(|(_, needs)| needs).unwrap_or_default();
                open_leases.extend(needs.iter().filter_map(Need::lease_to_write));
            }
        }
        tokens.values_mut().for_each(|tokens| tokens.sort_by_key(|token| token.op.end));
        let mut attached_keys: BTreeMap<i64, Vec<Attached<'_>>> = BTreeMap::new();
        for (key, versions) in timeline.model.histories() {
            for (at, kv) in versions.iter().enumerate().filter(|(_, kv)| kv.lease != 0) {
                let until = versions.get(at + 1).map_or(i64::MAX, |next| next.mod_revision);
                attached_keys.entry(kv.lease).or_default().push(Attached {
                    key,
                    from: kv.mod_revision,
                    until,
                });
            }
        }
        let mut latest = Micros(0);
        let mut start_times = Vec::with_capacity(timeline.owners.len());
        for owner in &timeline.owners {
            if let Owner::Op(op) = owner {
                latest = latest.max(history.ops[*op].start);
            }
            start_times.push(latest);
        }

        let facts = Facts::of(history);
        let (newest_applied, applied) = applied_progress(history);
        Self {
            history,
            timeline,
            facts,
            tokens,
            attached_keys,
            open_leases,
            nodes,
            start_times,
            newest_applied,
            applied,
            violations: Vec::new(),
        }
    }

    fn report(&mut self, rule: &'static str, text: String, op: &Op) {
        if self.violations.len() < LISTED_MAX {
            self.violations.push(violation(rule, text, &[op]));
        }
    }

    /// Returns the token that `client` would present at time `at`: the last one that it had received for `user`.
    fn token_at(&self, client: u32, user: Option<&str>, at: Micros) -> Option<Token<'a>> {
        let tokens = self.tokens.get(&(client, user?))?;
        tokens.iter().rev().find(|token| token.op.end.is_some_and(|end| end < at)).copied()
    }

    /// Returns every token that `op` may have carried: the client's last earlier token, and any received at the very
    /// instant that the call started.
    fn tokens_of(&self, op: &'a Op) -> impl Iterator<Item = Token<'a>> + use<'_, 'a> {
        let user = op.user.as_deref();
        let all = user.and_then(|user| self.tokens.get(&(op.client, user))).into_iter().flatten().copied();
        let now = all.filter(|token| token.op.end == Some(op.start));
        now.chain(self.token_at(op.client, user, op.start))
    }

    /// Returns the time of the oldest auth state that a member may use for a request with `token` if it does not wait
    /// for a read index. That is when a simple token was requested, and 0 for a signed token or none.
    fn oldest_auth_time(&self, token: Option<Token<'_>>) -> Micros {
        token.filter(|token| token.index.is_some()).map_or(Micros(0), |token| token.op.start)
    }

    /// Returns the time of the oldest cluster state that `member` may have had at time `at`, judging by its applied
    /// index. A lagging member may not know yet that auth is enabled, and then accepts any token. Returns 0 if nothing
    /// is known, such as when the member restarted between its last batch and `until`.
    fn known_from(&self, member: u32, at: Micros, until: Micros) -> Micros {
        // If the history has no record of applied batches, assume that the member is up to date.
        if self.applied.is_empty() {
            return at;
        }
        let Some(node) = self.nodes.get(&member).filter(|ids| ids.len() == 1).and_then(|ids| ids.first())
        else {
            return Micros(0);
        };
        let Some(applied) = self.applied.get(node) else { return Micros(0) };
        // The last batch may not be visible to requests yet, and a restart may lose what was applied before it.
        let known = &applied[..applied.partition_point(|(then, _)| *then <= at)];
        let [.., (_, before), (then, last)] = known else { return Micros(0) };
        let mut boots = self.history.boots.iter().filter(|boot| boot.node == *node);
        if boots.any(|boot| boot.at >= *then && boot.at <= until) {
            return Micros(0);
        }
        let index = before.min(last);
        let first = self.newest_applied.partition_point(|(_, highest)| highest <= index);
        self.newest_applied.get(first).map_or(at, |(then, _)| (*then).min(at))
    }

    /// Returns the (from, to) interval in which the auth state that permitted or denied `op` must lie.
    fn authorization_interval(&self, op: &Op, by: By) -> (Micros, Micros) {
        let end = op.end.unwrap_or(op.start);
        if by == By::Newest {
            return (op.start, end);
        }
        let mut from =
            self.oldest_auth_time(self.token_at(op.client, op.user.as_deref(), op.start)).min(op.start);
        // The member checked permissions no earlier than the revision that the read returned.
        if let (Call::Range(_) | Call::Txn(_), Some(header)) =
            (&op.call, op.outcome.reply().and_then(Reply::header))
            && let Some(Owner::Op(owner)) = self.timeline.owner(self.history, header.revision)
            && header.revision <= self.timeline.sound_until
        {
            from = from.max(self.history.ops[owner].start.min(op.start));
        }
        (from, end)
    }

    /// Returns the newest revision that may have existed at time `at`.
    fn newest_revision_at(&self, at: Micros) -> i64 {
        self.history.settings.first_revision + self.start_times.partition_point(|start| *start <= at) as i64
    }

    /// Returns the keys that were certainly attached to `lease` when `op` was authorized: attached from the time
    /// `since` until the call ended or, for a `LeaseRevoke`, until the lease was revoked. Empty if the replay is
    /// uncertain for that period.
    fn leased_keys(&self, lease: i64, op: &Op, since: Micros) -> Vec<&'a Bytes> {
        let from = self.timeline.seen.floor(since.min(op.start));
        let to = self.newest_revision_at(op.end.unwrap_or(op.start));
        if from > self.timeline.sound_until || to > self.timeline.sound_until {
            return Vec::new();
        }

        // The lease may have expired before the call, and so may an earlier lease with the same id.
        let grants = self
            .history
            .ops
            .iter()
            .filter(|other| matches!(&other.call, Call::LeaseGrant(grant) if grant.id == lease));
        let revoked = matches!(op.call, Call::LeaseRevoke(_)) && grants.count() <= 1;

        let mut keys = Vec::new();
        for attached in self.attached_keys.get(&lease).into_iter().flatten() {
            if attached.from > from {
                continue;
            }
            let ends_with_lease = revoked
                && attached.until > from
                && self.timeline.owner(self.history, attached.until) == Some(Owner::LeaseEnd(lease));
            if attached.until > to || ends_with_lease {
                keys.push(attached.key);
            }
        }
        keys
    }

    /// Describes a permission in `needs` that the caller of the successful call `op` certainly lacked. `None` if the
    /// call may have been permitted.
    fn missing_permission(&self, op: &Op, by: By, needs: &[Need]) -> Option<String> {
        let (from, to) = self.authorization_interval(op, by);
        let user = op.user.as_deref();
        let off_from = match by {
            By::Newest => from,
            By::Applied => self.known_from(op.member, op.start, op.end.unwrap_or(op.start)).min(from),
        };
        if self.facts.may_be_off(off_from, to) {
            return None;
        }
        for need in needs {
            let spans: Vec<Need> = match need {
                Need::WriteLeased(lease) => self
                    .leased_keys(*lease, op, from)
                    .into_iter()
                    .map(|key| Need::Write(Span::one(key)))
                    .collect(),
                Need::ReadLeased(_) => match op.outcome.reply() {
                    Some(Reply::LeaseTimeToLive(reply)) => {
                        reply.keys.iter().map(|key| Need::Read(Span::one(key))).collect()
                    }
                    _ => Vec::new(),
                },
                other => vec![other.clone()],
            };
            if let Some(need) = spans.iter().find(|need| !self.facts.may_permit(user, need, from, to)) {
                return Some(need.to_string());
            }
        }
        None
    }

    /// Returns true if a "permission denied" error for `op` may have been correct.
    fn may_be_denied(&self, op: &Op, by: By, needs: &[Need]) -> bool {
        let (from, to) = self.authorization_interval(op, by);
        // `UserAdd` and `UserChangePassword` are authorized twice: by the member's applied state before they are
        // proposed, and again when they are applied.
        let from = match &op.call {
            Call::UserAdd(_) | Call::UserChangePassword(_) => {
                self.oldest_auth_time(self.token_at(op.client, op.user.as_deref(), op.start)).min(from)
            }
            _ => from,
        };
        if !self.facts.may_be_on(from, to) {
            return false;
        }
        let user = op.user.as_deref();
        needs.iter().any(|need| match need {
            Need::ReadAllLeased => self.facts.may_deny(user, &Need::Root, from, to),
            Need::WriteLeased(lease) | Need::ReadLeased(lease) => {
                self.open_leases.contains(lease)
                    || !self.timeline.whole
                    || self.attached_keys.get(lease).into_iter().flatten().any(|attached| {
                        let one = Span::one(attached.key);
                        let need = match need {
                            Need::ReadLeased(_) => Need::Read(one),
                            _ => Need::Write(one),
                        };
                        self.facts.may_deny(user, &need, from, to)
                    })
            }
            other => self.facts.may_deny(user, other, from, to),
        })
    }

    /// Returns true if the member that served `op` may have forgotten `token` or never known it, which justifies an
    /// "invalid auth token" error.
    fn may_be_unknown(&self, token: Token<'_>, op: &Op) -> bool {
        let issued_at = token.op.start;
        let end = op.end.unwrap_or(op.start);
        if token.index.is_none() {
            return true;
        }
        if end.since(issued_at) > self.history.settings.token_life_min
            || self.facts.may_end_tokens(op.user.as_deref().unwrap_or_default(), issued_at, end)
        {
            return true;
        }
        let Some(nodes) = self.nodes.get(&op.member) else { return true };
        // A relaying member leaves the token to its relay target if users have changed, or if it lacks the login.
        let target_may_decide = self.facts.may_change(issued_at, end) || !self.has_applied(token, op);
        let may_decide = |node: &u64| nodes.contains(node) || target_may_decide;
        // A member forgets the token when it restarts, and never learns it if its entry arrives in a snapshot.
        let restarted = self.history.boots.iter().any(|boot| boot.at >= issued_at && may_decide(&boot.node));
        // A replacement member at the same address does not know the token either.
        let came_up =
            self.history.ups.iter().any(|up| up.member == op.member && up.at >= issued_at && up.at <= end);
        let got_snapshot = self
            .history
            .messages
            .iter()
            .filter(|message| matches!(message.fact, Fact::Snapshot { .. }))
            .any(|message| message.at >= issued_at && message.at <= end && may_decide(&message.to));
        restarted || came_up || got_snapshot || self.history.applied.is_empty()
    }

    /// Returns true if the member that served `op` had certainly applied the entry that issued `token` before the call
    /// started.
    fn has_applied(&self, token: Token<'_>, op: &Op) -> bool {
        let Some(index) = token.index else { return false };
        let Some(nodes) = self.nodes.get(&op.member) else { return false };
        if nodes.len() != 1 {
            return false;
        }
        let applied = applied_batches(self.history)
            .filter(|a| nodes.contains(&a.node) && a.at < op.start)
            .map(|a| (a.at, a.index));
        let boots = self
            .history
            .boots
            .iter()
            .filter(|b| nodes.contains(&b.node) && b.at < op.start)
            .map(|b| (b.at, b.applied));
        let last = applied.chain(boots).max_by_key(|(at, _)| *at);
        // A restart during the call may take the member back to an earlier index.
        let restarted = self
            .history
            .boots
            .iter()
            .any(|b| nodes.contains(&b.node) && b.at >= op.start && Some(b.at) <= op.end);
        !restarted && last.is_some_and(|(_, applied)| applied >= index)
    }

    /// Returns whether `op` was served with a token that its member had no reason to reject.
    fn is_served_with_sure_token(&self, op: &'a Op) -> bool {
        op.outcome.reply().is_some()
            && self.token_at(op.client, op.user.as_deref(), op.start).is_some()
            && !self.tokens_of(op).any(|token| self.may_be_unknown(token, op))
    }

    fn check_call(&mut self, op: &'a Op) {
        let Some((by, needs)) = authorization_of(&op.call) else { return };
        match &op.outcome {
            Outcome::Ok(_) => {
                if let Some(need) = self.missing_permission(op, by, &needs) {
                    let who = op.user.as_deref().unwrap_or("nobody");
                    let text = format!("{} was answered, and {who} was not permitted {need}", describe(op));
                    self.report("authz/permitted", text, op);
                }
            }
            Outcome::Refused { message, .. } => self.check_denial(op, by, &needs, message),
            Outcome::Unknown(_) => {}
        }
    }

    fn check_denial(&mut self, op: &'a Op, by: By, needs: &[Need], message: &str) {
        let token = self.token_at(op.client, op.user.as_deref(), op.start);
        let who = op.user.as_deref().unwrap_or("nobody");
        let is_refusal = |refusal: Refusal| *message == refusal.to_string();
        let end = op.end.unwrap_or(op.start);
        if is_refusal(Refusal::PermissionDenied) && !self.may_be_denied(op, by, needs) {
            let text = format!("{} was denied, and {who} was permitted all of it all the time", describe(op));
            self.report("authz/denied", text, op);
        }
        if is_refusal(Refusal::UserEmpty) && !adds_unnamed_user(&op.call) {
            crate::judged!("authz/nobody");
            let wrong = match (op.user.is_some(), token) {
                (false, _) => !self.facts.may_be_on(Micros(0), end),
                // Wrong if the member had applied the token's entry, and auth has been enabled ever since.
                (true, Some(token)) => {
                    self.has_applied(token, op) && !self.facts.may_be_off(token.op.start, end)
                }
                // A certificate always names a user, unless the member ignored it because auth was disabled.
                (true, None) => {
                    let since = self.known_from(op.member, op.start, end);
                    self.tokens_of(op).next().is_none() && !self.facts.may_be_off(since, end)
                }
            };
            if wrong {
                let text = format!("{} was refused as unauthenticated, and came from {who}", describe(op));
                self.report("authz/nobody", text, op);
            }
        }
        if is_refusal(Refusal::InvalidAuthToken)
            && let Some(token) = token
            && !Exemption::ForgottenToken
                .applies(self.tokens_of(op).any(|token| self.may_be_unknown(token, op)))
        {
            let text = format!(
                "{} was refused for its token, which {who} had been given at {} and nothing had ended",
                describe(op),
                token.op.start
            );
            self.report("authz/token", text, op);
        }
        if is_refusal(Refusal::AuthOldRevision) && !self.facts.may_have_changed(end) {
            let text = format!("{} was refused for an old auth revision, and there was none", describe(op));
            self.report("authz/denied", text, op);
        }
    }

    /// Checks that a watch was accepted or denied according to the user's permissions when it was created. `opened` is
    /// when the watch's stream was opened.
    fn check_watch(&mut self, log: &WatchLog, opened: Micros) {
        let Some((at, created)) = log.responses.iter().find(|(_, response)| response.created) else { return };
        let user = log.user.as_deref();
        let from = self.oldest_auth_time(self.token_at(log.client, user, opened)).min(log.start);
        let span = Span::of_watch(&log.create.key, &log.create.range_end);
        // As in etcd, no permission covers a range that can hold no key.
        let is_coverable = !span.is_empty();
        let need = Need::Read(span);
        let who = user.unwrap_or("nobody");
        let denied =
            created.canceled && created.cancel_reason.contains(&Refusal::PermissionDenied.to_string());
        let text = if !created.canceled
            && !self.facts.may_be_off(self.known_from(log.member, opened, *at).min(from), *at)
            && !self.facts.may_permit(user, &need, from, *at)
        {
            format!("was made for {who}, who was not permitted {need}")
        } else if denied
            && is_coverable
            && !(self.facts.may_be_on(from, *at) && self.facts.may_deny(user, &need, from, *at))
        {
            format!("was denied to {who}, who was permitted it all the time")
        } else {
            return;
        };
        if self.violations.len() < LISTED_MAX {
            let text = format!("client {}'s watch {} (member {}) {text}", log.client, log.id, log.member);
            let ops = Vec::new();
            let watches = vec![log.id];
            self.violations.push(Violation { rule: "authz/watch", text, ops, watches, at: *at });
        }
    }

    fn check_authenticate(&mut self, op: &'a Op) {
        let Call::Authenticate(request) = &op.call else { return };
        let from = op.start;
        let to = op.end.unwrap_or(op.start);
        let right = self.facts.may_be_password(&request.name, &request.password, from, to);
        let wrong = self.facts.may_not_be_password(&request.name, &request.password, from, to);
        if !op.outcome.is_unknown() && !self.facts.may_be_off(from, to) {
            crate::judged!("authz/enabled");
        }
        match &op.outcome {
            Outcome::Ok(_) if !right || !self.facts.may_be_on(from, to) => {
                let text = format!("{} gave {} a token for a wrong password", describe(op), request.name);
                self.report("authz/password", text, op);
            }
            Outcome::Refused { message, .. } if *message == Refusal::AuthFailed.to_string() && !wrong => {
                let text = format!("{} refused {}'s password, which it was", describe(op), request.name);
                self.report("authz/password", text, op);
            }
            Outcome::Refused { message, .. }
                if *message == Refusal::AuthNotEnabled.to_string() && !self.facts.may_be_off(from, to) =>
            {
                let text = format!("{} was refused as if authorization were off", describe(op));
                self.report("authz/enabled", text, op);
            }
            Outcome::Ok(_) | Outcome::Refused { .. } | Outcome::Unknown(_) => {}
        }
    }
}

/// Returns true for a `UserAdd` with an empty name, which gets the same "user name is empty" error as an
/// unauthenticated call.
fn adds_unnamed_user(call: &Call) -> bool {
    matches!(call, Call::UserAdd(request) if request.name.is_empty())
}

/// Checks that a token stays valid while it is in use, and expires when it is not. `idle` says whether the token had
/// been unused for longer than its TTL. Returns a violation if the call's `outcome` does not match that.
#[deprecated = "`check::with_ledger` checks the rule `authz/token-life`"]
pub fn token_life(idle: bool, outcome: &Outcome) -> Option<String> {
    crate::judged!("authz/token-life");
    let ended = matches!(outcome, Outcome::Refused { message, .. } if *message == Refusal::InvalidAuthToken.to_string());
    let what = if idle { "was idle for longer than it lasts" } else { "was used all the time" };
    if ended != idle {
        return Some(format!("authz/token-life: a token {what}, and the answer is {outcome:?}"));
    }
    None
}

/// Checks that exactly the permitted calls and watches in `history` were served, and that responses about users and
/// roles are correct. `timeline` is the history's key-value replay.
pub fn check_with(history: &History, timeline: &Timeline) -> Vec<Violation> {
    if !history.ops.iter().any(|op| matches!(op.call, Call::AuthEnable(_))) {
        return Vec::new();
    }
    let mut judge = Judge::new(history, timeline);
    for op in &history.ops {
        judge.check_call(op);
        judge.check_authenticate(op);
    }
    // Counted once, because the exemption is too slow to compute for each served call.
    if history.ops.iter().any(|op| judge.is_served_with_sure_token(op)) {
        crate::judged!("authz/token");
    }
    let mut opened: BTreeMap<u64, Micros> = BTreeMap::new();
    for log in &history.watches {
        let at = opened.entry(log.stream).or_insert(log.start);
        *at = (*at).min(log.start);
    }
    for log in &history.watches {
        judge.check_watch(log, opened[&log.stream]);
    }
    let mut found = judge.facts.check_responses(history);
    found.append(&mut judge.violations);
    found.truncate(LISTED_MAX);
    found
}

/// Runs the authorization oracle on `history`: like [`check_with`], but computes the key-value replay itself.
pub fn check(history: &History) -> Vec<Violation> {
    check_with(history, &crate::check::kv::linear::timeline(history))
}
