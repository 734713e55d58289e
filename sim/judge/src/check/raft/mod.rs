//! The Raft oracle. It checks Raft's safety rules in a recorded history, using the messages that members sent, the
//! batches that they applied, and the state that they recovered after restarts.
//!
//! - `one-leader`: in each term, only one member sends messages as the leader (Raft paper, section 5.2).
//! - `one-vote`: in each term, a member votes for only one candidate, also across restarts.
//! - `log-matching`: entries with the same index and term have the same contents and the same predecessor (section
//!   5.3).
//! - `committed`: all members apply the same entry at an index, and it never changes (section 5.4.3).
//! - `monotonic`: a member's term and applied index never go back, except for what a restart replays.
//! - `durable`: after a restart, a member still has the entries that it acknowledged and the vote that it cast, unless
//!   a later leader may have truncated them.
//! - `repaired`: a member that has replaced its log in a self-repair has everything that it acknowledged to the leader
//!   of its term, and no later leader relies on its vote or acknowledgements.
//! - `keeps`: a member does not reject an append after an index that it has acknowledged to the same leader.
//! - `one-change`: a leader proposes a membership change only after the previous one is applied.
//! - `early-change`: a leader proposes a membership change only after it has committed an entry of its own term.
//! - `left-config`: a member does not campaign while its log shows a committed membership change that it has not
//!   applied.
//! - `config`: all members have the same configuration at an index, and snapshots carry that configuration.
//!
//! Members are identified by Raft node ids. A rule is skipped if the facts that it needs were not recorded. Quorums,
//! commit indices and leader completeness are checked by `invariants`, which sees each disk and inbox.

mod facts;
mod leader;

use std::collections::{BTreeMap, BTreeSet};

use self::facts::{Found, SentEntry, entries, is_from_leader, with_boots};
use super::violation::Violation;
use crate::history::{Applied, Boot, ConfigFact, Fact, History, LogFact, MessageFact};

fn check_one_leader(history: &History, found: &mut Found) {
    let mut leaders: BTreeMap<u64, u64> = BTreeMap::new();
    for message in history.messages.iter().filter(|message| is_from_leader(&message.fact)) {
        let leader = *leaders.entry(message.term).or_insert(message.from);
        if leader != message.from {
            let text =
                format!("{leader:x} and {:x} both sent as leader of term {}", message.from, message.term);
            found.report("raft/one-leader", message.at, text);
        }
    }
}

fn check_one_vote(history: &History, found: &mut Found) {
    let mut votes: BTreeMap<(u64, u64), u64> = BTreeMap::new();
    let forgets: BTreeSet<u64> = history
        .boots
        .iter()
        .filter(|boot| boot.forgets && !boot.is_repaired())
        .map(|boot| boot.node)
        .collect();
    for (boots, message) in with_boots(history) {
        for boot in boots.iter().filter(|boot| boot.is_repaired()) {
            // Votes in later terms don't bind a repaired member: `check_repaired_boot` checks that those elections
            // were lost.
            votes.retain(|(node, term), _| *node != boot.node || *term <= boot.term);
        }
        let candidate = match message.fact {
            Fact::VoteReply { pre: false, granted: true } => message.to,
            Fact::Vote { pre: false, .. } => message.from,
            _ => continue,
        };
        if !forgets.contains(&message.from) {
            crate::judged!("raft/one-vote");
        }
        let voted = *votes.entry((message.from, message.term)).or_insert(candidate);
        if voted != candidate && !forgets.contains(&message.from) {
            let text = format!(
                "{:x} voted for {voted:x} and for {candidate:x} in term {}",
                message.from, message.term
            );
            found.report("raft/one-vote", message.at, text);
        }
    }
}

fn check_log_matching(history: &History, found: &mut Found) {
    let mut known: BTreeMap<LogFact, (u64, u64)> = BTreeMap::new();
    for message in &history.messages {
        let Fact::Append { prev, entries: sent, .. } = &message.fact else { continue };
        for SentEntry { previous, id, hash, .. } in entries(*prev, sent) {
            let (known_previous_term, known_hash) = *known.entry(id).or_insert((previous.term, hash));
            if known_previous_term != previous.term || known_hash != hash {
                let what = if known_hash == hash {
                    "behind entries of different terms"
                } else {
                    "with different contents"
                };
                let text = format!(
                    "entry {} of term {} was sent {what}, last by {:x}",
                    id.index, id.term, message.from
                );
                found.report("raft/log-matching", message.at, text);
            }
        }
    }
}

fn check_committed_entries(history: &History, found: &mut Found) {
    let mut first: BTreeMap<u64, &Applied> = BTreeMap::new();
    for applied in &history.applied {
        let known = *first.entry(applied.index).or_insert(applied);
        if known.term != applied.term {
            let text = format!(
                "index {} was applied with an entry of term {} by {:x} and with one of term {} by {:x}",
                applied.index, known.term, known.node, applied.term, applied.node
            );
            found.report("raft/committed", applied.at, text);
        }
    }
}

/// Checks a checkpoint (a flush of the backend) of `member` that names its last entry by `term` and `index`. Returns a
/// violation if the batches in `applied` show another term for that index.
pub fn misnamed(member: u32, LogFact { term, index }: LogFact, applied: &[Applied]) -> Option<String> {
    let known = applied.iter().rfind(|applied| applied.index == index)?.term;
    if known == term {
        return None;
    }
    Some(format!("raft/checkpoint: member {member} says that entry {index} is of term {term}, not {known}"))
}

fn check_monotonic_apply(history: &History, found: &mut Found) {
    let mut last: BTreeMap<(u64, u32), LogFact> = BTreeMap::new();
    for applied in &history.applied {
        let now = LogFact { term: applied.term, index: applied.index };
        let before = last.insert((applied.node, applied.incarnation), now).unwrap_or_default();
        crate::judged!("raft/monotonic");
        if now.index < before.index || now.term < before.term {
            let text = format!(
                "{:x} applied index {} of term {} after index {} of term {}",
                applied.node, now.index, now.term, before.index, before.term
            );
            found.report("raft/monotonic", applied.at, text);
        }
    }
    // The newest term in which each member has sent. Pre-votes are skipped: their term is not the sender's yet.
    let mut terms: BTreeMap<u64, u64> = BTreeMap::new();
    for (boots, message) in with_boots(history) {
        // A restart may forget a term in which the member neither voted nor acknowledged anything.
        for boot in boots {
            terms.remove(&boot.node);
        }
        if matches!(message.fact, Fact::Vote { pre: true, .. } | Fact::VoteReply { pre: true, .. })
            || message.term == 0
        {
            continue;
        }
        let newest = terms.entry(message.from).or_default();
        if message.term < *newest {
            let text = format!("{:x} sent in term {} after term {newest}", message.from, message.term);
            found.report("raft/monotonic", message.at, text);
        }
        *newest = (*newest).max(message.term);
    }
}

/// What a member must still have after a restart, according to the messages that it has sent and the entries that it
/// has applied.
#[derive(Default)]
struct Promise {
    term: u64,
    /// The node id that the member voted for in `term`; 0 for none.
    vote: u64,
    /// The highest index that the member acknowledged in `term`.
    matched: u64,
    /// The highest index that the member has applied, in any term.
    applied: u64,
}

/// Returns a violation if the message `promise` relies on a term, vote or entry that is not durable yet. `disk` is the
/// state that its sender would recover after a power loss at this moment.
pub fn unsynced(promise: &MessageFact, disk: &Boot) -> Option<String> {
    let MessageFact { from, to, term, .. } = *promise;
    let lacks = match promise.fact {
        // Index 0 acknowledges nothing: it only tells a leader of an older term that there is a newer one.
        Fact::AppendAccepted { matched: 0 } => return None,
        _ if disk.term < term => format!("the term: it has {}", disk.term),
        // The sender has since moved on to a later term.
        _ if disk.term > term => return None,
        Fact::AppendAccepted { matched } if disk.last.index < matched => {
            format!("entry {matched}: it ends at {}", disk.last.index)
        }
        Fact::VoteReply { pre: false, granted: true } if disk.vote != to => {
            format!("the vote for {to:x}: it has {:x}", disk.vote)
        }
        Fact::Vote { pre: false, .. } if disk.vote != from => {
            format!("the vote for itself: it has {:x}", disk.vote)
        }
        Fact::Vote { pre: false, last, .. } if disk.last.index < last.index => {
            format!("entry {} that it campaigns with: it ends at {}", last.index, disk.last.index)
        }
        _ => return None,
    };
    Some(format!("raft/synced: {from:x} sent to {to:x} in term {term} before its disk had {lacks}"))
}

/// Checks that `node`, which requests votes or pre-votes, has applied every membership change up to its commit index
/// `committed`. Otherwise it would count votes in a configuration that the cluster may have left. Returns the
/// violation, if any.
pub fn unapplied(node: u64, committed: u64, applied: u64, configs: &[ConfigFact]) -> Option<String> {
    // A configuration is recorded at the end of the batch that applied it. Any member's record counts, because this
    // member may have reached that index through a snapshot.
    let own = configs.iter().filter(|config| config.index <= applied).max_by_key(|config| config.index);
    let change = configs
        .iter()
        .filter(|config| applied < config.index && config.index <= committed)
        .find(|config| own.is_none_or(|own| own.config != config.config))?;
    Some(format!(
        "raft/left-config: {node:x} campaigns with index {applied} applied, and knows the change of the members at {} to \
         be committed",
        change.index
    ))
}

/// The terms of the entries that leaders sent in appends, by (leader's term, entry's index).
type Sent = BTreeMap<(u64, u64), u64>;

fn record_promise(message: &MessageFact, promises: &mut BTreeMap<u64, Promise>, sent: &mut Sent) {
    if let Fact::Append { prev, entries: all, .. } = &message.fact {
        sent.insert((message.term, prev.index), prev.term);
        for SentEntry { id, .. } in entries(*prev, all) {
            sent.insert((message.term, id.index), id.term);
        }
    }
    let (vote, matched) = match message.fact {
        Fact::VoteReply { pre: false, granted: true } => (message.to, 0),
        // Index 0 acknowledges nothing: it only tells a leader of an older term that there is a newer one.
        Fact::AppendAccepted { matched } if matched > 0 => (0, matched),
        Fact::Append { .. } | Fact::Heartbeat { .. } | Fact::Snapshot { .. } => (message.from, 0),
        _ => return,
    };
    let promise = promises.entry(message.from).or_default();
    if message.term > promise.term {
        *promise = Promise { term: message.term, applied: promise.applied, ..Promise::default() };
    }
    if message.term == promise.term {
        promise.matched = promise.matched.max(matched);
        if vote != 0 {
            promise.vote = vote;
        }
    }
}

fn check_promise_kept(boot: &Boot, promise: &Promise, sent: &Sent) -> Option<String> {
    let node = boot.node;
    let term = promise.term;
    if boot.term < term {
        return Some(format!(
            "{node:x} came back in term {}, and had promised something in term {term}",
            boot.term
        ));
    }
    if boot.last.index < promise.applied {
        return Some(format!(
            "{node:x} came back with a log up to {}, and had applied index {}",
            boot.last.index, promise.applied
        ));
    }
    if boot.term > term {
        // A later leader may have truncated the uncommitted entries.
        return None;
    }
    if promise.vote != 0 && boot.vote != promise.vote {
        return Some(format!(
            "{node:x} came back without its vote for {:x} in term {term}: it has {:x}",
            promise.vote, boot.vote
        ));
    }
    if boot.last.index < promise.matched {
        return Some(format!(
            "{node:x} came back with a log up to {}, and had acknowledged index {} in term {term}",
            boot.last.index, promise.matched
        ));
    }
    let wanted = sent.get(&(term, promise.matched));
    let has = boot.term_at(promise.matched);
    match (wanted, has) {
        (Some(wanted), Some(has)) if *wanted != has => Some(format!(
            "{node:x} came back with an entry of term {has} at index {}, and had acknowledged one of term {wanted}",
            promise.matched
        )),
        _ => None,
    }
}

/// Returns a violation if the state with which a member starts after a self-repair (`boot`) lacks an acknowledged entry
/// or a vote that a leader may still rely on.
fn check_repaired_boot(boot: &Boot, promise: &Promise, history: &History) -> Option<String> {
    let node = boot.node;
    let term = promise.term;

    let held = promise.applied.max(if term == boot.term { promise.matched } else { 0 });
    if boot.last.index < held {
        return Some(format!(
            "{node:x} is repaired up to index {}, and had acknowledged {held}",
            boot.last.index
        ));
    }
    if term <= boot.term {
        return None;
    }

    let has_candidate_won = history
        .messages
        .iter()
        .any(|sent| sent.from == promise.vote && sent.term == term && is_from_leader(&sent.fact));
    if promise.matched > 0 || has_candidate_won {
        return Some(format!(
            "{node:x} is repaired in term {}, and the leader of term {term} has its promise",
            boot.term
        ));
    }
    None
}

fn check_durability(history: &History, found: &mut Found) {
    let mut promises: BTreeMap<u64, Promise> = BTreeMap::new();
    let mut sent = Sent::new();
    let mut messages = history.messages.iter().peekable();
    let mut applied = history.applied.iter().peekable();
    for boot in &history.boots {
        while let Some(message) = messages.next_if(|message| message.at <= boot.at) {
            record_promise(message, &mut promises, &mut sent);
        }
        while let Some(applied) = applied.next_if(|applied| applied.at <= boot.at) {
            let promise = promises.entry(applied.node).or_default();
            promise.applied = promise.applied.max(applied.index);
        }

        if boot.is_repaired()
            && let Some(promise) = promises.get(&boot.node)
        {
            crate::judged!("raft/repaired");
            if let Some(text) = check_repaired_boot(boot, promise, history) {
                found.report("raft/repaired", boot.at, text);
            }
        }
        if boot.forgets {
            promises.remove(&boot.node);
            continue;
        }

        if let Some(promise) = promises.get(&boot.node) {
            crate::judged!("raft/durable");
            if let Some(text) = check_promise_kept(boot, promise, &sent) {
                found.report("raft/durable", boot.at, text);
            }
        }
        if boot.applied > boot.last.index {
            let text = format!(
                "{:x} came back with tables at index {} and a log up to {}",
                boot.node, boot.applied, boot.last.index
            );
            found.report("raft/durable", boot.at, text);
        }
    }
}

/// Checks Raft's safety rules against the messages, applied batches, configurations and restarts recorded in `history`.
pub fn check(history: &History) -> Vec<Violation> {
    let mut found = Found::default();
    check_one_leader(history, &mut found);
    check_one_vote(history, &mut found);
    check_log_matching(history, &mut found);
    check_committed_entries(history, &mut found);
    check_monotonic_apply(history, &mut found);
    check_durability(history, &mut found);
    leader::check_keeps_acknowledged(history, &mut found);
    leader::check_campaign_after_restart(history, &mut found);
    leader::check_one_change_at_a_time(history, &mut found);
    leader::check_no_early_change(history, &mut found);
    leader::check_configs(history, &mut found);
    found.0
}
