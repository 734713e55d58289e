//! Computes the coverage of a run as a set of hashes, called features. The exploration corpus keeps a plan if its run
//! has a feature that no earlier run had.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{Hash, Hasher as _},
    mem::discriminant,
};

use xxhash_rust::xxh3::Xxh3;

use crate::{
    history::{History, Op, Outcome},
    run::{Verdict, judged},
};

/// The maximum number of later calls that each call is compared with, to find pairs of concurrent calls.
const OVERLAPS_MAX: usize = 8;

fn hash(what: impl Hash) -> u64 {
    let mut hasher = Xxh3::new();
    what.hash(&mut hasher);
    hasher.finish()
}

/// Returns the coverage features of a run. `verdict` must include the history. There is one feature for:
///
/// - each counted event, with the order of magnitude of its count;
/// - each RPC method with each of its outcomes, both alone and paired with another call in flight at the same member;
/// - each sequence of three different actions of a member, where an action is a start, a crash, or sending a kind of
///   message.
pub(crate) fn features(verdict: &Verdict) -> BTreeSet<u64> {
    let events = verdict.counts.iter().filter(|(what, _)| !judged::is_about_rules(what));
    let mut all: BTreeSet<u64> = events.map(|(what, count)| hash((what, count.checked_ilog(4)))).collect();
    let ops = &verdict.history.ops;
    let kinds: Vec<u64> = ops.iter().map(hash_call_kind).collect();
    for (at, op) in ops.iter().enumerate() {
        let Some(end) = op.end else { continue };
        for (later, later_kind) in ops.iter().zip(&kinds).skip(at + 1).take(OVERLAPS_MAX) {
            if later.member == op.member && later.start < end {
                all.insert(kinds[at].rotate_left(1) ^ later_kind);
            }
        }
    }
    all.extend(kinds);
    all.extend(sequences(&verdict.history));
    all
}

/// Hashes a call's method and outcome. Words with digits in an error message are ignored, so that similar errors have
/// the same hash.
fn hash_call_kind(op: &Op) -> u64 {
    let error = match &op.outcome {
        Outcome::Ok(_) => "",
        Outcome::Refused { message, .. } | Outcome::Unknown(message) => message,
    };
    let words: Vec<&str> =
        error.split(' ').filter(|word| !word.contains(|c: char| c.is_ascii_digit())).collect();
    hash((op.call.name(), words))
}

fn sequences(history: &History) -> Vec<u64> {
    let sent =
        history.messages.iter().map(|message| (message.at, message.from, Ok(discriminant(&message.fact))));
    let boots = history.boots.iter().map(|boot| (boot.at, boot.node, Err("start")));
    let crashes = history.crashes.iter().map(|crash| (crash.at, crash.node, Err("crash")));
    let mut done: Vec<_> = sent.chain(boots).chain(crashes).collect();
    done.sort_by_key(|(at, ..)| *at);
    let mut by_member: BTreeMap<u64, Vec<_>> = BTreeMap::new();
    for (_, member, what) in done {
        let own = by_member.entry(member).or_default();
        if !own.iter().rev().take(2).any(|last| *last == what) {
            own.push(what);
        }
    }
    by_member.values().flat_map(|own| own.windows(3).map(hash)).collect()
}
