//! The ledger oracle's authorization checks. A request must be served if and only if the auth state that decides it
//! permits it, and never with a token that is invalid in that state.
//!
//! A write is decided by the state just before its revision, and a read by a state at the revision that it returns. A
//! member looks up tokens in its applied state. Access to keys also requires the newest auth revision, so there the
//! token must be valid in the deciding state itself.

use std::collections::BTreeMap;

use kontiki::{error::Refusal, wire::etcdserverpb as pb};

use super::{
    queues::queued_for,
    states::{States, Window, end_of, failed_with},
    store::{Store, is_empty},
    users::is_hash_of,
};
use crate::{
    check::{
        Exemption,
        auth::{
            authz::index_of,
            needed::{By, authorization_of},
            rights::Need,
        },
        kv::{
            claims::claim_of,
            request::describe,
            types::{Kv, Span},
            watch_frames::is_revocation,
        },
        locks::{key_of, queue},
        violation::{Violation, violation},
    },
    history::{Call, Micros, Op, Reply, WatchLog},
};

/// An issued auth token, with the auth change that invalidates it. Expiry by TTL is not modelled.
#[derive(Clone, Copy, Debug)]
struct Token {
    received_at: Micros,
    /// The index in `States::stores` of the first auth state in which the token is invalid. A signed token becomes
    /// invalid only for access to keys.
    void_from: usize,
    signed: bool,
}

/// The identity behind a call: its user, if any, and the tokens that it may have carried. A client with a certificate
/// has no tokens.
struct Caller<'a> {
    user: Option<&'a str>,
    tokens: Vec<Token>,
}

struct Judge<'a> {
    states: &'a States<'a>,
    /// The tokens issued to each (client, user name), in the order in which they were received.
    tokens: BTreeMap<(u32, &'a str), Vec<Token>>,
    violations: Vec<Violation>,
}

/// Returns the permissions that a lock or election call needs, or `None` for any other call. Such a call has several
/// steps and may wait between them, so any auth state during the call may decide it.
fn queue_needs(call: &Call) -> Option<Vec<Need>> {
    let needs = match call {
        Call::Unlock(request) => vec![Need::Write(Span::one(&request.key))],
        Call::Leader(request) => vec![Need::Read(queue(&request.name))],
        Call::Resign(request) => {
            let key = Span::one(&request.leader.as_ref()?.key);
            vec![Need::Read(key.clone()), Need::Write(key)]
        }
        Call::Proclaim(request) => {
            let leader = request.leader.as_ref()?;
            let key = Span::one(&leader.key);
            vec![Need::Read(key.clone()), Need::Write(key), lease_need(leader.lease)]
        }
        call => {
            let (name, lease) = queued_for(call)?;
            let mut needs = vec![Need::Read(queue(name)), lease_need(lease)];
            if lease != 0 {
                needs.push(Need::Write(Span::one(&key_of(name, lease))));
            }
            needs
        }
    };
    Some(needs)
}

/// Returns what a lock or election call needs in order to use `lease`. With 0, the member grants a lease itself.
fn lease_need(lease: i64) -> Need {
    if lease == 0 { Need::User } else { Need::WriteLeased(lease) }
}

impl<'a> Judge<'a> {
    fn accepts_password(&self, store: &Store, request: &pb::AuthenticateRequest) -> Option<bool> {
        let Some(user) = store.users.get(&request.name) else { return Some(false) };
        if !store.enabled || user.no_password {
            return Some(false);
        }
        let is_right = is_hash_of(self.states, &user.hash, &request.password);
        Exemption::UnknownPassword.applies(is_right.is_none());
        is_right
    }

    /// Records the `token` that an `Authenticate` call returned, or reports a violation if the password was wrong. A
    /// simple token is checked at its own log index, and a signed one at the auth revision that it names.
    fn check_login(&mut self, op: &'a Op, request: &'a pb::AuthenticateRequest, token: &str) {
        let states = self.states;
        let window = self.states.window(op);
        let index = index_of(token);
        let numbers = states.all[*window.start()].store..=states.all[*window.end()].store;
        // The number of auth states that began before the token's own log entry.
        let stores_before =
            index.map(|index| states.stores.partition_point(|(state, _)| states.all[*state].index < index));
        // The simulator's signed tokens are plain text: the user, the auth revision, the expiry.
        let revision = token.rsplit(' ').nth(1).and_then(|revision| revision.parse::<u64>().ok());

        crate::judged!("authz/password");
        let issued = numbers.rev().find(|number| {
            let (_, store) = &states.stores[*number];
            revision.is_none_or(|revision| store.revision == revision)
                && stores_before.is_none_or(|count| count == number + 1)
                && self.accepts_password(store, request) != Some(false)
        });
        let Some(issued) = issued else {
            let text = format!("{} gave {} a token where the password was wrong", describe(op), request.name);
            self.violations.push(violation("authz/password", text, &[op]));
            return;
        };

        let (_, at_login) = &states.stores[issued];
        let hash_at_login = at_login.users.get(&request.name).map(|user| &user.hash);
        let voided_after = states.stores[issued..].iter().position(|(_, store)| match index {
            // Each hash has its own salt, so setting the same password again also changes the hash.
            Some(_) => {
                !store.enabled || store.users.get(&request.name).map(|user| &user.hash) != hash_at_login
            }
            None => store.revision > at_login.revision,
        });
        let void_from = voided_after.map_or(usize::MAX, |later| issued + later);
        let token = Token { received_at: end_of(op), void_from, signed: index.is_none() };
        let tokens = self.tokens.entry((op.client, &request.name)).or_default();
        tokens.insert(tokens.partition_point(|other| other.received_at <= token.received_at), token);
    }

    fn check_failed_login(&mut self, op: &Op, request: &pb::AuthenticateRequest) {
        let window = self.states.window(op);
        let mut stores = self.states.stores_in(&window);
        let right = if failed_with(op, Refusal::AuthFailed) {
            stores.any(|store| store.enabled && self.accepts_password(store, request) != Some(true))
        } else {
            !failed_with(op, Refusal::AuthNotEnabled) || stores.any(|store| !store.enabled)
        };
        if !right {
            let text = format!("{} got {:?}, and the password was right", describe(op), op.outcome);
            self.violations.push(violation("authz/password", text, &[op]));
        }
    }

    /// Returns the identity of `client` for a call that starts at `at`. The call carries the last token received before
    /// then, or one received at that very instant.
    fn caller(&self, client: u32, user: Option<&'a str>, at: Micros) -> Caller<'a> {
        let all = user.and_then(|user| self.tokens.get(&(client, user))).map_or(&[] as &[_], Vec::as_slice);
        let last =
            all.iter().map(|token| token.received_at).rfind(|received_at| *received_at < at).unwrap_or(at);
        Caller {
            user,
            tokens: all.iter().filter(|token| (last..=at).contains(&token.received_at)).copied().collect(),
        }
    }

    /// Returns true if a member in `state` accepts the caller's credentials, or has auth disabled. With `for_keys`, a
    /// signed token must also have the current auth revision.
    fn accepts_credentials(&self, caller: &Caller<'_>, state: usize, for_keys: bool) -> bool {
        if !self.states.store(state).enabled || caller.tokens.is_empty() {
            return true;
        }
        let store = self.states.all[state].store;
        caller.tokens.iter().any(|token| (token.signed && !for_keys) || store < token.void_from)
    }

    /// Returns true if the users and roles in `state` grant `need` to `user`. The keys attached to leases are taken
    /// from the state with the number `leases`.
    fn permits(&self, user: Option<&str>, need: &Need, state: usize, leases: usize) -> bool {
        let states = self.states;
        let store = self.states.store(state);
        let permits_all_keys = |lease: i64, need: fn(Span) -> Need| {
            states.keys_of(lease, leases).all(|key| store.permits(user, &need(Span::one(key))))
        };
        store.permits(user, &Need::Root)
            || match need {
                Need::WriteLeased(lease) => permits_all_keys(*lease, Need::Write),
                Need::ReadLeased(lease) => permits_all_keys(*lease, Need::Read),
                Need::ReadAllLeased => states.leases.keys().all(|lease| permits_all_keys(*lease, Need::Read)),
                need => store.permits(user, need),
            }
    }

    /// Returns true if a request of `caller` that has these `needs` may rightly have been served. Its token must be
    /// accepted in one of the member's own states `shown`, and one of the states `deciding` must grant the permissions.
    fn may_serve(&self, caller: &Caller<'_>, needs: &[Need], shown: &Window, deciding: &[usize]) -> bool {
        let needs_user = needs.contains(&Need::User);
        let is_admitted = shown.clone().rev().any(|state| {
            self.accepts_credentials(caller, state, false)
                && (!needs_user || self.states.store(state).permits(caller.user, &Need::User))
        });
        if !is_admitted {
            return false;
        }

        let for_keys = needs.iter().any(|need| matches!(need, Need::Read(_) | Need::Write(_)));
        deciding.iter().rev().any(|&state| {
            let mut needs = needs.iter().filter(|need| **need != Need::User);
            (!for_keys || self.accepts_credentials(caller, state, true))
                && needs.all(|need| self.permits(caller.user, need, state, state))
        })
    }

    /// Returns true if `user` may have lacked one of `needs` in some state of `window`. A lease's keys may be those of
    /// any state in the window, since the leader may have supplied them.
    fn may_deny(&self, user: Option<&str>, needs: &[Need], window: &Window) -> bool {
        let first = self.states.all[*window.start()].store;
        let last = self.states.all[*window.end()].store;
        let mut stores = self.states.stores[first..=last].iter().filter(|(_, store)| store.enabled);
        stores.any(|&(state, _)| {
            needs.iter().any(|need| match need {
                Need::ReadLeased(_) | Need::WriteLeased(_) | Need::ReadAllLeased => {
                    window.clone().any(|leases| !self.permits(user, need, state, leases))
                }
                Need::Read(span) | Need::Write(span) if is_empty(span) => true,
                need => !self.permits(user, need, state, state),
            })
        })
    }

    /// Returns the numbers of the states in which the successful call `op` may have been authorized.
    fn authorizing_states(&self, op: &Op, window: &Window) -> Vec<usize> {
        let states = self.states;
        match (claim_of(0, op), &op.call) {
            (Some(claim), _) if claim.wrote => {
                let written = states.all.partition_point(|state| state.revision < claim.revision);
                if written == 0 { Vec::new() } else { vec![written - 1] }
            }
            (Some(claim), _) => states.at_revision(window, claim.revision).collect(),
            (None, Call::LeaseRevoke(request)) => {
                let ends = states.generations(request.id).iter().filter_map(|lease| lease.ended_state);
                ends.filter(|ended| window.contains(ended)).map(|ended| ended - 1).collect()
            }
            (None, _) => window.clone().collect(),
        }
    }

    fn check_call(&mut self, op: &'a Op) {
        let (by, mut needs) = match authorization_of(&op.call) {
            Some(judged) => judged,
            None => {
                let Some(needs) = queue_needs(&op.call) else { return };
                (By::Newest, needs)
            }
        };
        let caller = self.caller(op.client, op.user.as_deref(), op.start);
        let shown = match op.call {
            Call::LeaseKeepAlive(_) => self.states.renewal_window(op.member, op.start, end_of(op)),
            _ => self.states.serving_window(op.member, op.start, end_of(op)),
        };
        let window = if by == By::Newest { self.states.window(op) } else { shown.clone() };
        let who = caller.user.unwrap_or("nobody");
        if let Some(reply) = op.outcome.reply() {
            if let Reply::LeaseTimeToLive(reply) = reply {
                needs.extend(reply.keys.iter().map(|key| Need::Read(Span::one(key))));
                needs.retain(|need| !matches!(need, Need::ReadLeased(_)));
            }
            // A call that waits in a queue needs a valid token only when it arrives. Its user's permissions still
            // apply.
            let outlives_token = queued_for(&op.call).is_some()
                && shown.clone().any(|state| self.accepts_credentials(&caller, state, true));
            let caller =
                if outlives_token { Caller { user: caller.user, tokens: Vec::new() } } else { caller };
            // A response that fits no state at all is left to the other checks.
            let deciding = self.authorizing_states(op, &window);
            if !deciding.is_empty() && deciding.iter().all(|state| self.states.store(*state).enabled) {
                crate::judged!("authz/permitted");
            }
            if !deciding.is_empty() && !self.may_serve(&caller, &needs, &shown, &deciding) {
                let text =
                    format!("{} was served, and {who} lacked a permission or a valid token", describe(op));
                self.violations.push(violation("authz/permitted", text, &[op]));
            } else if by == By::Applied && self.states.stores_in(&shown).nth(1).is_some() {
                let current = self.states.window(op);
                let current_states = Vec::from_iter(current.clone());
                Exemption::StalePermission.applies(!self.may_serve(
                    &caller,
                    &needs,
                    &current,
                    &current_states,
                ));
            }
        } else if failed_with(op, Refusal::AuthOldRevision) {
            let newest = self.states.all[*shown.end()].store;
            let has_outdated_token =
                caller.tokens.iter().any(|token| token.signed && token.void_from <= newest);
            if self.states.stores_in(&shown).count() == 1 && !has_outdated_token {
                let text =
                    format!("{} was refused for an old auth revision, and had the newest", describe(op));
                self.violations.push(violation("authz/denied", text, &[op]));
            }
        } else if failed_with(op, Refusal::PermissionDenied) {
            // `UserAdd` and `UserChangePassword` are authorized twice: by the member's applied state before they are
            // proposed, and again when they are applied.
            let is_checked_twice = matches!(op.call, Call::UserAdd(_) | Call::UserChangePassword(_));
            // If the member granted the lease itself, the call's key is unknown, so require the whole queue.
            if let Some((name, 0)) = queued_for(&op.call) {
                needs.push(Need::Write(queue(name)));
            }
            crate::judged!("authz/denied");
            let deciding = if is_checked_twice { &shown } else { &window };
            if !self.may_deny(caller.user, &needs, deciding) && !self.may_be_denied_while_waiting(op, &caller)
            {
                let text =
                    format!("{} was denied, and {who} was permitted all of it all the time", describe(op));
                self.violations.push(violation("authz/denied", text, &[op]));
            }
        }
    }

    /// Returns true if `op` is a lock or campaign call that may have been denied while it waited. It watches the key
    /// ahead of its own, which its member authorizes by its applied state.
    fn may_be_denied_while_waiting(&self, op: &Op, caller: &Caller<'_>) -> bool {
        let shown = self.states.serving_window(op.member, op.start, end_of(op));
        queued_for(&op.call)
            .is_some_and(|(name, _)| self.may_deny(caller.user, &[Need::Read(queue(name))], &shown))
    }

    /// Checks that a watch was accepted or denied according to its user's permissions when it was created. It uses the
    /// token that the client had at `opened`, when the stream was opened.
    fn check_watch(&mut self, log: &'a WatchLog, opened: Micros) {
        let Some((at, created)) = log.responses.iter().find(|(_, response)| response.created) else { return };
        let caller = self.caller(log.client, log.user.as_deref(), opened);
        let needs = [Need::Read(Span::of_watch(&log.create.key, &log.create.range_end))];
        let shown = self.states.serving_window(log.member, log.start, *at);
        let denied = created.cancel_reason.contains(&Refusal::PermissionDenied.to_string());
        if self.states.stores_in(&shown).all(|store| store.enabled) {
            crate::judged!("authz/watch");
        }
        let did = if !created.canceled
            && !self.may_serve(&caller, &needs, &shown, &Vec::from_iter(shown.clone()))
        {
            "created without a permission or a valid token"
        } else if denied && !log.create.key.is_empty() && !self.may_deny(caller.user, &needs, &shown) {
            "denied, and was permitted all the time"
        } else {
            return;
        };
        let text = format!("client {}'s watch {} (member {}) was {did}", log.client, log.id, log.member);
        self.violations.push(Violation {
            rule: "authz/watch",
            text,
            ops: Vec::new(),
            watches: vec![log.id],
            at: *at,
        });
    }

    /// Checks that a watch is canceled for lack of permission only if its user lacked it, and gets an event only if its
    /// user could read the range at that revision or later. A user who may read a range may also read its past
    /// revisions.
    fn check_revocation(&mut self, log: &WatchLog) {
        for (at, response) in &log.responses {
            let Some(did) = self.wrong_revocation(log, *at, response) else { continue };
            let text = format!("client {}'s watch {} (member {}) {did}", log.client, log.id, log.member);
            self.violations.push(Violation {
                rule: "authz/revoked",
                text,
                ops: Vec::new(),
                watches: vec![log.id],
                at: *at,
            });
            return;
        }
    }

    /// Describes how the `response`, received at `at`, contradicts the permissions of the watch's user, if it does.
    fn wrong_revocation(&self, log: &WatchLog, at: Micros, response: &pb::WatchResponse) -> Option<String> {
        let states = self.states;
        let user = log.user.as_deref();
        let need = Need::Read(Span::of_watch(&log.create.key, &log.create.range_end));
        if is_revocation(response) {
            crate::judged!("authz/revoked");
            if self.may_deny(user, &[need], &states.serving_window(log.member, log.start, at)) {
                return None;
            }
            return Some("was canceled, and was permitted all the time".to_owned());
        }

        let revision = Kv::from_raw(response.events.last()?.kv.as_ref()?)?.mod_revision;
        let first = states.all.partition_point(|state| state.revision < revision);
        let since = first..=*states.serving_window(log.member, log.start, at).end();
        if since.is_empty() || states.stores_in(&since).any(|store| store.permits(user, &need)) {
            return None;
        }
        Some(format!("got revision {revision} after it had lost its permission"))
    }
}

pub(super) fn check(states: &States<'_>) -> Vec<Violation> {
    let history = states.history;
    let mut judge = Judge { states, tokens: BTreeMap::new(), violations: Vec::new() };
    for op in &history.ops {
        match (&op.call, op.outcome.reply()) {
            (Call::Authenticate(request), Some(Reply::Authenticate(reply))) => {
                judge.check_login(op, request, &reply.token)
            }
            (Call::Authenticate(request), _) => judge.check_failed_login(op, request),
            _ => {}
        }
    }
    // If the auth state never changed, everything is permitted, and only a denial can be wrong.
    let has_auth_changed = states.stores.len() > 1;
    for op in &history.ops {
        if has_auth_changed || op.outcome.reply().is_none() {
            judge.check_call(op);
        }
    }
    let mut opened: BTreeMap<u64, Micros> = BTreeMap::new();
    if has_auth_changed {
        for log in history.watches.iter() {
            let first = *opened.entry(log.stream).or_insert(log.start);
            judge.check_watch(log, first);
        }
    }
    for log in &history.watches {
        if has_auth_changed || log.responses.iter().any(|(_, response)| is_revocation(response)) {
            judge.check_revocation(log);
        }
    }
    judge.violations
}
