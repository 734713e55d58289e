//! The liveness oracle. It checks that once the faults are over and a quorum is healthy, calls get responses in time
//! and members converge to the same state. It also has single checks that the simulator calls during a run.

use std::collections::BTreeMap;

use super::{
    kv::request::describe,
    violation::{LISTED_MAX, Violation, violation},
};
use crate::{
    check::Exemption,
    history::{Applied, Call, Fact, History, MessageFact, Micros, Op, Outcome},
};
use kontiki::error::Refusal;

/// The maximum number of Raft messages in one run. It is many times what any run with correct members needs, so
/// exceeding it indicates a livelock.
const MESSAGES_MAX: usize = 2_000_000;

/// How many snapshots a member may respond to without installing them in the liveness phase. A few such responses are
/// normal, because a response may cross a snapshot in flight.
const SNAPSHOTS_PASSED_MAX: usize = 50;

/// The time that members have to converge: an entry that one member applied this long before the end of the run must be
/// applied by all at the end.
const CONVERGES_WITHIN: Micros = Micros::from_secs(1);

/// Returns a violation if `messages`, the number of Raft messages sent so far in the run, is so high that the members
/// must be in a livelock.
pub fn rest(messages: usize) -> Option<String> {
    crate::judged!("liveness/rest");
    if messages > MESSAGES_MAX {
        return Some(format!("liveness/rest: members have sent {messages} messages and go on"));
    }
    None
}

/// Returns a violation unless `outcome` is a success. It is the outcome of a probing read or write at `member`, which
/// should be serving `since` after the last fault.
pub fn serves(member: u32, outcome: &Outcome, since: Micros) -> Option<String> {
    crate::judged!("liveness");
    if matches!(outcome, Outcome::Ok(_)) {
        return None;
    }
    let seconds = since.0 / 1_000_000;
    Some(format!("liveness: {seconds} s after the last fault member {member} answers {outcome:?}"))
}

/// Returns the text of the violation that no write has succeeded although a quorum has been healthy for the duration
/// `since`. `last` is the outcome of the last attempt.
pub fn writes_soon(since: Micros, last: Option<&Outcome>) -> String {
    format!("liveness/soon: a quorum is healthy since {since}, and no write succeeded: {last:?}")
}

/// Returns a violation if the leader changed during a period without faults. `before` and `now` are the (member, term)
/// of the leader at its start and end; `now` is `None` if there is no leader.
pub fn leads_on(before: (u32, u64), now: Option<(u32, u64)>) -> Option<String> {
    crate::judged!("liveness/leader");
    if now == Some(before) {
        return None;
    }
    let (member, term) = before;
    Some(format!(
        "liveness/leader: member {member} led in term {term} and was deposed without a fault: now it is {now:?}"
    ))
}

/// Checks that reads are scheduled fairly. Returns a violation if a short read that competed with long reads `took`
/// more time than `long_read`, the duration of one long read alone.
pub fn takes_turns(took: Micros, long_read: Micros) -> Option<String> {
    crate::judged!("liveness/fair");
    if took > long_read {
        return Some(format!(
            "liveness/fair: a short read took {took}, and a long one alone takes {long_read}"
        ));
    }
    None
}

/// Returns true if a process of `member` has had the Raft node id `node`.
fn is_node_of(history: &History, node: u64, member: u32) -> bool {
    history.ups.iter().any(|up| up.node == node && up.member == member)
}

fn sent_between(history: &History, from: Micros, to: Micros) -> impl Iterator<Item = &MessageFact> {
    let since = &history.messages[history.messages.partition_point(|sent| sent.at < from)..];
    since.iter().take_while(move |sent| sent.at <= to)
}

/// Returns true if `member` was sent a snapshot between `from` and `to` that may cover an entry proposed in that
/// period. As in etcd, a member does not respond to a proposal whose entry arrives in a snapshot.
pub fn gets_snapshot(history: &History, member: u32, from: Micros, to: Micros) -> bool {
    let is_sent = sent_between(history, from, to).any(|sent| {
        let Fact::Snapshot { last, .. } = sent.fact else { return false };
        // Such an entry comes after every index that any member had applied before `from`.
        let is_new = history.applied.iter().all(|batch| batch.at >= from || batch.index < last.index);
        is_new && is_node_of(history, sent.to, member)
    });
    Exemption::EntryInSnapshot.applies(is_sent)
}

/// Returns true if `member` may have got the entry that wrote `revision` in a snapshot. As in etcd, a lock or campaign
/// call then never learns that it has joined the queue.
#[doc(hidden)]
pub fn skips_revision(history: &History, member: u32, revision: i64) -> bool {
    let Some(up) = history.ups.iter().rfind(|up| up.member == member) else { return false };
    let reaches_revision = |batch: &&Applied| batch.revision.is_some_and(|reached| reached >= revision);
    let Some(first) = history.applied.iter().find(reaches_revision) else { return false };
    // The entry is in the first batch that any member has applied with it, so only a snapshot after that can have it.
    let own = history.applied.iter().filter(|batch| batch.node == up.node && batch.at >= first.at);
    let arrival = own.take_while(|batch| !reaches_revision(batch)).any(|batch| batch.snapshot);
    Exemption::EntryInSnapshot.applies(arrival)
}

/// Returns true if `op` is a `MoveLeader` call that timed out while its transferee had to catch up with the log.
fn has_lagging_target(history: &History, op: &Op) -> bool {
    let Call::MoveLeader(transfer) = &op.call else { return false };
    let Outcome::Unknown(text) = &op.outcome else { return false };
    let Some(end) = op.end else { return false };
    let lags = sent_between(history, op.start, end).any(|sent| match sent.fact {
        Fact::AppendRejected { .. } => sent.from == transfer.target_id,
        Fact::Snapshot { .. } => sent.to == transfer.target_id,
        _ => false,
    });
    Exemption::LaggingTransferee.applies(lags && *text == Refusal::LeaderTransferTimeout.to_string())
}

fn refused_by_learner(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Unknown(text) if *text == Refusal::NotSupportedForLearner.to_string())
}

fn gave_up(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Unknown(text) if text == Outcome::NO_RESPONSE)
}

/// Returns true if the member of `op` crashed during the call. The simulator restarts one member during the liveness
/// phase.
fn is_interrupted(history: &History, op: &Op) -> bool {
    history.crashes.iter().any(|crash| {
        let is_during_call = op.start <= crash.at && op.end.is_none_or(|end| crash.at <= end);
        is_during_call && is_node_of(history, crash.node, op.member)
    })
}

fn check_calls(history: &History) -> Vec<Violation> {
    let settings = &history.settings;
    let Some(calm_from) = settings.calm_from else { return Vec::new() };
    let from = calm_from.after(settings.settle_max);

    let mut violations = Vec::new();
    for op in &history.ops {
        let is_member_up = settings.calm_members.is_empty() || settings.calm_members.contains(&op.member);
        let is_in_phase = op.start >= from && op.start.after(settings.calm_op_max) <= settings.ended;
        if !is_member_up || !is_in_phase || op.is_note() {
            continue;
        }

        let end = op.end.unwrap_or(settings.ended);
        let took = op.end.map(|end| end.since(op.start));
        let text = match took {
            // A learner rightly rejects most calls, and a client that gives up early gets no response.
            Some(_) if refused_by_learner(&op.outcome) => continue,
            Some(took)
                if Exemption::ImpatientClient
                    .applies(gave_up(&op.outcome) && took < settings.calm_op_max) =>
            {
                continue;
            }
            Some(_)
                if op.outcome.is_unknown()
                    && (Exemption::RestartedInCall.applies(is_interrupted(history, op))
                        || gets_snapshot(history, op.member, op.start, end)) =>
            {
                continue;
            }
            Some(_) if has_lagging_target(history, op) => continue,
            Some(took) if op.outcome.is_unknown() => format!("failed after {took}: {:?}", op.outcome),
            Some(took) if took > settings.calm_op_max => format!("took {took}"),
            Some(_) => {
                crate::judged!("liveness/calls");
                continue;
            }
            None => "was never answered".to_owned(),
        };
        crate::judged!("liveness/calls");
        let text = format!("{} {text}, though the cluster was healthy since {calm_from}", describe(op));
        violations.push(violation("liveness/calls", text, &[op]));
    }
    violations
}

fn check_convergence(history: &History) -> Vec<Violation> {
    let settings = &history.settings;
    if settings.calm_from.is_none_or(|calm_from| calm_from.after(settings.settle_max) > settings.ended) {
        return Vec::new();
    }
    let mut last: BTreeMap<u64, u64> = BTreeMap::new();
    let mut due: BTreeMap<u64, u64> = BTreeMap::new();
    for applied in &history.applied {
        // A restart replays entries, so the latest index counts. After `ended`, further faults don't lower it.
        if applied.at <= settings.ended || last.get(&applied.node) < Some(&applied.index) {
            last.insert(applied.node, applied.index);
        }
        if applied.at.after(CONVERGES_WITHIN) <= settings.ended {
            due.insert(applied.node, applied.index);
        }
    }
    if last.is_empty() {
        return Vec::new();
    }
    let newest = settings.calm_nodes.iter().filter_map(|node| due.get(node)).max().copied().unwrap_or(0);
    if last.len() > 1 && newest > 0 {
        crate::judged!("liveness/converge");
    }

    let mut violations = Vec::new();
    for node in &settings.calm_nodes {
        // A member without any recorded batch was not being observed.
        let Some(index) = last.get(node) else { continue };
        if index + settings.lag_max < newest {
            let text = format!("{node:x} has applied up to {index} at the end, and others up to {newest}");
            violations.push(Violation {
                rule: "liveness/converge",
                text,
                ops: Vec::new(),
                watches: Vec::new(),
                at: settings.ended,
            });
        }
    }
    violations
}

/// Checks that in the liveness phase a member which keeps responding to snapshots eventually installs one. This also
/// applies to members outside `calm_nodes`.
fn check_catch_up(history: &History) -> Option<Violation> {
    let from = history.settings.calm_from?.after(history.settings.settle_max);
    // For each member, the index of the snapshot that awaits its response, and how many it has not installed.
    let mut sent: BTreeMap<u64, (Option<u64>, usize)> = BTreeMap::new();
    for message in history.messages.iter().filter(|message| message.at >= from) {
        if let Fact::Snapshot { last, .. } = &message.fact {
            crate::judged!("liveness/snapshots");
            let (awaited, _) = sent.entry(message.to).or_default();
            *awaited = Some(last.index);
        } else if let Fact::AppendAccepted { matched } = message.fact
            && let Some((awaited, passed)) = sent.get_mut(&message.from)
            && awaited.take().is_some_and(|index| matched < index)
        {
            *passed += 1;
            if *passed > SNAPSHOTS_PASSED_MAX {
                let text = format!("{:x} has responded to {passed} snapshots, and taken none", message.from);
                let ops = Vec::new();
                let watches = Vec::new();
                return Some(Violation { rule: "liveness/snapshots", text, ops, watches, at: message.at });
            }
        }
    }
    None
}

/// Checks the liveness phase of `history`: calls get responses in time, members converge, and snapshots are installed.
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = check_calls(history);
    violations.extend(check_convergence(history));
    violations.extend(check_catch_up(history));
    violations.truncate(LISTED_MAX);
    violations
}
