//! The part of the ledger oracle that checks how long an auth token lasts.
//!
//! | rule | requirement |
//! |---|---|
//! | `authz/token-life` | a simple token expires one TTL after its last use, and a signed one after its login; neither sooner |
//! | `endpoint/lock-outlives-token` | a lock or campaign call that has joined its queue does not fail for its token, unless that is revoked |
//!
//! The history lacks some uses of most tokens, such as those by streams. So the first rule judges only the calls of
//! [`token_probe`], whose clients use a token for nothing else, at one member, and only until a call fails.

use std::collections::BTreeMap;

use kontiki::{error::Refusal, wire::etcdserverpb as pb};

use super::{
    queues::{is_key_of, queued_for},
    states::{States, end_of, failed_with},
};
use crate::{
    check::{
        Exemption,
        auth::authz::index_of,
        kv::request::{Writes, describe},
        locks::key_of,
        violation::{Violation, violation},
    },
    history::{Call, Micros, Op, Reply},
    judged,
};

/// By how much less than a TTL a use may postpone the expiry of a simple token. Members skip small updates.
const REFRESH_SKIPPED_MAX: Micros = Micros::from_millis(500);

/// By how much a token may outlast its TTL. A signed token states its expiry in whole seconds.
const ROUNDED_MAX: Micros = Micros::from_millis(1_001);

/// Returns the request with which a client finds out whether its token is still valid.
#[doc(hidden)]
pub fn token_probe() -> pb::RangeRequest {
    pb::RangeRequest { key: "token probe".into(), serializable: true, ..Default::default() }
}

/// A token that a client has got.
#[derive(Clone, Copy)]
struct Token<'a> {
    is_signed: bool,
    /// The call during which the token's TTL last began.
    refreshed_by: &'a Op,
}

impl Token<'_> {
    /// Returns by how much true time may differ from `ttl` on the clock by which this token expires.
    fn clock_error(&self, states: &States<'_>, ttl: Micros) -> Micros {
        if self.is_signed {
            return states.ledger.circumstances.wall_clock_spread;
        }
        Micros(ttl.0 / 1_000_000 * states.history.settings.clock_drift_ppm)
    }

    /// Returns whether the member of `probe` alone has decided on this token, and nothing but time can have ended it.
    fn is_undisturbed(&self, states: &States<'_>, probe: &Op) -> bool {
        // A member keeps nothing about a signed token from one call to the next.
        let since = if self.is_signed { probe.start } else { self.refreshed_by.start };
        let Some(up) = states.process_during(probe.member, since, end_of(probe)) else { return false };
        let installs_snapshot = states.history.applied.iter().any(|batch| {
            batch.snapshot && batch.node == up.node && (since..=end_of(probe)).contains(&batch.at)
        });
        let shown = states.serving_window(probe.member, since, end_of(probe));
        let has_same_users = states.stores_in(&shown).count() == 1;
        has_same_users
            && states.store(*shown.end()).enabled
            && !installs_snapshot
            && !states.ledger.circumstances.has_relayed(probe.member, since)
    }

    fn judge(&self, states: &States<'_>, ttl: Micros, probe: &Op) -> Option<Violation> {
        let is_rejected = failed_with(probe, Refusal::InvalidAuthToken);
        if !is_rejected && probe.outcome.reply().is_none() {
            return None;
        }
        if Exemption::ForgottenToken.applies(!self.is_undisturbed(states, probe)) {
            return None;
        }
        let error = self.clock_error(states, ttl);
        let valid_until = self.refreshed_by.start.after(ttl).since(error).since(REFRESH_SKIPPED_MAX);
        let expired_from = end_of(self.refreshed_by).after(ttl).after(error).after(ROUNDED_MAX);
        let must_be_valid = end_of(probe) < valid_until;
        if !must_be_valid && probe.start <= expired_from {
            return None;
        }
        judged!("authz/token-life");
        let text = match (must_be_valid, is_rejected) {
            (true, true) => {
                format!("{} was rejected, and its token lasts until {valid_until}", describe(probe))
            }
            (false, false) => {
                format!("{} was served, and its token ended by {expired_from}", describe(probe))
            }
            _ => return None,
        };
        Some(violation("authz/token-life", text, &[self.refreshed_by, probe]))
    }
}

/// Returns whether the lock or campaign call `op` is the only one that can have written its key at some revision during
/// the call.
fn has_joined_queue(states: &States<'_>, op: &Op) -> bool {
    let Some((name, lease)) = queued_for(&op.call) else { return false };
    let key = key_of(name, lease);

    let window = states.window(op);
    let puts = states.keys.versions(&key).iter().filter(|kv| !kv.is_deletion());
    for put in puts {
        let state = states.first_with(put.mod_revision);
        if state <= *window.start() || state > *window.end() {
            continue;
        }
        let mut others = states.history.ops.iter().filter(|other| other.id != op.id);
        if !others.any(|other| states.may_have_caused(other, state) && may_write_key(other, &key)) {
            return true;
        }
    }
    false
}

/// Returns whether `op` may put the queue key `key`.
fn may_write_key(op: &Op, key: &[u8]) -> bool {
    is_key_of(&op.call, key)
        || matches!(op.call, Call::Proclaim(_))
        || !op.is_note() && Writes::of(&op.call).puts.iter().any(|(written, _)| *written == key)
}

/// Returns whether the tokens of the user of `op` may have been revoked during the call: by a new password, the user's
/// deletion, or the end of authentication.
fn may_be_revoked(states: &States<'_>, op: &Op) -> bool {
    let shown = states.serving_window(op.member, op.start, end_of(op));
    let mut hashes = states.stores_in(&shown).map(|store| {
        if !store.enabled {
            return None;
        }
        let user = store.users.get(op.user.as_ref()?)?;
        Some(&user.hash)
    });
    let first = hashes.next().flatten();
    first.is_none() || hashes.any(|hash| hash != first)
}

fn judge_waiter(states: &States<'_>, ttl: Micros, op: &Op) -> Option<Violation> {
    if op.outcome.reply().is_some() && end_of(op) > op.start.after(ttl) {
        judged!("endpoint/lock-outlives-token");
    }
    if !failed_with(op, Refusal::InvalidAuthToken)
        || !has_joined_queue(states, op)
        || may_be_revoked(states, op)
    {
        return None;
    }
    let text = format!("{} had joined its queue, and then failed for its token", describe(op));
    Some(violation("endpoint/lock-outlives-token", text, &[op]))
}

pub(super) fn check(states: &States<'_>) -> Vec<Violation> {
    let Some(ttl) = states.ledger.circumstances.token_ttl else { return Vec::new() };
    let probe = Call::from(token_probe());
    let mut tokens: BTreeMap<u32, Token<'_>> = BTreeMap::new();
    let mut found = Vec::new();
    for op in &states.history.ops {
        if let Some(Reply::Authenticate(login)) = op.outcome.reply() {
            tokens.insert(op.client, Token { is_signed: index_of(&login.token).is_none(), refreshed_by: op });
        }
        let Some(token) = tokens.get_mut(&op.client) else { continue };
        if queued_for(&op.call).is_some() {
            found.extend(judge_waiter(states, ttl, op));
        }
        if op.call == probe {
            found.extend(token.judge(states, ttl, op));
            if !token.is_signed {
                token.refreshed_by = op;
            }
        }
    }
    found
}
