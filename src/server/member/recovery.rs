//! Decides how a member restarts from its WAL: where reading begins, which members the log contains, and which entries
//! `--force-new-cluster` writes. This is pure logic: `boot` reads the disk and passes in what it found.

use super::admission::{FORCE_SURVIVOR, sorted_urls};
use crate::{
    error::Fault,
    membership::{Change, Member, Roster, promotion, removal, update},
    raft::{Entry, HardState, LogId, Payload, SnapshotMeta},
    state::Command,
    table::Batch,
    types::{Index, NodeId, Term},
    wire,
};

/// Returns the index at which to begin reading the WAL: that of the newest snapshot at or below the backend's `applied`
/// index. `snapshots` must be sorted newest first.
pub(super) fn read_from(snapshots: &[LogId], applied: Index) -> Index {
    snapshots.iter().map(|last| last.index).find(|index| *index <= applied).unwrap_or_default()
}

/// How startup brings the backend up to the snapshot index at which the WAL begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BackendRecovery {
    /// The backend has already applied the index at which the WAL begins.
    Ready,
    /// The backend is behind the WAL's start, and startup installs the snapshot that was received from a peer.
    Install,
    /// The WAL is read again from this older snapshot record, because the backend lacks the entries after it.
    Rebuild(LogId),
    /// The backend can't be recovered: entries between its applied index and the start of the WAL are missing.
    Lost,
}

/// Decides how a backend at index `applied` reaches `base`, the snapshot record at which the WAL begins.
/// `snapshot_records` are all such records in the WAL. `received` is whether the data of the snapshot at `base` is on
/// disk.
pub(super) fn backend_recovery(
    applied: Index,
    base: Index,
    snapshot_records: &[SnapshotMeta],
    received: bool,
) -> BackendRecovery {
    if applied >= base {
        return BackendRecovery::Ready;
    }
    if received {
        return BackendRecovery::Install;
    }
    // A restored member's log begins with a snapshot of term 1, whose data was never in the log. In a cluster that was
    // bootstrapped, term 1 has only the entries that add the initial members.
    if snapshot_records.iter().any(|record| record.last.term == Term(1) && record.last.index > applied) {
        return BackendRecovery::Lost;
    }
    let older = snapshot_records.iter().map(|record| record.last).filter(|last| last.index <= applied).max();
    match older {
        Some(start) => BackendRecovery::Rebuild(start),
        None => BackendRecovery::Lost,
    }
}

/// Returns whether a log holds only what an initial member writes before it takes part in Raft: the initial membership
/// changes, and no vote or proposed entry.
pub(crate) fn is_only_bootstrapped(hard: &HardState, start: &SnapshotMeta, entries: &[Entry]) -> bool {
    start.last == LogId::default()
        && hard.vote.is_none()
        && hard.term.0 <= 1
        && entries.iter().all(|entry| matches!(entry.payload, Payload::Change(_)) && entry.term.0 == 1)
}

/// The cluster's membership according to the log, including entries that the backend has not applied yet. Peers may
/// request the member list right after a start, while the backend is still behind the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UnappliedMembership {
    /// The index of the last log entry that contributed to this member list. Once it is applied, the backend's list is
    /// at least as current. Later entries are not waited for, because they may not commit until this member's backend
    /// shows that it is a member.
    pub until: Index,
    pub members: Vec<Member>,
    pub removed: Vec<NodeId>,
}

impl UnappliedMembership {
    /// Computes the membership that results from `roster`, the member list at index `applied`, and the later `entries`.
    ///
    /// Only committed changes decide who is a member: a joining member takes its id from this list, and no peer would
    /// talk to it under an id whose addition is never committed. That a member has started counts without a commit,
    /// because it is true as soon as the member publishes it. It also proves that the change which added the member was
    /// committed, whatever commit index the disk has.
    pub fn of(
        roster: &Roster,
        applied: Index,
        commit: Index,
        entries: &[Entry],
        learners_max: usize,
    ) -> Self {
        let mut roster = roster.clone();
        let mut unused = Batch::default();
        let mut uncommitted = Vec::new();
        let mut until = applied;
        for entry in entries.iter().filter(|entry| entry.index > applied) {
            match &entry.payload {
                Payload::Empty => {}
                Payload::Change(change) if entry.index > commit => uncommitted.push(change),
                // A change that the roster rejects has no effect.
                Payload::Change(change) => {
                    drop(roster.apply_change(change, learners_max, &mut unused));
                    until = entry.index;
                }
                Payload::Command(bytes) => {
                    // An entry that can't be decoded is skipped here. It stops the member when it is applied.
                    let Ok(request) = wire::command::decode(bytes) else { continue };
                    let Command::SetMemberAttributes { id, name, client_urls } = request.command else {
                        continue;
                    };
                    // A member that publishes was added, so that change and all before it are committed.
                    if roster.member(id).is_none()
                        && let Some(added) = uncommitted.iter().position(|change| is_change_for(change, id))
                    {
                        for change in uncommitted.drain(..=added) {
                            drop(roster.apply_change(change, learners_max, &mut unused));
                        }
                    }
                    let before = roster.member(id).cloned();
                    roster.set_attributes(id, &name, &client_urls, &mut unused);
                    // Each member republishes its attributes at each start, usually unchanged.
                    if roster.member(id) != before.as_ref() {
                        until = entry.index;
                    }
                }
            }
        }
        Self { until, members: roster.members().cloned().collect(), removed: roster.removed().collect() }
    }
}

/// Returns whether `change` is a single membership change for the member `id`.
fn is_change_for(change: &Change, id: NodeId) -> bool {
    matches!(change, Change::Single { step, .. } if step.node == id)
}

/// Implements etcd's `--force-new-cluster`: appends and returns entries that remove all other members. They count as
/// committed, and so do all entries before them. `roster` is the member list at index `applied`.
///
/// etcd drops all entries after the commit index on disk. That index may be a tick older than what was acknowledged to
/// clients, so Kontiki keeps those entries, and also removes the members that they add. It truncates the log only at an
/// uncommitted removal of this member.
///
/// If this member is a learner, it is promoted before the removals, so that each configuration in the log has a voter.
/// If `peer_urls` differ from those that the cluster has for it, it takes them last, when no other member can have
/// them. Members that join later would otherwise dial its old address.
pub(super) fn force_sole_member(
    entries: &mut Vec<Entry>,
    hard: &mut HardState,
    (roster, applied): (&Roster, Index),
    me: NodeId,
    peer_urls: Option<&[String]>,
    learners_max: usize,
) -> Result<Vec<Entry>, Fault> {
    let mut roster = roster.clone();
    let mut kept_entries = entries.len();
    for (position, entry) in entries.iter().enumerate().filter(|(_, entry)| entry.index > applied) {
        let Payload::Change(change) = &entry.payload else { continue };
        let mut next = roster.clone();
        // A change that the roster rejects has no effect.
        drop(next.apply_change(change, learners_max, &mut Batch::default()));
        if entry.index > hard.commit && next.is_removed(me) {
            kept_entries = position;
            break;
        }
        roster = next;
    }
    let Some(own) = roster.member(me) else {
        return Err(Fault::Refused(format!(
            "--force-new-cluster: this member ({me}) is not a voting member or a learner: it was removed, or never \
             caught up. Leave it stopped, and {FORCE_SURVIVOR}"
        )));
    };

    let mut payloads = Vec::new();
    if own.learner {
        payloads.push(Payload::Change(promotion(0, me)));
    }
    for other in roster.members().filter(|member| member.id != me) {
        payloads.push(Payload::Change(removal(0, other.id)));
    }
    if let Some(peer_urls) = peer_urls.map(sorted_urls)
        && peer_urls != sorted_urls(&own.peer_urls)
    {
        payloads.push(Payload::Change(update(0, me, &peer_urls)));
    }
    if payloads.is_empty() && kept_entries < entries.len() {
        // The WAL drops entries only by overwriting them with another entry.
        payloads.push(Payload::Empty);
    }

    entries.truncate(kept_entries);
    let last = entries.last().map_or(hard.commit, |entry| entry.index.max(hard.commit));
    let written: Vec<Entry> = payloads
        .into_iter()
        .zip(last.0 + 1..)
        .map(|(payload, index)| Entry { term: hard.term, index: Index(index), payload })
        .collect();
    hard.commit = Index(last.0 + written.len() as u64);
    entries.extend(written.iter().cloned());
    Ok(written)
}

#[cfg(test)]
mod tests {
    use std::{error::Error, fmt::Write as _};

    use bytes::Bytes;
    use goldenscript::Command;

    use super::*;
    use crate::{
        membership::ChangeKind,
        state::{self, Request},
    };

    /// Runs the golden script of the recovery decisions, which has these commands:
    ///
    /// ```text
    /// start applied=N base=N [snapshots=N,N] [records=N,N] [restored=N] [received]   how startup recovers the backend
    /// bootstrapped [ENTRY]...                                         whether a log has only bootstrap entries
    /// alone ME voters=N,N [learners=N,N] [applied=N] [url=URL] commit=N [ENTRY]...   the log after a force
    /// members commit=N [ENTRY]...                                     the member list that peers get; `N*` has started
    /// ```
    /// An ENTRY is `TERM.INDEX:WHAT`. WHAT is `put`, `+N` (add a voter), `-N` (remove a member), `~N` (add a learner),
    /// `^N` (promote a learner), or `*N` (a member publishes that it has started).
    struct Runner;

    fn ids(text: &str) -> Result<Vec<u64>, std::num::ParseIntError> {
        text.split(',').filter(|id| !id.is_empty()).map(str::parse).collect()
    }

    fn addition(id: NodeId, learner: bool) -> Change {
        Member { id, peer_urls: vec![format!("http://{id}:2380")], learner, ..Member::default() }.to_add(0)
    }

    fn entry(text: &str) -> Result<Entry, Box<dyn Error>> {
        let (place, what) = text.split_once(':').ok_or("an entry has a place")?;
        let (term, index) = place.split_once('.').ok_or("a place has a term")?;
        let node = || what[1..].parse().map(NodeId);
        let payload = match what.as_bytes()[0] {
            b'+' => Payload::Change(addition(node()?, false)),
            b'~' => Payload::Change(addition(node()?, true)),
            b'^' => Payload::Change(promotion(0, node()?)),
            b'-' => Payload::Change(removal(0, node()?)),
            b'*' => {
                let id = node()?;
                let client_urls = vec!["http://client".into()];
                let command = state::Command::SetMemberAttributes { id, name: format!("m{id}"), client_urls };
                Payload::Command(wire::command::encode(&Request {
                    id: 1,
                    user: String::new(),
                    auth_revision: 0,
                    command,
                }))
            }
            _ => Payload::Command(Bytes::copy_from_slice(what.as_bytes())),
        };
        Ok(Entry { term: Term(term.parse()?), index: Index(index.parse()?), payload })
    }

    fn show(entry: &Entry) -> String {
        let what = match &entry.payload {
            Payload::Empty => "nothing".into(),
            Payload::Command(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Payload::Change(change @ Change::Single { step, .. }) => {
                let sign = match step.kind {
                    ChangeKind::AddVoter if *change == promotion(0, step.node) => '^',
                    ChangeKind::AddVoter => '+',
                    ChangeKind::AddLearner => '~',
                    ChangeKind::Remove => '-',
                    ChangeKind::Update => '=',
                };
                format!("{sign}{}", step.node.0)
            }
            Payload::Change(change) => format!("{change:?}"),
        };
        format!("{}.{}:{what}", entry.term.0, entry.index.0)
    }

    fn place(index: u64) -> LogId {
        LogId { term: Term(2), index: Index(index) }
    }

    impl goldenscript::Runner for Runner {
        fn run(&mut self, command: &Command) -> Result<String, Box<dyn Error>> {
            let mut args = command.consume_args();
            let mut number = |name: &str| -> Result<u64, Box<dyn Error>> {
                Ok(args.lookup_parse(name)?.unwrap_or_default())
            };
            let applied = Index(number("applied")?);
            let base = Index(number("base")?);
            let commit = Index(number("commit")?);
            let mut list = |name: &str| -> Result<Vec<u64>, Box<dyn Error>> {
                Ok(ids(args.lookup(name).map_or("", |arg| &arg.value))?)
            };
            let snapshots = list("snapshots")?;
            let snapshot_records = list("records")?;
            let restored = list("restored")?;
            let voters = list("voters")?;
            let learners = list("learners")?;
            let peer_urls = args.lookup("url").map(|arg| vec![arg.value.clone()]);
            let rest: Vec<String> = args.rest_pos().iter().map(|arg| arg.value.clone()).collect();
            args.reject_rest()?;
            let mut out = String::new();
            if command.name == "start" {
                let snapshots: Vec<LogId> = snapshots.into_iter().map(place).collect();
                let restored = restored.into_iter().map(|at| LogId { term: Term(1), index: Index(at) });
                let snapshot_records: Vec<SnapshotMeta> = restored
                    .chain(snapshot_records.into_iter().map(place))
                    .map(|last| SnapshotMeta { last, ..SnapshotMeta::default() })
                    .collect();
                let received = rest.iter().any(|word| word == "received");
                let how = match backend_recovery(applied, base, &snapshot_records, received) {
                    BackendRecovery::Rebuild(last) => format!("rebuild from record {}", last.index),
                    other => format!("{other:?}").to_lowercase(),
                };
                write!(out, "read the log from {}; backend: {how}", read_from(&snapshots, applied))?;
                return Ok(out);
            }
            let (me, rest) = match command.name.as_str() {
                "alone" => (NodeId(rest[0].parse()?), &rest[1..]),
                _ => (NodeId(0), &rest[..]),
            };
            let mut entries = rest.iter().map(|text| entry(text)).collect::<Result<Vec<_>, _>>()?;
            let term = entries.last().map_or(Term(0), |last| last.term);
            let mut hard = HardState { term, vote: None, commit };
            if command.name == "bootstrapped" {
                return Ok(is_only_bootstrapped(&hard, &SnapshotMeta::default(), &entries).to_string());
            }
            if command.name == "members" {
                let known = UnappliedMembership::of(&Roster::default(), applied, commit, &entries, 1);
                let show =
                    |member: &Member| format!("{}{}", member.id, if member.is_started() { "*" } else { "" });
                let members = known.members.iter().map(show).collect::<Vec<_>>().join(" ");
                return Ok(format!("{members}, until {} is applied", known.until));
            }
            let mut roster = Roster::default();
            for (id, learner) in
                voters.iter().map(|id| (id, false)).chain(learners.iter().map(|id| (id, true)))
            {
                roster.apply_change(&addition(NodeId(*id), learner), 1, &mut Batch::default()).0?;
            }
            match force_sole_member(&mut entries, &mut hard, (&roster, applied), me, peer_urls.as_deref(), 1)
            {
                Ok(removals) => {
                    let texts = |entries: &[Entry]| entries.iter().map(show).collect::<Vec<_>>().join(" ");
                    write!(
                        out,
                        "log: {}\nwritten: {}\ncommit: {}",
                        texts(&entries),
                        texts(&removals),
                        hard.commit
                    )?;
                }
                Err(fault) => write!(out, "{fault}")?,
            }
            Ok(out)
        }
    }

    #[test]
    fn scripts() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/server/member/scripts/recovery");
        goldenscript::run(&mut Runner, path).expect("the script runs");
    }

    #[test]
    fn a_vote_a_later_term_or_a_snapshot_is_more_than_a_bootstrap() {
        let hard = HardState { term: Term(1), ..HardState::default() };
        let start = SnapshotMeta::default();
        assert!(is_only_bootstrapped(&hard, &start, &[]));
        assert!(!is_only_bootstrapped(&HardState { vote: Some(NodeId(1)), ..hard }, &start, &[]));
        assert!(!is_only_bootstrapped(&HardState { term: Term(2), ..hard }, &start, &[]));
        let last = LogId { term: Term(1), index: Index(3) };
        assert!(!is_only_bootstrapped(&hard, &SnapshotMeta { last, ..start }, &[]));
    }
}
