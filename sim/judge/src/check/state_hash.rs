//! The oracle for state divergence. It checks that members which have applied the same entries have the same state:
//! equal state hashes and revisions at each applied index, according to their applied batches and heartbeats, and equal
//! `HashKV` results at equal revisions.

use std::collections::BTreeMap;

use super::violation::{LISTED_MAX, Violation, violation, violation_at};
use crate::history::{Call, Fact, History, Micros, Op, Reply, StateHashFact};

struct StateHash {
    at: Micros,
    node: u64,
    index: u64,
    hash: u64,
}

fn state_hashes(history: &History) -> Vec<StateHash> {
    let mut state_hashes = Vec::new();
    for applied in &history.applied {
        if let Some(hash) = applied.hash {
            state_hashes.push(StateHash { at: applied.at, node: applied.node, index: applied.index, hash });
        }
    }
    for message in &history.messages {
        if let Fact::Heartbeat { state_hash: Some(state_hash), .. }
        | Fact::HeartbeatReply { state_hash: Some(state_hash) } = &message.fact
        {
            let StateHashFact { index, hash } = *state_hash;
            state_hashes.push(StateHash { at: message.at, node: message.from, index, hash });
        }
    }
    state_hashes.sort_by_key(|state_hash| state_hash.at);
    state_hashes
}

fn check_state_hashes(history: &History) -> Vec<Violation> {
    let mut first: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    let mut violations = Vec::new();
    for state_hash in state_hashes(history) {
        let (hash, node) = *first.entry(state_hash.index).or_insert((state_hash.hash, state_hash.node));
        if node != state_hash.node {
            crate::judged!("state/hash");
        }
        if hash != state_hash.hash {
            let text = format!(
                "at index {} the state of {:x} has the hash {:016x}, and that of {node:x} has {hash:016x}",
                state_hash.index, state_hash.node, state_hash.hash
            );
            violations.push(violation_at("state/hash", state_hash.at, text));
        }
    }
    violations
}

fn check_revisions(history: &History) -> Vec<Violation> {
    let mut first: BTreeMap<u64, (i64, u64)> = BTreeMap::new();
    let mut violations = Vec::new();
    for applied in &history.applied {
        let Some(revision) = applied.revision else { continue };
        let (known, node) = *first.entry(applied.index).or_insert((revision, applied.node));
        if known != revision {
            let text = format!(
                "at index {} the store of {:x} is at revision {revision}, and that of {node:x} at {known}",
                applied.index, applied.node
            );
            violations.push(violation_at("state/revision", applied.at, text));
        }
    }
    let mut before = 0;
    for (index, (revision, node)) in first {
        crate::judged!("state/revision");
        if revision < before {
            let text =
                format!("at index {index} the store of {node:x} is at revision {revision}, after {before}");
            violations.push(violation_at("state/revision", Micros(0), text));
        }
        before = before.max(revision);
    }
    violations
}

fn check_hash_kv(history: &History) -> Vec<Violation> {
    let mut first: BTreeMap<(i64, i64), (u32, &Op)> = BTreeMap::new();
    let mut violations = Vec::new();
    for op in &history.ops {
        let Call::HashKv(request) = &op.call else { continue };
        let Some(Reply::HashKv(reply)) = op.outcome.reply() else { continue };
        // etcd 3.5 does not report the revision that it hashed.
        let at = if reply.hash_revision > 0 { reply.hash_revision } else { request.revision };
        if at <= 0 {
            continue;
        }
        let (hash, other) = *first.entry((at, reply.compact_revision)).or_insert((reply.hash, op));
        if other.id != op.id {
            crate::judged!("state/hash-kv");
        }
        if hash != reply.hash {
            let text = format!(
                "the keys of members {} and {} have the hashes {:08x} and {hash:08x} at revision {at}",
                op.member, other.member, reply.hash
            );
            violations.push(violation("state/hash-kv", text, &[other, op]));
        }
    }
    violations
}

/// Checks that the cluster blamed the right member when only the member with the id `diverged` had another state.
/// `blamed` has the ids of the members that CORRUPT alarms name, or that repaired themselves. Returns a violation
/// unless that is exactly `diverged`.
pub fn blame(diverged: u64, blamed: &[u64]) -> Option<String> {
    crate::judged!("state/blame");
    if blamed == [diverged] {
        return None;
    }
    Some(format!(
        "state/blame: member {diverged:x} has another state than the others, and those accused are {blamed:x?}"
    ))
}

/// Returns a violation if any member exited after a peer forwarded an operation that this version does not know.
/// `running` says for each member whether it is still running. The leader must keep such an operation out of the log,
/// where it would stop all members.
pub fn stopped_by_the_unknown(running: &[bool]) -> Option<String> {
    crate::judged!("state/unknown-operation");
    if running.iter().all(|runs| *runs) {
        return None;
    }
    Some(
        "state/unknown-operation: a peer forwarded an unknown operation to the members, and one stopped"
            .to_owned(),
    )
}

/// Checks that the members in `history` agree on the state hash and revision at each applied index, and on `HashKV` at
/// each revision.
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = check_state_hashes(history);
    violations.extend(check_revisions(history));
    violations.extend(check_hash_kv(history));
    violations.truncate(LISTED_MAX);
    violations
}
