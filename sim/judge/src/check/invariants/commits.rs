//! The part of the `Invariants` oracle that tracks which entries are committed. When the first member acts on a commit
//! index, the entries must be durable on a quorum. All members that do so later must have the same entries.

use std::collections::{BTreeMap, BTreeSet};

use kontiki::{
    raft::{Entry, Payload, SnapshotMeta},
    state::Command,
    wire,
};

use super::{Broken, DurableLog, Invariants, Kept, Record, is_quorum};
use crate::history::{Configuration, LogFact, Micros};

/// The key in `Committed::newest_index_by_kind` for all entries that carry an auth command, such as a change of
/// users or roles.
pub(super) const AUTH: &str = "Auth";

/// The key in `Committed::newest_index_by_kind` for all membership change entries.
pub(super) const CHANGE: &str = "ConfChange";

/// The cluster's committed log, up to the highest index that any member has treated as committed.
#[derive(Debug, Default)]
pub(super) struct Committed {
    log: DurableLog,
    /// The latest term in which any entry of the committed log may have been committed.
    pub term: u64,
    /// The indices of the committed membership changes.
    changes: BTreeSet<u64>,
    /// The index of the newest committed entry of each kind of command, by the kind's name, such as `Put`.
    pub newest_index_by_kind: BTreeMap<&'static str, u64>,
    request_ids: BTreeSet<u64>,
    /// The highest index that any member has applied. `revision` is the store's revision at that index.
    pub applied: u64,
    pub revision: i64,
    /// The Raft configurations, by the log index from which each one is in effect.
    configs: BTreeMap<u64, Configuration>,
}

impl Committed {
    pub fn index(&self) -> u64 {
        self.last().index
    }

    pub fn last(&self) -> LogFact {
        self.log.last()
    }

    /// Accepts the entries of `log` up to the index `commit` as committed, without checking for a quorum.
    pub fn adopt(&mut self, log: &DurableLog, commit: u64) {
        if log.base().index > self.index() {
            self.log.continue_from(log.base());
        }
        for entry in (self.index() + 1..=commit).filter_map(|index| log.entry(index)) {
            self.push(entry.clone());
        }
        self.term = self.term.max(self.last().term);
    }

    fn push(&mut self, entry: Entry) {
        if matches!(entry.payload, Payload::Change(_)) {
            self.changes.insert(entry.index.0);
            self.newest_index_by_kind.insert(CHANGE, entry.index.0);
        }
        self.log.push(Entry { payload: Payload::Empty, ..entry });
    }

    pub fn note_applied(&mut self, index: u64, revision: Option<i64>, config: Option<Configuration>) {
        self.applied = self.applied.max(index);
        self.revision = self.revision.max(revision.unwrap_or(0));
        if let Some(config) = config {
            self.configs.entry(index).or_insert(config);
        }
    }

    /// Returns the Raft configurations that are in effect at any log index in `from..=to`.
    pub fn configs(&self, from: u64, to: u64) -> impl Iterator<Item = &Configuration> {
        let first = self.configs.range(..=from).next_back().map_or(from, |(index, _)| *index);
        self.configs.range(first..=to.max(from)).map(|(_, config)| config)
    }

    /// Returns whether the entry at `index` changes the members, and is not one of those that bootstrap the cluster.
    fn is_requested_change(&self, index: u64) -> bool {
        self.changes.contains(&index) && self.log.term_at(index) > Some(1)
    }

    fn config_at(&self, index: u64) -> Result<&Configuration, Broken> {
        self.configs(index, index).next().ok_or_else(|| Broken {
            rule: "oracle/blind",
            text: format!("no member has shown a configuration for index {index}"),
        })
    }

    /// Returns the index of the first committed membership change after the index `after`, up to and including `to`.
    pub fn change_within(&self, after: u64, to: u64) -> Option<u64> {
        self.changes.range(after + 1..).next().copied().filter(|change| *change <= to)
    }
}

impl Invariants {
    /// Records that `node` treats the log up to `index` as committed. If no member did so before, checks that a quorum
    /// has the entries, and adds them to the committed log.
    pub(super) fn record_commit(&mut self, now: Micros, node: u64, index: u64) -> Kept {
        let known = self.committed.index();
        if index <= known {
            return Ok(());
        }
        let holder = self.check_commit_quorum(node, index)?;
        self.committed.term = self.committed.term.max(self.members[&node].log.term());
        for at in known + 1..=index {
            if self.committed.is_requested_change(at - 1) {
                crate::judged!("raft/past-change");
            }
            if let Some(change) = self.committed.change_within(self.committed.applied, at - 1) {
                let text = format!(
                    "{node:x} commits index {index}, and nobody has applied the change of the members at {change}"
                );
                return Err(Broken { rule: "raft/past-change", text });
            }
            let Some(entry) = self.members[&holder].log.entry(at).cloned() else {
                let text =
                    format!("{holder:x} has a snapshot in place of entry {at}, which was not committed");
                return Err(Broken { rule: "raft/snapshot", text });
            };
            self.record_command(now, &entry)?;
            self.committed.push(entry);
        }
        Ok(())
    }

    /// Checks a newly committed `index`: the entry must be durable on a quorum and, if `node` is the leader,
    /// acknowledged by one. Returns the id of a member whose log has the entry.
    fn check_commit_quorum(&self, node: u64, index: u64) -> Result<u64, Broken> {
        let config = self.committed.config_at(index)?;
        let member = &self.members[&node];

        let held = self.members.iter().filter_map(|(id, member)| Some((member.log.term_at(index)?, *id)));
        crate::judged!("raft/quorum");
        let Some((_, holder)) =
            held.filter(|(term, _)| self.is_durable(config, LogFact { term: *term, index })).max()
        else {
            let text = format!(
                "{node:x} takes index {index} for committed, and no quorum of {:x?} has that entry on disk",
                config.voters
            );
            return Err(Broken { rule: "raft/quorum", text });
        };
        if let Some(term) = member.leader_term.filter(|term| *term == member.log.term()) {
            let leadership = &self.leaderships[&term];
            let needed = index.max(leadership.first_own_index());
            let is_acknowledged = is_quorum(config, |voter| {
                let reached = if voter == node { member.log.last().index } else { leadership.acked(voter) };
                reached >= needed
            });
            demand!(
                is_acknowledged,
                "raft/counted",
                "{node:x} commits index {index} in term {term}, and no quorum of {:x?} has acknowledged {needed} to it",
                config.voters
            );
        }
        Ok(holder)
    }

    /// Returns true if a quorum of `config` has `entry` on disk. A member that may have lost entries to injected damage
    /// counts as having it.
    fn is_durable(&self, config: &Configuration, entry: LogFact) -> bool {
        is_quorum(config, |voter| {
            self.members
                .get(&voter)
                .is_some_and(|member| member.forgets || member.log.term_at(entry.index) == Some(entry.term))
        })
    }

    /// Records the command of a newly committed entry. Checks that it decodes, that its request id is unique, and that
    /// it does not cut a lease short.
    fn record_command(&mut self, now: Micros, entry: &Entry) -> Kept {
        let Payload::Command(bytes) = &entry.payload else { return Ok(()) };
        let index = entry.index.0;
        let request = wire::command::decode(bytes).map_err(|fault| Broken {
            rule: "state/unknown-operation",
            text: format!("entry {index} is committed, and no member can apply it: {fault}"),
        })?;
        if request.id != 0 {
            demand!(
                self.committed.request_ids.insert(request.id),
                "raft/once",
                "entry {index} has the request id {:x}, as an earlier one has",
                request.id
            );
        }
        let kind = if matches!(request.command, Command::Auth(_)) { AUTH } else { request.command.name() };
        self.committed.newest_index_by_kind.insert(kind, index);
        self.leases.committed(now, &request)
    }

    /// Records that `node` treats its own log up to `index` as committed, and checks that this log is durable and
    /// matches the committed log up to there.
    pub(super) fn check_committed_log(&mut self, now: Micros, node: u64, index: u64) -> Kept {
        self.record_commit(now, node, index)?;
        let log = &self.members[&node].log;
        demand!(
            index <= log.last().index,
            "raft/synced",
            "{node:x} relies on entry {index}, and its log on disk ends at {}",
            log.last().index
        );
        if let Some(own) = log.term_at(index)
            && let Some(term) = self.committed.log.term_at(index)
        {
            demand!(
                own == term,
                "raft/committed",
                "{node:x} takes its entry {index} of term {own} for committed, and that of term {term} is"
            );
        }
        Ok(())
    }

    /// Checks the commit `index` that the leader `node` sends to a peer.
    pub(super) fn check_sent_commit(&mut self, now: Micros, node: u64, index: u64) -> Kept {
        self.record_commit(now, node, index)?;
        self.advance_counts_from(node, index.saturating_sub(1));
        self.check_changes_are_durable(node, index)
    }

    /// Checks that `node`, which acts on the entries up to `index`, has durably recorded the commit of each membership
    /// change among them. A change may take effect only if the member would still know of its commit after a restart.
    fn check_changes_are_durable(&self, node: u64, index: u64) -> Kept {
        let member = &self.members[&node];
        let unapplied = self.committed.change_within(member.applied, index);
        if unapplied.is_some_and(|change| self.committed.is_requested_change(change)) {
            crate::judged!("raft/change-synced");
        }
        let Some(change) = self.committed.change_within(member.log.commit().max(member.applied), index)
        else {
            return Ok(());
        };
        let text = format!(
            "{node:x} acts on the change of the members at {change}, and the commit index on its disk is {}",
            member.log.commit()
        );
        Err(Broken { rule: "raft/change-synced", text })
    }

    /// Checks that a snapshot of `node` ends at a committed entry, and has the Raft configuration of that index.
    pub(super) fn check_snapshot_is_committed(&self, node: u64, meta: &SnapshotMeta) -> Kept {
        let last = LogFact::from(meta.last);
        let config = Configuration::from(&meta.config);
        demand!(
            self.committed.log.holds(last),
            "raft/snapshot",
            "{node:x} has a snapshot up to entry {} of term {}, which is not committed",
            last.index,
            last.term
        );
        let expected = self.committed.config_at(last.index)?;
        demand!(
            config == *expected,
            "raft/config",
            "{node:x} has a snapshot up to {} with the configuration {config:x?}, and there it is {expected:x?}",
            last.index
        );
        Ok(())
    }

    /// Records that `records` have become durable in the WAL of `node`. Checks that no term or vote is taken back, and
    /// that the commit index and any snapshot are really committed.
    pub fn synced(&mut self, now: Micros, node: u64, records: Vec<Record>) -> Kept {
        let log = &mut self.member(node).log;
        let term = log.term();
        let vote = log.vote();
        let snapshot = log.snapshot().last;
        for record in records {
            log.take(record);
        }
        demand!(
            log.term() > term || log.term() == term && (vote.is_none() || log.vote() == vote),
            "raft/durable",
            "{node:x} has replaced term {term} and the vote {vote:x?} on its disk by term {} and {:x?}",
            log.term(),
            log.vote()
        );
        let commit = log.commit();
        self.check_committed_log(now, node, commit)?;
        let newest = self.members[&node].log.snapshot();
        if newest.last == snapshot { Ok(()) } else { self.check_snapshot_is_committed(node, newest) }
    }

    /// Records and checks that the backend of `node` has applied the entries up to `last`. `revision` and `config` are
    /// the store's revision and the Raft configuration there, if they have changed.
    pub fn applied(
        &mut self,
        now: Micros,
        node: u64,
        last: LogFact,
        revision: Option<i64>,
        config: Option<Configuration>,
    ) -> Kept {
        self.check_committed_log(now, node, last.index)?;
        self.check_changes_are_durable(node, last.index)?;
        demand!(
            self.committed.log.holds(last),
            "raft/committed",
            "{node:x} has applied index {} with term {}, which is not that of the committed entry",
            last.index,
            last.term
        );
        self.member(node).applied = last.index;
        if let Some(term) = self.member(node).leader_term
            && config.is_some()
        {
            self.leadership(term).reset_last_heard();
        }
        self.committed.note_applied(last.index, revision, config);
        Ok(())
    }

    /// Records that `node` has replaced its backend with a snapshot at `index`. Checks that the snapshot is ahead of
    /// the old backend, and that the WAL durably continues from it.
    pub fn installed(&mut self, node: u64, index: u64) -> Kept {
        let member = self.member(node);
        demand!(
            member.applied < index && index <= member.log.snapshot().last.index.0,
            "raft/snapshot",
            "{node:x} has installed a snapshot at {index} after applying {}, and the newest in its log on disk is at {}",
            member.applied,
            member.log.snapshot().last.index
        );
        member.applied = index;
        Ok(())
    }
}
