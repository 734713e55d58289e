//! The ledger oracle's authorization checks. A request must be served if and only if the auth state that decides it
//! permits it, and never with a token that is invalid in that state.
//!
//! A write is decided by the state just before its revision, and a read by a state at the revision that it returns. A
//! member looks up tokens in its applied state. Access to keys also requires the newest auth revision, so there the
//! token must be valid in the deciding state itself.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki::{error::Refusal, wire::etcdserverpb as pb};

use super::{
    queues::claim as queued_for,
    states::{States, Window, end_of, failed_with},
    store::{Store, is_empty},
    users::is_hash_of,
};
use crate::{
    check::{
        Exemption,
        auth::{
            authz::index_of,
            needed::{By, judged_by},
            rights::Need,
        },
        kv::{
            claims::claim,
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
    given: Micros,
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
    found: Vec<Violation>,
}

/// Returns the permissions that a lock or election call needs, or `None` for any other call. Such a call has several
/// steps and may wait between them, so any auth state during the call may decide it.
fn queue_needs(call: &Call) -> Option<Vec<Need>> {
    let guarded = |key: &Bytes| vec![Need::Read(Span::one(key)), Need::Write(Span::one(key))];
    let leased = |lease: i64| if lease == 0 { Need::User } else { Need::WriteLeased(lease) };
    Some(match call {
        Call::Unlock(request) => vec![Need::Write(Span::one(&request.key))],
        Call::Leader(request) => vec![Need::Read(queue(&request.name))],
        Call::Resign(request) => guarded(&request.leader.as_ref()?.key),
        Call::Proclaim(request) => {
            let leader = request.leader.as_ref()?;
            [guarded(&leader.key), vec![leased(leader.lease)]].concat()
        }
        call => {
            let (name, lease) = queued_for(call)?;
            let own = (lease != 0).then(|| Need::Write(Span::one(&key_of(name, lease))));
            [Need::Read(queue(name)), leased(lease)].into_iter().chain(own).collect()
        }
    })
}

impl<'a> Judge<'a> {
    fn accepts(&self, store: &Store, request: &pb::AuthenticateRequest) -> Option<bool> {
        match store.users.get(&request.name).filter(|user| store.enabled && !user.no_password) {
            Some(user) => {
                let is_right = is_hash_of(self.states, &user.hash, &request.password);
                Exemption::UnknownPassword.applies(is_right.is_none());
                is_right
            }
            None => Some(false),
        }
    }

    /// Records the `token` that an `Authenticate` call returned, or reports a violation if the password was wrong. A
    /// simple token is checked at its own log index, and a signed one at the auth revision that it names.
    fn login(&mut self, op: &'a Op, request: &'a pb::AuthenticateRequest, token: &str) {
        let states = self.states;
        let window = self.states.window(op);
        let index = index_of(token);
        let numbers = states.all[*window.start()].store..=states.all[*window.end()].store;
        let at_index = |index| states.stores.partition_point(|(state, _)| states.all[*state].index < index);
        // The simulator's signed tokens are plain text: the user, the auth revision, the expiry.
        let revision = token.rsplit(' ').nth(1).and_then(|revision| revision.parse::<u64>().ok());
        let fits = |number: &usize| {
            revision.is_none_or(|revision| states.stores[*number].1.revision == revision)
                && index.is_none_or(|index| at_index(index) == number + 1)
                && self.accepts(&states.stores[*number].1, request) != Some(false)
        };
        crate::judged!("authz/password");
        let Some(issued) = numbers.rev().find(fits) else {
            let text = format!("{} gave {} a token where the password was wrong", describe(op), request.name);
            return self.found.push(violation("authz/password", text, &[op]));
        };
        let then = &states.stores[issued].1;
        let voids = |(_, store): &(usize, Store)| match index {
            // Each hash has its own salt, so setting the same password again also changes the hash.
            Some(_) => {
                let hash = |store: &Store| store.users.get(&request.name).map(|user| user.hash.clone());
                !store.enabled || hash(store) != hash(then)
            }
            None => store.revision > then.revision,
        };
        let void_from =
            states.stores[issued..].iter().position(voids).map_or(usize::MAX, |later| issued + later);
        let token = Token { given: end_of(op), void_from, signed: index.is_none() };
        let tokens = self.tokens.entry((op.client, &request.name)).or_default();
        tokens.insert(tokens.partition_point(|other| other.given <= token.given), token);
    }

    fn failed_login(&mut self, op: &Op, request: &pb::AuthenticateRequest) {
        let window = self.states.window(op);
        let mut stores = self.states.stores_in(&window);
        let right = if failed_with(op, Refusal::AuthFailed) {
            stores.any(|store| store.enabled && self.accepts(store, request) != Some(true))
        } else {
            !failed_with(op, Refusal::AuthNotEnabled) || stores.any(|store| !store.enabled)
        };
        if !right {
            let text = format!("{} got {:?}, and the password was right", describe(op), op.outcome);
            self.found.push(violation("authz/password", text, &[op]));
        }
    }

    /// Returns the identity of `client` for a call that starts at `at`. The call carries the last token received before
    /// then, or one received at that very instant.
    fn caller(&self, client: u32, user: Option<&'a str>, at: Micros) -> Caller<'a> {
        let all = user.and_then(|user| self.tokens.get(&(client, user))).map_or(&[] as &[_], Vec::as_slice);
        let last = all.iter().map(|token| token.given).rfind(|given| *given < at).unwrap_or(at);
        Caller {
            user,
            tokens: all.iter().filter(|token| (last..=at).contains(&token.given)).copied().collect(),
        }
    }

    /// Returns true if a member in `state` accepts the caller's credentials, or has auth disabled. With `for_keys`, a
    /// signed token must also have the current auth revision.
    fn knows(&self, caller: &Caller<'_>, state: usize, for_keys: bool) -> bool {
        let valid =
            |token: &Token| token.signed && !for_keys || self.states.all[state].store < token.void_from;
        !self.states.store(state).enabled || caller.tokens.is_empty() || caller.tokens.iter().any(valid)
    }

    /// Returns true if the users and roles in `state` grant `need` to `user`. The keys attached to leases are taken
    /// from the state with the number `leases`.
    fn permits(&self, user: Option<&str>, need: &Need, state: usize, leases: usize) -> bool {
        let states = self.states;
        let store = self.states.store(state);
        let each = |lease: i64, need: fn(Span) -> Need| {
            states.keys_of(lease, leases).all(|key| store.permits(user, &need(Span::one(key))))
        };
        store.permits(user, &Need::Root)
            || match need {
                Need::WriteLeased(lease) => each(*lease, Need::Write),
                Need::ReadLeased(lease) => each(*lease, Need::Read),
                Need::ReadAllLeased => states.leases.keys().all(|lease| each(*lease, Need::Read)),
                need => store.permits(user, need),
            }
    }

    /// Returns true if a request of `caller` that has these `needs` may rightly have been served. Its token must be
    /// accepted in one of the member's own states `shown`, and one of the states `deciding` must grant the permissions.
    fn may_serve(&self, caller: &Caller<'_>, needs: &[Need], shown: &Window, deciding: &[usize]) -> bool {
        let admits = |state: usize| {
            self.knows(caller, state, false)
                && (!needs.contains(&Need::User)
                    || self.states.store(state).permits(caller.user, &Need::User))
        };
        let for_keys = needs.iter().any(|need| matches!(need, Need::Read(_) | Need::Write(_)));
        let permits = |&state: &usize| {
            let mut needs = needs.iter().filter(|need| **need != Need::User);
            (!for_keys || self.knows(caller, state, true))
                && needs.all(|need| self.permits(caller.user, need, state, state))
        };
        shown.clone().rev().any(admits) && deciding.iter().rev().any(permits)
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
    fn deciding(&self, op: &Op, window: &Window) -> Vec<usize> {
        let states = self.states;
        match (claim(0, op), &op.call) {
            (Some(claim), _) if claim.wrote => states
                .all
                .partition_point(|state| state.revision < claim.revision)
                .checked_sub(1)
                .into_iter()
                .collect(),
            (Some(claim), _) => states.at_revision(window, claim.revision).collect(),
            (None, Call::LeaseRevoke(request)) => {
                let ends = states.generations(request.id).iter().filter_map(|lease| lease.ended);
                ends.filter(|ended| window.contains(ended)).map(|ended| ended - 1).collect()
            }
            (None, _) => window.clone().collect(),
        }
    }

    fn call(&mut self, op: &'a Op) {
        let queued = || Some((By::Newest, queue_needs(&op.call)?));
        let Some((by, mut needs)) = judged_by(&op.call).or_else(queued) else { return };
        let caller = self.caller(op.client, op.user.as_deref(), op.start);
        let shown = match op.call {
            Call::LeaseKeepAlive(_) => self.states.shown_to_renewal(op.member, op.start, end_of(op)),
            _ => self.states.shown(op.member, op.start, end_of(op)),
        };
        let window = if by == By::Newest { self.states.window(op) } else { shown.clone() };
        let who = caller.user.unwrap_or("nobody");
        if let Some(reply) = op.outcome.reply() {
            if let Reply::LeaseTimeToLive(reply) = reply {
                needs.extend(reply.keys.iter().map(|key| Need::Read(Span::one(key))));
                needs.retain(|need| !matches!(need, Need::ReadLeased(_)));
            }
            // A call that waits in a queue needs a valid token only when it arrives. Its user's permissions still apply.
            let outlives_token =
                queued_for(&op.call).is_some() && shown.clone().any(|state| self.knows(&caller, state, true));
            let caller =
                if outlives_token { Caller { user: caller.user, tokens: Vec::new() } } else { caller };
            // A response that fits no state at all is left to the other checks.
            let deciding = self.deciding(op, &window);
            if !deciding.is_empty() && deciding.iter().all(|state| self.states.store(*state).enabled) {
                crate::judged!("authz/permitted");
            }
            if !deciding.is_empty() && !self.may_serve(&caller, &needs, &shown, &deciding) {
                let text =
                    format!("{} was served, and {who} lacked a permission or a valid token", describe(op));
                self.found.push(violation("authz/permitted", text, &[op]));
            } else if by == By::Applied && self.states.stores_in(&shown).nth(1).is_some() {
                let current = self.states.window(op);
                Exemption::StalePermission.applies(!self.may_serve(
                    &caller,
                    &needs,
                    &current,
                    &Vec::from_iter(current.clone()),
                ));
            }
        } else if failed_with(op, Refusal::AuthOldRevision) {
            let newest = self.states.all[*shown.end()].store;
            let outdated = |token: &Token| token.signed && token.void_from <= newest;
            if self.states.stores_in(&shown).count() == 1 && !caller.tokens.iter().any(outdated) {
                let text =
                    format!("{} was refused for an old auth revision, and had the newest", describe(op));
                self.found.push(violation("authz/denied", text, &[op]));
            }
        } else if failed_with(op, Refusal::PermissionDenied) {
            // These calls are also authorized before they are proposed, by the member's applied state.
            let twice = matches!(op.call, Call::UserAdd(_) | Call::UserChangePassword(_));
            // If the member granted the lease itself, the call's key is unknown, so require the whole queue.
            needs.extend(
                queued_for(&op.call)
                    .filter(|(_, lease)| *lease == 0)
                    .map(|(name, _)| Need::Write(queue(name))),
            );
            crate::judged!("authz/denied");
            if !self.may_deny(caller.user, &needs, if twice { &shown } else { &window })
                && !self.waited(op, &caller)
            {
                let text =
                    format!("{} was denied, and {who} was permitted all of it all the time", describe(op));
                self.found.push(violation("authz/denied", text, &[op]));
            }
        }
    }

    /// Returns true if `op` is a lock or campaign call that may have been denied while it waited. It watches the key
    /// ahead of its own, which its member authorizes by its applied state.
    fn waited(&self, op: &Op, caller: &Caller<'_>) -> bool {
        let shown = self.states.shown(op.member, op.start, end_of(op));
        queued_for(&op.call)
            .is_some_and(|(name, _)| self.may_deny(caller.user, &[Need::Read(queue(name))], &shown))
    }

    /// Checks that a watch was accepted or denied according to its user's permissions when it was created. It uses the
    /// token that the client had at `opened`, when the stream was opened.
    fn watch(&mut self, log: &'a WatchLog, opened: Micros) {
        let Some((at, created)) = log.responses.iter().find(|(_, response)| response.created) else { return };
        let caller = self.caller(log.client, log.user.as_deref(), opened);
        let needs = [Need::Read(Span::of_watch(&log.create.key, &log.create.range_end))];
        let shown = self.states.shown(log.member, log.start, *at);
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
        self.found.push(Violation {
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
    fn revocation(&mut self, log: &WatchLog) {
        let states = self.states;
        let user = log.user.as_deref();
        let needs = [Need::Read(Span::of_watch(&log.create.key, &log.create.range_end))];
        let wrong = log.responses.iter().find_map(|(at, response)| {
            let shown = || states.shown(log.member, log.start, *at);
            if is_revocation(response) {
                crate::judged!("authz/revoked");
                let did = "was canceled, and was permitted all the time";
                return (!self.may_deny(user, &needs, &shown())).then(|| (*at, did.to_owned()));
            }
            let revision = Kv::from_raw(response.events.last()?.kv.as_ref()?)?.mod_revision;
            let since = states.all.partition_point(|state| state.revision < revision)..=*shown().end();
            let may_read =
                since.is_empty() || states.stores_in(&since).any(|store| store.permits(user, &needs[0]));
            (!may_read).then(|| (*at, format!("got revision {revision} after it had lost its permission")))
        });
        if let Some((at, did)) = wrong {
            let text = format!("client {}'s watch {} (member {}) {did}", log.client, log.id, log.member);
            self.found.push(Violation {
                rule: "authz/revoked",
                text,
                ops: Vec::new(),
                watches: vec![log.id],
                at,
            });
        }
    }
}

pub(super) fn check(states: &States<'_>) -> Vec<Violation> {
    let history = states.history;
    let mut judge = Judge { states, tokens: BTreeMap::new(), found: Vec::new() };
    for op in &history.ops {
        match (&op.call, op.outcome.reply()) {
            (Call::Authenticate(request), Some(Reply::Authenticate(reply))) => {
                judge.login(op, request, &reply.token)
            }
            (Call::Authenticate(request), _) => judge.failed_login(op, request),
            _ => {}
        }
    }
    // If the auth state never changed, everything is permitted, and only a denial can be wrong.
    let any = states.stores.len() > 1;
    history.ops.iter().filter(|op| any || op.outcome.reply().is_none()).for_each(|op| judge.call(op));
    let mut opened: BTreeMap<u64, Micros> = BTreeMap::new();
    if any {
        for log in history.watches.iter() {
            let first = *opened.entry(log.stream).or_insert(log.start);
            judge.watch(log, first);
        }
    }
    let is_revoked = |log: &WatchLog| log.responses.iter().any(|(_, response)| is_revocation(response));
    history.watches.iter().filter(|log| any || is_revoked(log)).for_each(|log| judge.revocation(log));
    judge.found
}
