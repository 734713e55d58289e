//! Raft's promises, from the messages that members sent, what they applied, and what they found when they came back.
//!
//! - `one-leader`: in one term, one member sends as leader (Raft section 5.2).
//! - `one-vote`: in one term, a member votes for one candidate, also across restarts.
//! - `log-matching`: entries of one index and term are the same entry behind the same entry (section 5.3).
//! - `committed`: what is applied at an index is the same entry everywhere and for ever (section 5.4.3).
//! - `monotonic`: a member's term and applied index never go back, but for what a restart replays.
//! - `durable`: what a member acknowledged or voted before its process ended, it finds when it comes back, unless a later
//!   leader may have cut it off.
//! - `repaired`: a member that has replaced its log holds all that it acknowledged to the leader of its term, and has promised
//!   nothing to a later leader.
//! - `keeps`: what a member has acknowledged to a leader it does not refuse that leader later.
//! - `one-change`: a leader proposes a change of the members only when the one before it is applied.
//! - `early-change`: and only when something of its own term is committed.
//! - `left-config`: nobody campaigns who knows by its log that the members have changed, and has not applied it.
//! - `config`: members at one index have one configuration, and snapshots name it.
//!
//! Members are named by raft ids. Each rule is silent about facts that were not recorded. Quorums, commit indices
//! and leader completeness are judged by `promises`, which sees each disk and inbox.

mod facts;
mod leader;

use std::collections::{BTreeMap, BTreeSet};

use self::facts::{Found, entries, leads, with_boots};
use super::violation::Violation;
use crate::history::{Applied, Boot, ConfigFact, Fact, History, LogFact, MessageFact};

fn one_leader(history: &History, found: &mut Found) {
    let mut leaders: BTreeMap<u64, u64> = BTreeMap::new();
    for message in history.messages.iter().filter(|message| leads(&message.fact)) {
        let leader = *leaders.entry(message.term).or_insert(message.from);
        if leader != message.from {
            let text =
                format!("{leader:x} and {:x} both sent as leader of term {}", message.from, message.term);
            found.tell("raft/one-leader", message.at, text);
        }
    }
}

fn one_vote(history: &History, found: &mut Found) {
    let mut votes: BTreeMap<(u64, u64), u64> = BTreeMap::new();
    let forgets: BTreeSet<u64> = history
        .boots
        .iter()
        .filter(|boot| boot.forgets && !boot.is_repaired())
        .map(|boot| boot.node)
        .collect();
    for (boots, message) in with_boots(history) {
        for boot in boots.iter().filter(|boot| boot.is_repaired()) {
            // `repaired` checks that these elections are lost.
            votes.retain(|(node, term), _| *node != boot.node || *term <= boot.term);
        }
        let candidate = match message.fact {
            Fact::VoteReply { pre: false, granted: true } => message.to,
            Fact::Vote { pre: false, .. } => message.from,
            _ => continue,
        };
        let voted = *votes.entry((message.from, message.term)).or_insert(candidate);
        if voted != candidate && !forgets.contains(&message.from) {
            let text = format!(
                "{:x} voted for {voted:x} and for {candidate:x} in term {}",
                message.from, message.term
            );
            found.tell("raft/one-vote", message.at, text);
        }
    }
}

fn log_matching(history: &History, found: &mut Found) {
    let mut known: BTreeMap<LogFact, (u64, u64)> = BTreeMap::new();
    for message in &history.messages {
        let Fact::Append { prev, entries: sent, .. } = &message.fact else { continue };
        for (before, this, hash) in entries(*prev, sent) {
            let first = *known.entry(this).or_insert((before.term, hash));
            if first != (before.term, hash) {
                let what = if first.1 == hash {
                    "behind entries of different terms"
                } else {
                    "with different contents"
                };
                let text = format!(
                    "entry {} of term {} was sent {what}, last by {:x}",
                    this.index, this.term, message.from
                );
                found.tell("raft/log-matching", message.at, text);
            }
        }
    }
}

fn committed(history: &History, found: &mut Found) {
    let mut first: BTreeMap<u64, &Applied> = BTreeMap::new();
    for applied in &history.applied {
        let known = *first.entry(applied.index).or_insert(applied);
        if known.term != applied.term {
            let text = format!(
                "index {} was applied with an entry of term {} by {:x} and with one of term {} by {:x}",
                applied.index, known.term, known.node, applied.term, applied.node
            );
            found.tell("raft/committed", applied.at, text);
        }
    }
}

/// A checkpoint names the last entry that it holds, with the term that this entry was applied with.
pub fn misnamed(member: u32, LogFact { term, index }: LogFact, applied: &[Applied]) -> Option<String> {
    let known = applied.iter().rfind(|applied| applied.index == index)?.term;
    (known != term).then(|| {
        format!("raft/checkpoint: member {member} says that entry {index} is of term {term}, not {known}")
    })
}

fn monotonic(history: &History, found: &mut Found) {
    let mut last: BTreeMap<(u64, u32), (u64, u64)> = BTreeMap::new();
    for applied in &history.applied {
        let now = (applied.index, applied.term);
        let before = last.insert((applied.node, applied.incarnation), now).unwrap_or_default();
        if now.0 < before.0 || now.1 < before.1 {
            let text = format!(
                "{:x} applied index {} of term {} after index {} of term {}",
                applied.node, now.0, now.1, before.0, before.1
            );
            found.tell("raft/monotonic", applied.at, text);
        }
    }
    // The term that a message stands for; a pre-vote's is not its sender's yet.
    let mut terms: BTreeMap<u64, u64> = BTreeMap::new();
    for (boots, message) in with_boots(history) {
        // A restart may forget a term in which nothing was promised.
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
            found.tell("raft/monotonic", message.at, text);
        }
        *newest = (*newest).max(message.term);
    }
}

/// What a member has promised so far.
#[derive(Default)]
struct Promise {
    term: u64,
    /// Whom it voted for in that term.
    vote: u64,
    /// The newest index that it acknowledged in that term.
    matched: u64,
    /// The newest index that it acknowledged at all and that was applied by someone since.
    applied: u64,
}

/// What a member promises while its disk would not hold it if the power went now; none if it would.
pub fn unsynced(promise: &MessageFact, disk: &Boot) -> Option<String> {
    let MessageFact { from, to, term, .. } = *promise;
    let lacks = match promise.fact {
        // It says nothing of a log: it tells a leader of an older term that there is a newer one.
        Fact::AppendAccepted { matched: 0 } => return None,
        _ if disk.term < term => format!("the term: it has {}", disk.term),
        // It has promised something else since.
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

/// A member asks for votes, or whether it would get them: it has applied all changes of the members that it knows to be
/// committed. Else it counts by a configuration that the cluster may have left.
pub fn unapplied(node: u64, committed: u64, applied: u64, configs: &[ConfigFact]) -> Option<String> {
    // A configuration is noted at the end of the entries that were applied with its change. Any member's note
    // counts: this one may have got there by a snapshot.
    let own = configs.iter().filter(|config| config.index <= applied).max_by_key(|config| config.index);
    let differs = |config: &ConfigFact| own.is_none_or(|own| own.config != config.config);
    let change = configs
        .iter()
        .find(|config| applied < config.index && config.index <= committed && differs(config))?;
    Some(format!(
        "raft/left-config: {node:x} campaigns with index {applied} applied, and knows the change of the members at {} to \
         be committed",
        change.index
    ))
}

/// The terms that leaders sent, by their own term and the index.
type Sent = BTreeMap<(u64, u64), u64>;

fn promise(message: &MessageFact, promises: &mut BTreeMap<u64, Promise>, sent: &mut Sent) {
    if let Fact::Append { prev, entries: all, .. } = &message.fact {
        sent.insert((message.term, prev.index), prev.term);
        for (_, this, _) in entries(*prev, all) {
            sent.insert((message.term, this.index), this.term);
        }
    }
    let (vote, matched) = match message.fact {
        Fact::VoteReply { pre: false, granted: true } => (message.to, 0),
        // One of index 0 says nothing of a log: it tells a leader of an older term that there is a newer one.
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

fn keeps(boot: &Boot, promise: &Promise, sent: &Sent) -> Option<String> {
    let (node, term) = (boot.node, promise.term);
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
        // A later leader may have cut off what was not committed.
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
    let (wanted, has) = (sent.get(&(term, promise.matched)), boot.term_at(promise.matched));
    match (wanted, has) {
        (Some(wanted), Some(has)) if *wanted != has => Some(format!(
            "{node:x} came back with an entry of term {has} at index {}, and had acknowledged one of term {wanted}",
            promise.matched
        )),
        _ => None,
    }
}

/// What a repaired member comes back with covers each promise that anybody can still rely on.
fn repaired(boot: &Boot, promise: &Promise, history: &History) -> Option<String> {
    let (node, term) = (boot.node, promise.term);
    let has_won = |sent: &MessageFact| (sent.from, sent.term) == (promise.vote, term) && leads(&sent.fact);
    let held = promise.applied.max(if term == boot.term { promise.matched } else { 0 });
    if boot.last.index < held {
        return Some(format!(
            "{node:x} is repaired up to index {}, and had acknowledged {held}",
            boot.last.index
        ));
    }
    (term > boot.term && (promise.matched > 0 || history.messages.iter().any(has_won))).then(|| {
        format!("{node:x} is repaired in term {}, and the leader of term {term} has its promise", boot.term)
    })
}

fn durable(history: &History, found: &mut Found) {
    let mut promises: BTreeMap<u64, Promise> = BTreeMap::new();
    let mut sent = Sent::new();
    let mut messages = history.messages.iter().peekable();
    let mut applied = history.applied.iter().peekable();
    for boot in &history.boots {
        while let Some(message) = messages.next_if(|message| message.at <= boot.at) {
            promise(message, &mut promises, &mut sent);
        }
        while let Some(applied) = applied.next_if(|applied| applied.at <= boot.at) {
            let promise = promises.entry(applied.node).or_default();
            promise.applied = promise.applied.max(applied.index);
        }
        if boot.is_repaired()
            && let Some(text) = promises.get(&boot.node).and_then(|promise| repaired(boot, promise, history))
        {
            found.tell("raft/repaired", boot.at, text);
        }
        if boot.forgets {
            promises.remove(&boot.node);
            continue;
        }
        if let Some(text) = promises.get(&boot.node).and_then(|promise| keeps(boot, promise, &sent)) {
            found.tell("raft/durable", boot.at, text);
        }
        if boot.applied > boot.last.index {
            let text = format!(
                "{:x} came back with tables at index {} and a log up to {}",
                boot.node, boot.applied, boot.last.index
            );
            found.tell("raft/durable", boot.at, text);
        }
    }
}

/// Checks what members sent, applied and recovered.
pub fn check(history: &History) -> Vec<Violation> {
    let mut found = Found::default();
    one_leader(history, &mut found);
    one_vote(history, &mut found);
    log_matching(history, &mut found);
    committed(history, &mut found);
    monotonic(history, &mut found);
    durable(history, &mut found);
    leader::keeps(history, &mut found);
    leader::campaigns(history, &mut found);
    leader::one_change(history, &mut found);
    leader::early_change(history, &mut found);
    leader::configs(history, &mut found);
    found.0
}
