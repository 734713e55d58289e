//! The oracle for response headers. It checks that all headers name one cluster and a nonzero member id, and that the
//! revision and term from one member process never go back. A restarted member may be behind its earlier responses,
//! since it replays its log.

use std::collections::BTreeMap;

use kontiki::wire::etcdserverpb as pb;

use super::{
    kv::request::describe,
    violation::{LISTED_MAX, Violation, violation},
};
use crate::history::{Call, History, Op};

/// Returns a number that identifies the process of `node` that responded to `op`. `None` if starts were not recorded,
/// or the member restarted during the call.
fn incarnation(history: &History, node: u64, op: &Op) -> Option<usize> {
    let end = op.end?;
    let boots = history.boots.iter().filter(|boot| boot.node == node);
    let boots_before = boots.clone().filter(|boot| boot.at <= op.start).count();
    let boots_by_end = boots.filter(|boot| boot.at <= end).count();
    if boots_before == 0 || boots_before != boots_by_end {
        return None;
    }

    // A start from a damaged WAL may not be recorded, but the crash before it is.
    let crashes = history.crashes.iter().filter(|crash| crash.node == node && crash.at < op.start).count();
    Some(boots_before + crashes)
}

/// Returns true if the header of the response to `call` is exempt from the header checks. The cluster service's headers
/// have no revision, and a forwarded call may have another member's header. `Status` has the member's own revision,
/// which may be behind responses that it has relayed.
const fn has_exempt_header(call: &Call) -> bool {
    matches!(
        call,
        Call::MemberAdd(_)
            | Call::MemberRemove(_)
            | Call::MemberUpdate(_)
            | Call::MemberList(_)
            | Call::MemberPromote(_)
            | Call::Defragment(_)
            | Call::MoveLeader(_)
            | Call::LeaseKeepAlive(_)
            | Call::LeaseTimeToLive(_)
            | Call::LeaseLeases(_)
            | Call::Status(_)
    )
}

/// Checks that the response headers in `history` name one cluster, and that each member process's revision and term
/// never go back.
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut cluster: Option<(u64, &Op)> = None;
    let mut by_member: BTreeMap<(u64, usize), Vec<&Op>> = BTreeMap::new();
    for op in &history.ops {
        let Some(header) = op.outcome.reply().and_then(|reply| reply.header()) else { continue };
        if has_exempt_header(&op.call) {
            continue;
        }
        let (id, other) = *cluster.get_or_insert((header.cluster_id, op));
        if id != header.cluster_id || header.member_id == 0 || header.revision <= 0 {
            let text = format!(
                "{} was answered with cluster {:x}, member {:x}, revision {}, term {}; the cluster is {id:x}",
                describe(op),
                header.cluster_id,
                header.member_id,
                header.revision,
                header.raft_term
            );
            violations.push(violation("header/sane", text, &[other, op]));
        }
        if let Some(number) = incarnation(history, header.member_id, op) {
            by_member.entry((header.member_id, number)).or_default().push(op);
        }
    }
    for ((member, _), ops) in by_member {
        violations.extend(check_monotonic_headers(member, ops));
    }
    violations.truncate(LISTED_MAX);
    violations
}

/// Returns the header of the response to `op`, or one of zeros if there is none.
fn header_of(op: &Op) -> pb::ResponseHeader {
    op.outcome.reply().and_then(|reply| reply.header()).copied().unwrap_or_default()
}

/// Checks that no response in `ops` has a lower revision or term than one that arrived before its call started. All
/// `ops` must have been served by one process of `member`.
fn check_monotonic_headers(member: u64, mut ops: Vec<&Op>) -> Vec<Violation> {
    let mut by_end = ops.clone();
    by_end.sort_by_key(|op| op.end);
    ops.sort_by_key(|op| op.start);
    let mut ended = by_end.into_iter().peekable();
    let mut revision: Option<&Op> = None;
    let mut term: Option<&Op> = None;
    let mut violations = Vec::new();
    for op in ops {
        while let Some(before) = ended.next_if(|before| before.end < Some(op.start)) {
            let header = header_of(before);
            if revision.is_none_or(|newest| header_of(newest).revision < header.revision) {
                revision = Some(before);
            }
            if term.is_none_or(|newest| header_of(newest).raft_term < header.raft_term) {
                term = Some(before);
            }
        }
        for (what, newest) in [("revision", revision), ("term", term)] {
            let Some(newest) = newest else { continue };
            crate::judged!("header/monotonic");
            let (was, is) = match what {
                "revision" => (header_of(newest).revision, header_of(op).revision),
                _ => (header_of(newest).raft_term as i64, header_of(op).raft_term as i64),
            };
            if is < was {
                let text =
                    format!("{} was answered by {member:x} at {what} {is}, after {what} {was}", describe(op));
                violations.push(violation("header/monotonic", text, &[newest, op]));
            }
        }
    }
    violations
}
