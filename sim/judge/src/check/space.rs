//! The oracle for disks that fill up. A filling disk must never end a member, or stop a quorum that has room.
//!
//! | rule | fails if |
//! |---|---|
//! | `space/refusal` | a request that adds no data, or the put that Kubernetes needs to compact, gets NOSPACE |
//! | `space/alarm` | a member lists an alarm |
//! | `space/full` | clients alone have filled a disk to the full mark |
//! | `space/quorum` | a member of a quorum with room refuses a write, or takes none in time |
//! | `space/low` | a cluster that is low on space serves no read, renewal, deletion or compaction in time |
//! | `space/leader` | a full member keeps leading although a quorum has room |
//! | `space/start` | a member that has kept a reserve does not start on a full disk |
//! | `space/restarts` | members keep running out of space and starting again |
//! | `space/resume` | a member takes no writes although space has been freed |
//!
//! The rules hold only without a backend quota. As in any run, a member's exit is a violation, and `linear` checks that
//! refused writes have no effect and acknowledged ones survive.

use kontiki::error::Refusal;

use super::{
    kv::request::Writes,
    violation::{LISTED_MAX, Violation, violation},
};
use crate::history::{Call, History, Op, Outcome, Reply};

/// The key at which Kubernetes puts a revision before each compaction.
pub const COMPACTION_KEY: &str = "compact_rev_key";

/// A member whose disk has fewer free bytes than this, after a flush, is full.
pub const FULL_BYTES: u64 = 2 << 20;

/// The most restarts after a failed write in one run. A few for each disk that fills at once are normal.
const RESTARTS_MAX: u32 = 50;

/// Returns whether `outcome` is etcd's NOSPACE error.
pub fn is_refusal(outcome: &Outcome) -> bool {
    *outcome == Outcome::from_refusal(Refusal::NoSpace)
}

fn may_be_refused(call: &Call) -> bool {
    matches!(call, Call::LeaseGrant(_)) || Writes::of(call).puts.iter().any(|(key, _)| key != COMPACTION_KEY)
}

fn judge(op: &Op) -> Option<Violation> {
    if is_refusal(&op.outcome) && !may_be_refused(&op.call) {
        return Some(violation("space/refusal", format!("{:?} got NOSPACE", op.call), &[op]));
    }

    let Some(Reply::Alarm(listed)) = op.outcome.reply() else { return None };
    crate::judged!("space/alarm");
    if listed.alarms.is_empty() {
        return None;
    }
    Some(violation("space/alarm", format!("the alarms are {:?}", listed.alarms), &[op]))
}

/// Checks which calls in `history` got NOSPACE, and that no alarm was listed.
pub fn check(history: &History) -> Vec<Violation> {
    history.ops.iter().filter_map(judge).take(LISTED_MAX).collect()
}

/// Returns a violation if `member`, whose disk only clients fill, is full. It has `free_bytes` left, and `unflushed`
/// bytes still to flush.
pub fn stays_above_full(member: u32, free_bytes: u64, unflushed: u64) -> Option<String> {
    crate::judged!("space/full");
    if free_bytes >= FULL_BYTES + unflushed {
        return None;
    }
    Some(format!(
        "space/full: clients have left member {member} {free_bytes} free bytes, with {unflushed} to flush"
    ))
}

/// Returns a violation if `outcome`, that of a write at `member` of a quorum with room, is NOSPACE.
pub fn quorum_admits(member: u32, outcome: &Outcome) -> Option<String> {
    crate::judged!("space/quorum");
    if is_refusal(outcome) {
        return Some(format!("space/quorum: member {member} refuses a write, and a quorum has room"));
    }
    None
}

/// Returns a violation unless the `leader` is one of the members `with_space`, of which a quorum is above the low mark.
pub fn leader_has_space(leader: Option<u32>, with_space: &[u32]) -> Option<String> {
    crate::judged!("space/leader");
    if leader.is_some_and(|leader| with_space.contains(&leader)) {
        return None;
    }
    Some(format!("space/leader: the leader is {leader:?}, and the members {with_space:?} have room"))
}

/// Returns a violation unless `member`, which has the space or the reserve for a start, `is_serving`.
pub fn has_started(member: u32, is_serving: bool) -> Option<String> {
    crate::judged!("space/start");
    if is_serving {
        return None;
    }
    Some(format!("space/start: member {member} does not start on its filled disk"))
}

/// Returns a violation if `count` restarts after a failed write are too many. The last was that of `member`, for the
/// reason `why`.
pub fn restarts(member: u32, count: u32, why: &str) -> Option<String> {
    crate::judged!("space/restarts");
    if count > RESTARTS_MAX {
        return Some(format!("space/restarts: member {member} makes restart {count}: {why}"));
    }
    None
}
