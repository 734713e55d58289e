//! What is committed. The first member that acts on a commit index needs a quorum of disks behind it; all later ones must
//! mean the same entries.

use std::collections::{BTreeMap, BTreeSet};

use kontiki::{
    raft::{Entry, Payload, SnapshotMeta},
    state::Command,
    wire,
};

use super::{Broken, DurableLog, Kept, Member, Promises, Record, is_quorum};
use crate::history::{Configuration, LogFact, Micros};

/// The kind of all entries about users and roles.
pub(super) const AUTH: &str = "Auth";

/// The kind of all changes of the members.
pub(super) const CHANGE: &str = "ConfChange";

/// The cluster's one log, as far as any member has shown it to be committed.
#[derive(Debug, Default)]
pub(super) struct Committed {
    log: DurableLog,
    /// All of it was committed in this term or before.
    pub term: u64,
    /// Where it has changes of the members.
    changes: BTreeSet<u64>,
    /// The newest entry of each kind.
    pub kinds: BTreeMap<&'static str, u64>,
    request_ids: BTreeSet<u64>,
    /// How far any member has applied it, and the revision there.
    pub applied: u64,
    pub revision: i64,
    /// Each holds from its index on.
    configs: BTreeMap<u64, Configuration>,
}

impl Committed {
    pub fn index(&self) -> u64 {
        self.last().index
    }

    pub fn last(&self) -> LogFact {
        self.log.last()
    }

    /// Takes a log's word for what is committed up to `commit`.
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
            self.kinds.insert(CHANGE, entry.index.0);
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

    /// The configurations that hold anywhere from one index to another.
    pub fn configs(&self, from: u64, to: u64) -> impl Iterator<Item = &Configuration> {
        let first = self.configs.range(..=from).next_back().map_or(from, |(index, _)| *index);
        self.configs.range(first..=to.max(from)).map(|(_, config)| config)
    }

    fn config_at(&self, index: u64) -> Result<&Configuration, Broken> {
        let text = || format!("no member has shown a configuration for index {index}");
        self.configs(index, index).next().ok_or_else(|| Broken { rule: "oracle/blind", text: text() })
    }

    /// The first change of the members after one index, up to another.
    pub fn change_within(&self, after: u64, to: u64) -> Option<u64> {
        self.changes.range(after + 1..).next().copied().filter(|change| *change <= to)
    }
}

impl Promises {
    /// A member acts on `index` being committed.
    pub(super) fn commit(&mut self, now: Micros, node: u64, index: u64) -> Kept {
        let known = self.committed.index();
        if index <= known {
            return Ok(());
        }
        let holder = self.quorum_behind(node, index)?;
        self.committed.term = self.committed.term.max(self.members[&node].log.term());
        for at in known + 1..=index {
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
            self.take_command(now, &entry)?;
            self.committed.push(entry);
        }
        Ok(())
    }

    /// Demands a quorum for an index that nobody knew to be committed. Returns a member that has the entry.
    fn quorum_behind(&self, node: u64, index: u64) -> Result<u64, Broken> {
        let (config, member) = (self.committed.config_at(index)?, &self.members[&node]);
        let durable = |term: u64| {
            let holds = |voter: &Member| voter.forgets || voter.log.term_at(index) == Some(term);
            is_quorum(config, |voter| self.members.get(&voter).is_some_and(holds))
        };
        let held = self.members.iter().filter_map(|(id, member)| Some((member.log.term_at(index)?, *id)));
        let Some((_, holder)) = held.filter(|(term, _)| durable(*term)).max() else {
            let text = format!(
                "{node:x} takes index {index} for committed, and no quorum of {:x?} has that entry on disk",
                config.voters
            );
            return Err(Broken { rule: "raft/quorum", text });
        };
        if let Some(term) = member.leads.filter(|term| *term == member.log.term()) {
            let leadership = &self.leaderships[&term];
            let needed = index.max(leadership.first_own());
            let reached =
                |voter| if voter == node { member.log.last().index } else { leadership.acked(voter) };
            demand!(
                is_quorum(config, |voter| reached(voter) >= needed),
                "raft/counted",
                "{node:x} commits index {index} in term {term}, and no quorum of {:x?} has acknowledged {needed} to it",
                config.voters
            );
        }
        Ok(holder)
    }

    /// Notes what a newly committed entry asks for.
    fn take_command(&mut self, now: Micros, entry: &Entry) -> Kept {
        let Payload::Command(bytes) = &entry.payload else { return Ok(()) };
        let index = entry.index.0;
        let request = wire::command::decode(bytes).map_err(|fault| Broken {
            rule: "state/unknown-operation",
            text: format!("entry {index} is committed, and no member can apply it: {fault}"),
        })?;
        demand!(
            request.id == 0 || self.committed.request_ids.insert(request.id),
            "raft/once",
            "entry {index} has the request id {:x}, as an earlier one has",
            request.id
        );
        let kind = if matches!(request.command, Command::Auth(_)) { AUTH } else { request.command.name() };
        self.committed.kinds.insert(kind, index);
        self.leases.committed(now, &request)
    }

    /// A member takes its own log for committed up to `index`.
    pub(super) fn holds_committed(&mut self, now: Micros, node: u64, index: u64) -> Kept {
        self.commit(now, node, index)?;
        let log = &self.members[&node].log;
        demand!(
            index <= log.last().index,
            "raft/synced",
            "{node:x} relies on entry {index}, and its log on disk ends at {}",
            log.last().index
        );
        if let (Some(own), Some(term)) = (log.term_at(index), self.committed.log.term_at(index)) {
            demand!(
                own == term,
                "raft/committed",
                "{node:x} takes its entry {index} of term {own} for committed, and that of term {term} is"
            );
        }
        Ok(())
    }

    /// A leader tells a peer its commit index.
    pub(super) fn tells_commit(&mut self, now: Micros, node: u64, index: u64) -> Kept {
        self.commit(now, node, index)?;
        self.counts_from(node, index.saturating_sub(1));
        self.remembers_changes(node, index)
    }

    /// A change of the members takes effect only when a restart would know that it is committed.
    fn remembers_changes(&self, node: u64, index: u64) -> Kept {
        let member = &self.members[&node];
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

    /// A snapshot names a committed entry, and the configuration there.
    pub(super) fn is_committed_state(&self, node: u64, meta: &SnapshotMeta) -> Kept {
        let (last, config) = (LogFact::from(meta.last), Configuration::from(&meta.config));
        demand!(
            self.committed.log.holds(last),
            "raft/snapshot",
            "{node:x} has a snapshot up to entry {} of term {}, which is not committed",
            last.index,
            last.term
        );
        let due = self.committed.config_at(last.index)?;
        demand!(
            config == *due,
            "raft/config",
            "{node:x} has a snapshot up to {} with the configuration {config:x?}, and there it is {due:x?}",
            last.index
        );
        Ok(())
    }

    /// Records of a member's WAL have become durable.
    pub fn synced(&mut self, now: Micros, node: u64, records: Vec<Record>) -> Kept {
        let log = &mut self.member(node).log;
        let (term, vote, snapshot) = (log.term(), log.vote(), log.snapshot().last);
        records.into_iter().for_each(|record| log.take(record));
        demand!(
            log.term() > term || log.term() == term && (vote.is_none() || log.vote() == vote),
            "raft/durable",
            "{node:x} has replaced term {term} and the vote {vote:x?} on its disk by term {} and {:x?}",
            log.term(),
            log.vote()
        );
        let commit = log.commit();
        self.holds_committed(now, node, commit)?;
        let newest = self.members[&node].log.snapshot();
        if newest.last == snapshot { Ok(()) } else { self.is_committed_state(node, newest) }
    }

    /// A member's backend has taken the entries up to `last`, with the revision and configuration there if they are new.
    pub fn applied(
        &mut self,
        now: Micros,
        node: u64,
        last: LogFact,
        revision: Option<i64>,
        config: Option<Configuration>,
    ) -> Kept {
        self.holds_committed(now, node, last.index)?;
        self.remembers_changes(node, last.index)?;
        demand!(
            self.committed.log.holds(last),
            "raft/committed",
            "{node:x} has applied index {} with term {}, which is not that of the committed entry",
            last.index,
            last.term
        );
        self.member(node).applied = last.index;
        if let Some(term) = self.member(node).leads.filter(|_| config.is_some()) {
            self.leadership(term).forget_silence();
        }
        self.committed.note_applied(last.index, revision, config);
        Ok(())
    }

    /// A member has replaced its backend by a snapshot at `index`. A restart must find its log there.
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
