//! Once the faults are over and a quorum is healthy, calls are answered in time, and members come to the same state.

use std::collections::BTreeMap;

use super::{
    kv::request::describe,
    violation::{LISTED_MAX, Violation, violation},
};
use crate::{
    check::Excuse,
    history::{Call, Fact, History, MessageFact, Micros, Op, Outcome},
};
use kontiki::error::Refusal;

/// Messages of a run: many times what any has whose members have nothing wrong.
const MESSAGES_MAX: usize = 2_000_000;

/// So many responses may cross a snapshot on its way.
const SNAPSHOTS_PASSED_MAX: usize = 50;

/// What one has applied so long before the end the others have applied by then.
const CONVERGES_WITHIN: Micros = Micros::from_secs(1);

/// Members come to rest: how many messages they have sent so far.
pub fn rest(messages: usize) -> Option<String> {
    (messages > MESSAGES_MAX)
        .then(|| format!("liveness/rest: members have sent {messages} messages and go on"))
}

/// A member that is counted on answers a write and a read, `since` the last fault.
pub fn serves(member: u32, outcome: &Outcome, since: Micros) -> Option<String> {
    let seconds = since.0 / 1_000_000;
    (!matches!(outcome, Outcome::Ok(_)))
        .then(|| format!("liveness: {seconds} s after the last fault member {member} answers {outcome:?}"))
}

/// All faults have ended so long ago, and no write was taken since. What was the last answer?
pub fn writes_soon(since: Micros, last: Option<&Outcome>) -> String {
    format!("liveness/soon: a quorum is healthy since {since}, and no write succeeded: {last:?}")
}

/// Who led, in which term, and who leads now, when nothing went wrong in between.
pub fn leads_on(before: (u32, u64), now: Option<(u32, u64)>) -> Option<String> {
    let (member, term) = before;
    (now != Some(before)).then(|| {
        format!("liveness/leader: member {member} led in term {term} and was deposed without a fault: now it is {now:?}")
    })
}

/// How long a short read took beside long ones, and how long one of those takes alone.
pub fn takes_turns(took: Micros, long_read: Micros) -> Option<String> {
    (took > long_read)
        .then(|| format!("liveness/fair: a short read took {took}, and a long one alone takes {long_read}"))
}

fn sent_between(history: &History, from: Micros, to: Micros) -> impl Iterator<Item = &MessageFact> {
    let since = &history.messages[history.messages.partition_point(|sent| sent.at < from)..];
    since.iter().take_while(move |sent| sent.at <= to)
}

/// Whether a member was sent a snapshot between two moments that may cover an entry proposed in between. As in etcd, it does not
/// respond to a proposal whose entry it gets that way.
pub fn gets_snapshot(history: &History, member: u32, from: Micros, to: Micros) -> bool {
    let at = |node: u64| history.ups.iter().any(|up| (up.node, up.member) == (node, member));
    // Such an entry comes after all that any member had applied before.
    let is_new = |index: u64| history.applied.iter().all(|batch| batch.at >= from || batch.index < index);
    let covers = |sent: &MessageFact| matches!(sent.fact, Fact::Snapshot { last, .. } if is_new(last.index));
    Excuse::EntryInSnapshot.applies(sent_between(history, from, to).any(|sent| covers(sent) && at(sent.to)))
}

/// Whether a leadership transfer has timed out whose target had to catch up first.
fn has_lagging_target(history: &History, op: &Op) -> bool {
    let (Call::MoveLeader(transfer), Outcome::Unknown(text), Some(end)) = (&op.call, &op.outcome, op.end)
    else {
        return false;
    };
    let lags = sent_between(history, op.start, end).any(|sent| match sent.fact {
        Fact::AppendRejected { .. } => sent.from == transfer.target_id,
        Fact::Snapshot { .. } => sent.to == transfer.target_id,
        _ => false,
    });
    Excuse::LaggingTransferee.applies(lags && *text == Refusal::LeaderTransferTimeout.to_string())
}

fn refused_by_learner(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Unknown(text) if *text == Refusal::NotSupportedForLearner.to_string())
}

fn gave_up(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Unknown(text) if text == Outcome::NO_ANSWER)
}

fn calls(history: &History) -> Vec<Violation> {
    let settings = &history.settings;
    let Some(calm) = settings.calm_from else { return Vec::new() };
    let from = calm.after(settings.settle_max);
    let due = |op: &&Op| {
        let lives = settings.calm_members.is_empty() || settings.calm_members.contains(&op.member);
        lives && !op.is_note() && op.start >= from && op.start.after(settings.calm_op_max) <= settings.ended
    };
    // One member is started again in the liveness phase.
    let ended = |op: &Op| {
        let at = |node: u64| history.ups.iter().any(|up| (up.node, up.member) == (node, op.member));
        let during = |at: Micros| op.start <= at && op.end.is_none_or(|end| at <= end);
        history.crashes.iter().any(|crash| during(crash.at) && at(crash.node))
    };
    let skipped = |op: &Op| gets_snapshot(history, op.member, op.start, op.end.unwrap_or(settings.ended));
    let mut violations = Vec::new();
    for op in history.ops.iter().filter(due) {
        let took = op.end.map(|end| end.since(op.start));
        let text = match took {
            // What a learner refuses was asked of the wrong one; who goes away early is not answered.
            Some(_) if refused_by_learner(&op.outcome) => continue,
            Some(took)
                if Excuse::ImpatientClient.applies(gave_up(&op.outcome) && took < settings.calm_op_max) =>
            {
                continue;
            }
            Some(_)
                if op.outcome.is_unknown() && (Excuse::RestartedInCall.applies(ended(op)) || skipped(op)) =>
            {
                continue;
            }
            Some(_) if has_lagging_target(history, op) => continue,
            Some(took) if op.outcome.is_unknown() => format!("failed after {took}: {:?}", op.outcome),
            Some(took) if took > settings.calm_op_max => format!("took {took}"),
            Some(_) => continue,
            None => "was never answered".to_owned(),
        };
        let text = format!("{} {text}, though the cluster was healthy since {calm}", describe(op));
        violations.push(violation("liveness/calls", text, &[op]));
    }
    violations
}

fn convergence(history: &History) -> Vec<Violation> {
    let settings = &history.settings;
    if settings.calm_from.is_none_or(|calm| calm.after(settings.settle_max) > settings.ended) {
        return Vec::new();
    }
    let mut last: BTreeMap<u64, u64> = BTreeMap::new();
    let mut due: BTreeMap<u64, u64> = BTreeMap::new();
    for applied in &history.applied {
        // A restart replays; what it has come to counts. Faults after the end take nothing back.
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
    // One of whom no batch was recorded was not watched.
    let behind = |node: &&u64| last.get(node).is_some_and(|index| index + settings.lag_max < newest);
    let tell = |node: &u64| {
        let index = last.get(node).copied().unwrap_or(0);
        let text = format!("{node:x} has applied up to {index} at the end, and others up to {newest}");
        let (ops, watches) = (Vec::new(), Vec::new());
        Violation { rule: "liveness/converge", text, ops, watches, at: settings.ended }
    };
    settings.calm_nodes.iter().filter(behind).map(tell).collect()
}

/// A member that responds to snapshots takes one at last, also if nobody counts on it.
fn catching_up(history: &History) -> Option<Violation> {
    let from = history.settings.calm_from?.after(history.settings.settle_max);
    // For each member, the index of the snapshot that it has yet to respond to, and how many it has passed over.
    let mut sent: BTreeMap<u64, (Option<u64>, usize)> = BTreeMap::new();
    for message in history.messages.iter().filter(|message| message.at >= from) {
        if let Fact::Snapshot { last, .. } = &message.fact {
            sent.entry(message.to).or_default().0 = Some(last.index);
        } else if let Fact::AppendAccepted { matched } = message.fact
            && let Some((awaited, passed)) = sent.get_mut(&message.from)
            && awaited.take().is_some_and(|index| matched < index)
        {
            *passed += 1;
            if *passed > SNAPSHOTS_PASSED_MAX {
                let text = format!("{:x} has responded to {passed} snapshots, and taken none", message.from);
                let (ops, watches) = (Vec::new(), Vec::new());
                return Some(Violation { rule: "liveness/snapshots", text, ops, watches, at: message.at });
            }
        }
    }
    None
}

/// Checks the liveness phase.
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = calls(history);
    violations.extend(convergence(history));
    violations.extend(catching_up(history));
    violations.truncate(LISTED_MAX);
    violations
}
