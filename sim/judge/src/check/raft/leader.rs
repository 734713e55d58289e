//! The Raft oracle's rules for membership changes, and for followers keeping what they have acknowledged to their
//! leader. They are checked against the recorded messages.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::{Found, SentEntry, entries, with_boots};
use crate::history::{Boot, ConfigFact, Fact, History};

/// Returns the index of the second to last membership change beyond the commit index in the log that `boot` recovered.
/// That change must be committed, since it was applied before the last one was proposed. `changes` has the term of each
/// membership change, by index.
fn implied_commit(changes: &BTreeMap<u64, u64>, boot: &Boot) -> Option<u64> {
    let from = boot.commit.max(boot.applied) + 1;
    let own = changes.range(from..).filter(|(index, term)| boot.term_at(**index) == Some(**term));
    own.map(|(index, _)| *index).nth_back(1)
}

/// Checks that a member which restarts with two membership changes in its log does not campaign before it has applied
/// the first. That one is committed, so the member could otherwise win in a configuration that the cluster has left.
pub(super) fn check_campaign_after_restart(history: &History, found: &mut Found) {
    let mut changes = BTreeMap::new();
    let mut applied = history.applied.iter().peekable();
    // The index that each member must apply before it may campaign.
    let mut due: BTreeMap<u64, u64> = BTreeMap::new();
    for (boots, message) in with_boots(history) {
        for boot in boots {
            due.remove(&boot.node);
            due.extend(implied_commit(&changes, boot).map(|index| (boot.node, index)));
        }
        while let Some(applied) = applied.next_if(|applied| applied.at <= message.at) {
            if due.get(&applied.node).is_some_and(|index| *index <= applied.index) {
                due.remove(&applied.node);
            }
        }
        if matches!(message.fact, Fact::Vote { .. })
            && let Some(index) = due.get(&message.from)
        {
            let text = format!(
                "{:x} asks for votes and has not applied the change of the members at index {index}, which is committed \
                 as its log has another one behind it",
                message.from
            );
            found.report("raft/left-config", message.at, text);
        }
        if let Fact::Append { prev, entries: sent, .. } = &message.fact {
            for entry in entries(*prev, sent).filter(|entry| entry.is_change) {
                changes.insert(entry.id.index, entry.id.term);
            }
        }
    }
}

/// Checks that a follower never rejects an append after an index that it has acknowledged in the same term. A leader's
/// log only grows during its term, so those entries still match.
pub(super) fn check_keeps_acknowledged(history: &History, found: &mut Found) {
    let mut matched: BTreeMap<(u64, u64), u64> = BTreeMap::new();
    for (boots, message) in with_boots(history) {
        for boot in boots {
            if boot.forgets && !boot.is_repaired() {
                matched.retain(|(node, _), _| *node != boot.node);
            }
        }
        let held = matched.entry((message.from, message.term)).or_default();
        if *held > 0 && matches!(message.fact, Fact::AppendAccepted { .. } | Fact::AppendRejected { .. }) {
            crate::judged!("raft/keeps");
        }
        if let Fact::AppendAccepted { matched } = message.fact {
            *held = (*held).max(matched);
        } else if let Fact::AppendRejected { prev, .. } = message.fact
            && (1..=*held).contains(&prev)
        {
            let text = format!(
                "{:x} refuses what follows index {prev} in term {}, and had acknowledged {held} in that term",
                message.from, message.term
            );
            found.report("raft/keeps", message.at, text);
        }
    }
}

/// Checks that a leader sends a membership change only after some member has applied that leader's previous one.
pub(super) fn check_one_change_at_a_time(history: &History, found: &mut Found) {
    let mut applied = 0;
    let mut batches = history.applied.iter().peekable();
    let mut seen: BTreeSet<(u64, u64)> = BTreeSet::new();
    for message in &history.messages {
        while let Some(next) = batches.next_if(|applied| applied.at <= message.at) {
            applied = applied.max(next.index);
        }
        let Fact::Append { prev, entries: sent, .. } = &message.fact else { continue };
        for SentEntry { id, is_change, .. } in entries(*prev, sent) {
            if !is_change || id.term != message.term {
                continue;
            }
            if !seen.insert((id.term, id.index)) {
                continue;
            }
            let before = seen.range((id.term, 0)..(id.term, id.index)).next_back();
            if before.is_some() {
                crate::judged!("raft/one-change");
            }
            if let Some((_, before)) = before.filter(|(_, before)| *before > applied) {
                let text = format!(
                    "{:x} proposes a change of the members at index {}, and nobody has applied the one at {before}",
                    message.from, id.index
                );
                found.report("raft/one-change", message.at, text);
            }
        }
    }
}

/// Checks that a leader proposes a membership change only after it has committed an entry of its own term. Before that,
/// a leader of an older term may have a change in flight whose quorums need not overlap with this one's.
pub(super) fn check_no_early_change(history: &History, found: &mut Found) {
    let mut first: BTreeMap<u64, u64> = BTreeMap::new();
    for message in &history.messages {
        let Fact::Append { prev, entries: sent, commit } = &message.fact else { continue };
        for SentEntry { previous, id, is_change, .. } in entries(*prev, sent) {
            if id.term != message.term {
                continue;
            }
            if previous.term < id.term {
                first.entry(id.term).or_insert(id.index);
            }
            if !is_change {
                continue;
            }
            let Some(first_own) = first.get(&id.term) else { continue };

            crate::judged!("raft/early-change");
            if commit < first_own {
                let text = format!(
                    "{:x} proposes a change of the members at index {}, and has committed {commit}, which is of an older \
                     term",
                    message.from, id.index
                );
                found.report("raft/early-change", message.at, text);
            }
        }
    }
}

/// Checks that all members have the same Raft configuration at an index, and that each snapshot carries the
/// configuration in effect at its last index.
pub(super) fn check_configs(history: &History, found: &mut Found) {
    let mut due: BTreeMap<u64, &ConfigFact> = BTreeMap::new();
    for fact in &history.configs {
        let first = *due.entry(fact.index).or_insert(fact);
        if first.config != fact.config {
            let text = format!(
                "{:x} has the configuration {:x?} at index {}, and {:x} has {:x?}",
                fact.node, fact.config, fact.index, first.node, first.config
            );
            found.report("raft/config", fact.at, text);
        }
    }
    for message in &history.messages {
        let Fact::Snapshot { last, config: Some(config) } = &message.fact else { continue };
        let Some((index, known)) = due.range(..=last.index).next_back() else { continue };
        if known.config != *config {
            let text = format!(
                "{:x} sends a snapshot up to {} with the configuration {config:x?}; since index {index} it is {:x?}",
                message.from, last.index, known.config
            );
            found.report("raft/config", message.at, text);
        }
    }
}
