//! Finds this cluster's timeline in the archive by comparing archived entries with the member's log, and tracks the
//! timeline's newest delta. It also claims a new timeline when none can be continued. The archiver's loop calls it in
//! every round.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;

use super::{backlog::Provenance, cursor::Cursor, log::Log, memo, remote::Remote};
use crate::{
    archive::{Fact, KeySwitch, Link, Listed, Object, Overlap, Parent, SnapshotName, TIMELINES, TimelineId},
    error::Fault,
    node::HistoryId,
    runtime::Runtime,
    server::member::Handle,
};

/// The maximum number of timelines with this cluster's id that the archiver inspects, starting with the newest.
const CANDIDATES_MAX: usize = 4;

/// The number of consecutive failures to read a timeline's newest delta, although it is listed, after which the
/// archiver treats the chain as damaged and moves on.
const TAIL_READS_MAX: u32 = 12;

/// The result of searching the archive for this cluster's timeline.
pub(super) enum Found {
    /// The cluster's timeline was found, and this member can continue it.
    Own(Cursor),
    /// The search has to be repeated, for example because a timeline is ahead of this member and the member can't reach
    /// its cluster.
    Undecided,
    /// This member can't continue any existing chain. `next` is the timeline in which it would begin a new chain.
    Nothing {
        next: Cursor,
        /// Whether another member may be able to continue a timeline, because its log reaches further back than this
        /// member's.
        in_doubt: bool,
    },
}

/// The archiver's view of the timelines in the archive that may belong to this cluster, and of which one does.
pub(super) struct Timelines<R: Runtime> {
    handle: Handle<R>,
    remote: Arc<Remote<R::Clock>>,
    pub log: Log<R>,
    /// The timelines that may belong to this cluster, the newest first.
    candidates: Vec<Cursor>,
    /// The timeline that this member last identified as its own. It is also saved in the data directory.
    own: Option<TimelineId>,
    restored_from: Option<Parent>,
    foreign: BTreeSet<TimelineId>,
    /// The empty timelines that another cluster has claimed, and that this member therefore must not begin.
    contested: BTreeSet<TimelineId>,
    /// The timelines that were found to have objects although `timelines/` has no marker for them.
    unlisted: BTreeSet<TimelineId>,
    /// The timelines that have a marker object in the archive's `timelines/` directory.
    marked: BTreeSet<TimelineId>,
    /// The archive's switches of keys, which are recorded beside those markers.
    key_switches: Vec<KeySwitch>,
    /// The highest timeline number in the archive, whichever cluster it belongs to.
    number: u32,
    /// The overlaps among recent deltas that were already checked and found to belong to one history, so they need not
    /// be read again.
    consistent_overlaps: Vec<Overlap>,
    /// The number of consecutive failed reads of the timeline's newest delta.
    failed_reads: u32,
}

impl<R: Runtime> Timelines<R> {
    pub fn new(handle: Handle<R>, remote: Arc<Remote<R::Clock>>) -> Self {
        let own =
            memo::read(&handle.runtime().disk(), handle.paths()).filter(|id| id.cluster == handle.cluster());
        Self {
            log: Log::new(handle.clone(), remote.clone()),
            restored_from: Parent::read(&handle.runtime().disk(), handle.paths()),
            contested: BTreeSet::new(),
            handle,
            remote,
            candidates: Vec::new(),
            own,
            foreign: BTreeSet::new(),
            unlisted: BTreeSet::new(),
            marked: BTreeSet::new(),
            key_switches: Vec::new(),
            number: 0,
            consistent_overlaps: Vec::new(),
            failed_reads: 0,
        }
    }

    pub fn own(&self) -> Option<TimelineId> {
        self.own
    }

    /// Returns the history id of this member's cluster, or `None` if the member has not learned it yet.
    pub fn history(&self) -> Option<HistoryId> {
        self.handle.record_of(self.handle.id()).history
    }

    /// Lists the newest deltas of each candidate timeline, and determines which timeline this member can continue. If
    /// `survey` is true, it also lists the timelines themselves, and their snapshots and metadata.
    pub async fn find_own(&mut self, survey: bool) -> Result<Found, Fault> {
        if survey {
            self.list_timelines().await?;
        }

        let mut in_doubt = false;
        let mut resumable = None;
        for mut cursor in self.candidates.clone() {
            self.list(&mut cursor, survey).await?;
            self.remember(&cursor);
            let was_own = self.own == Some(cursor.id);
            let Some(tail) = cursor.tail else {
                let is_newest = cursor.id.number == self.number && cursor.is_empty();
                let is_taken = self.contested.contains(&cursor.id) || self.has_other_history(&cursor);
                if resumable.is_none() && (was_own || is_newest) && !is_taken {
                    resumable = Some(cursor);
                }
                continue;
            };
            let revision = self.handle.state().store().revision();
            match self.classify(&cursor, tail.link()).await? {
                Provenance::Own => {
                    self.adopt(&cursor).await;
                    return Ok(Found::Own(cursor));
                }
                Provenance::Ahead => {
                    if was_own {
                        self.remote.feed.backlog().record_archived(tail.end.index);
                    }
                    return Ok(Found::Undecided);
                }
                Provenance::Unknown => {
                    in_doubt = true;
                    if resumable.is_none() && was_own && tail.end.revision <= revision {
                        resumable = Some(cursor);
                    }
                }
                Provenance::Foreign => self.leave(cursor.id),
            }
        }
        if let Some(next) = resumable {
            return Ok(Found::Nothing { next, in_doubt });
        }

        // The next timeline may exist already: a copy of an archive may lack the empty marker objects in `timelines/`.
        let id = TimelineId { number: self.number.saturating_add(1), cluster: self.handle.cluster() };
        let mut next = Cursor::new(id);
        self.list(&mut next, true).await?;
        if next.is_empty() && !self.contested.contains(&id) {
            return Ok(Found::Nothing { next, in_doubt });
        }
        self.number = id.number;
        self.unlisted.insert(id);
        self.remember(&next);
        Ok(Found::Undecided)
    }

    /// Returns whether the timeline of `cursor` and this member both have a history id, and the ids differ.
    fn has_other_history(&self, cursor: &Cursor) -> bool {
        let Some(own) = self.history() else { return false };
        cursor.about.history.is_some_and(|archived| archived != own)
    }

    /// Abandons this member's timeline if an older delta, before the recently listed ones, contradicts the member's
    /// last entry. Returns whether it did. This lists all deltas, so it is only used by a member that is stopping and
    /// can't catch up.
    pub async fn leave_if_overtaken(&mut self) -> Result<bool, Fault> {
        let own = self.candidates.iter().find(|cursor| Some(cursor.id) == self.own);
        let oldest = own.and_then(|own| own.recent.first().copied());
        let head = self.remote.feed.backlog().head();
        let Some(oldest) = oldest else { return Ok(false) };
        let Some(head) = head else { return Ok(false) };
        if oldest.after.index < head.index {
            return Ok(false);
        }

        let mut deltas = self.remote.list_deltas(oldest.timeline, 0).await?;
        deltas.retain(|name| name.after.index < head.index && head.index <= name.end.index);
        let fork = self.remote.find_fork(Overlap::among(&deltas, Some(head)), &mut Vec::new()).await;
        if fork.is_some() {
            self.leave(oldest.timeline);
        }
        Ok(fork.is_some())
    }

    /// Stops considering `timeline` as this cluster's, because another cluster has written to it.
    pub fn leave(&mut self, timeline: TimelineId) {
        if self.own == Some(timeline) {
            tracing::warn!(%timeline, "this cluster's history has left that of its timeline; the backup goes on in a new one");
        } else {
            tracing::info!(%timeline, "the backup has a timeline of another history; leaving it as it is");
        }
        self.foreign.insert(timeline);
        self.candidates.retain(|other| other.id != timeline);
    }

    /// Stores `cursor` as the current state of its timeline among the candidates.
    pub fn remember(&mut self, cursor: &Cursor) {
        self.candidates.retain(|other| other.id != cursor.id);
        self.candidates.push(cursor.clone());
        self.candidates.sort_by_key(|cursor| std::cmp::Reverse(cursor.id));
    }

    /// Records that the chain beginning at the snapshot `base` is damaged, which makes a new full snapshot due.
    pub fn mark_damaged(&mut self, base: SnapshotName) {
        for cursor in &mut self.candidates {
            cursor.damaged = Some(base);
        }
    }

    /// Writes the marker object of a timeline in `timelines/` unless it exists, so that later timelines get higher
    /// numbers.
    pub async fn mark(&mut self, id: TimelineId) -> Result<(), Fault> {
        if !self.marked.contains(&id) {
            self.remote.put(&id.marker(), Bytes::new()).await?;
            self.marked.insert(id);
        }
        Ok(())
    }

    /// Writes the object that records `fact` in the timeline's `about/` directory, and adds the fact to `cursor`. The
    /// object repeats its name as its contents, because some tools don't copy empty objects.
    pub async fn record(&mut self, cursor: &mut Cursor, fact: Fact) -> Result<(), Fault> {
        self.remote.put(&fact.name_in(cursor.id), format!("{fact}\n").into()).await?;
        cursor.about.add(fact);
        self.remember(cursor);
        Ok(())
    }

    /// Claims the timeline of `cursor` for a new chain, and records its parent timeline if it has one. Returns `false`
    /// if another cluster may be beginning the same timeline.
    ///
    /// Not every store can create an object only if it is absent. So each cluster writes a claim that names an entry of
    /// its own log, `head`, and then lists the claims: of two clusters, at least one sees the other's claim.
    pub async fn claim(&mut self, cursor: &mut Cursor, head: Link) -> Result<bool, Fault> {
        self.mark(cursor.id).await?;
        let was_own = self.own == Some(cursor.id);
        if !cursor.is_empty() || (was_own && cursor.about.history.is_some()) {
            return Ok(true);
        }

        if cursor.about.claims.is_empty() {
            self.record(cursor, Fact::Claim(head)).await?;
            cursor.about = self.remote.about(cursor.id).await?;
        }
        for claim in cursor.about.claims.clone() {
            match self.log.provenance(claim).await? {
                Provenance::Own => {}
                Provenance::Ahead => return Ok(false),
                Provenance::Foreign | Provenance::Unknown => {
                    self.contested.insert(cursor.id);
                    return Ok(false);
                }
            }
        }

        if was_own || cursor.about.parent.is_some() {
            return Ok(true);
        }
        let parent = match self.own {
            Some(previous) => self.branch_point(previous).await?,
            None => self.restored_from,
        };
        if let Some(parent) = parent {
            self.record(cursor, Fact::Parent(parent)).await?;
        }
        Ok(true)
    }

    /// Records the point to which this member was restored as the timeline's branch point, if it is earlier than the
    /// recorded point. Only the parent's history up to the earliest such point is common to all members.
    pub async fn lower_branch(&mut self, cursor: &mut Cursor) -> Result<(), Fault> {
        let Some(own) = self.restored_from else { return Ok(()) };
        let Some(recorded) = cursor.about.parent else { return Ok(()) };
        let is_same_parent = own.timeline == recorded.timeline && own.history == recorded.history;
        if is_same_parent && own.at.index < recorded.at.index {
            self.record(cursor, Fact::Parent(own)).await?;
        }
        Ok(())
    }

    /// Finds where this cluster's history branches from `timeline`: the end of the last delta that is shared by this
    /// member's log and by all clusters that wrote there. Returns `None` if no such delta is found.
    async fn branch_point(&mut self, timeline: TimelineId) -> Result<Option<Parent>, Fault> {
        let history = self.remote.about(timeline).await?.history;
        let mut deltas = self.remote.list_deltas(timeline, 0).await?;
        let fork = self.remote.find_fork(Overlap::among(&deltas, None), &mut Vec::new()).await;
        deltas.retain(|name| {
            name.end.index <= self.handle.applied() && fork.is_none_or(|fork| name.end.index < fork)
        });

        // A binary search, because each probe may read the WAL. A delta that is too old for the log to judge sends it
        // to the later ones.
        let mut rest = &deltas[..];
        let mut shared = None;
        while let (before, [name, after @ ..]) = rest.split_at(rest.len() / 2) {
            match self.log.provenance(name.link()).await? {
                Provenance::Own => {
                    shared = Some(name.end);
                    rest = after;
                }
                Provenance::Unknown => rest = after,
                Provenance::Foreign | Provenance::Ahead => rest = before,
            }
        }
        Ok(shared.map(|at| Parent { timeline, at, bump: 0, since: at.time, history }))
    }

    /// Makes the timeline of `cursor` this member's own, and saves its name in the data directory.
    pub async fn adopt(&mut self, cursor: &Cursor) {
        let id = cursor.id;
        self.remember(cursor);
        self.candidates.retain(|other| other.id >= id);
        if self.own == Some(id) {
            return;
        }

        self.own = Some(id);
        tracing::info!(timeline = %id, "backing up to timeline");
        let disk = self.handle.runtime().disk();
        let paths = self.handle.paths().clone();
        if let Ok(Err(error)) = self.remote.blocking(move || memo::write(&disk, &paths, id)).await {
            tracing::warn!(%error, "failed to note the backup's timeline; after a long outage a new one may begin");
        }
    }

    pub fn key_switches(&self) -> &[KeySwitch] {
        &self.key_switches
    }

    pub async fn list_key_switches(&mut self) -> Result<(), Fault> {
        let listing = self.remote.list_all(TIMELINES).await?;
        self.note_key_switches(&listing);
        Ok(())
    }

    fn note_key_switches(&mut self, listing: &[Listed]) {
        self.key_switches = listing.iter().filter_map(|listed| KeySwitch::of_name(&listed.name)).collect();
    }

    /// Writes the object that records `switch`. Like a fact, it has its name as its contents.
    pub async fn record_key_switch(&mut self, switch: KeySwitch) -> Result<(), Fault> {
        self.remote.put(&switch.to_string(), format!("{switch}\n").into()).await?;
        self.key_switches.push(switch);
        Ok(())
    }

    /// Lists the archive's timelines and key switches, and chooses the timelines that may belong to this cluster.
    async fn list_timelines(&mut self) -> Result<(), Fault> {
        let listing = self.remote.list_all(TIMELINES).await?;
        self.note_key_switches(&listing);
        self.marked.clear();
        for listed in &listing {
            if let Some(Object::Timeline(id)) = Object::parse(&listed.name, 0) {
                self.marked.insert(id);
            }
        }

        let mut ids = self.marked.clone();
        ids.extend(self.own);
        ids.extend(&self.unlisted);
        self.number = ids.last().map_or(0, |id| id.number);

        let mut candidates = Vec::new();
        for id in ids.into_iter().rev() {
            let is_before_own = self.own.is_some_and(|own| id < own);
            if id.cluster != self.handle.cluster() || is_before_own || self.foreign.contains(&id) {
                continue;
            }
            if candidates.len() < CANDIDATES_MAX || Some(id) == self.own {
                let known = self.candidates.iter().find(|cursor| cursor.id == id).cloned();
                candidates.push(known.unwrap_or_else(|| Cursor::new(id)));
            }
        }
        self.candidates = candidates;
        Ok(())
    }

    /// Lists the newest deltas of a timeline into `cursor`. If `survey` is true, also lists its metadata and snapshots.
    async fn list(&self, cursor: &mut Cursor, mut survey: bool) -> Result<(), Fault> {
        loop {
            if survey {
                cursor.about = self.remote.about(cursor.id).await?;
                let snapshots = self.remote.list_all(&cursor.id.snapshots_dir()).await?;
                cursor.set_snapshots(&snapshots);
            }

            let dir = cursor.id.deltas_dir();
            let after = cursor.begin_listing();
            let mut missing_tail = cursor.tail;
            let add_delta = |listed: Listed| {
                if let Some(Object::Delta(name)) = Object::parse(&listed.name, listed.bytes) {
                    if missing_tail == Some(name) {
                        missing_tail = None;
                    }
                    cursor.add_listed(name);
                }
                true
            };
            self.remote.list(&dir, after, add_delta).await?;
            if missing_tail.is_none() {
                return Ok(());
            }

            // The newest known delta has been removed, so start over.
            cursor.forget_deltas();
            survey = true;
        }
    }

    /// Determines whether the timeline of `cursor`, whose last entry is `tail`, belongs to this cluster. The member's
    /// log decides, or the history ids if the log does not reach back. A cluster started with `--force-new-cluster`
    /// always leaves its old timeline, because the members that it removed may continue it. A timeline that two
    /// clusters have written to belongs to neither.
    async fn classify(&mut self, cursor: &Cursor, tail: Link) -> Result<Provenance, Fault> {
        let mut has_other_origin = false;
        if let Some(own) = self.history()
            && let Some(archived) = cursor.about.history
        {
            has_other_origin = archived.origin != own.origin;
            let was_left_by_force = !has_other_origin && archived != own && archived.forks <= own.forks;
            if was_left_by_force {
                return Ok(Provenance::Foreign);
            }
        }

        let provenance = self.log.provenance(tail).await?;
        let is_foreign = match provenance {
            Provenance::Foreign => true,
            Provenance::Unknown => has_other_origin,
            Provenance::Own | Provenance::Ahead => {
                // A member that can't catch up, as during its shutdown, can still compare its last entry with the
                // deltas.
                let head = self.remote.feed.backlog().head();
                let overlaps = Overlap::among(&cursor.recent, head);
                self.remote.find_fork(overlaps, &mut self.consistent_overlaps).await.is_some()
            }
        };
        Ok(if is_foreign { Provenance::Foreign } else { provenance })
    }

    /// Reads back the timeline's newest delta, unless it was already checked. If the delta is damaged, removes it from
    /// the store and returns an error.
    pub async fn check_tail(&mut self, cursor: &mut Cursor) -> Result<(), Fault> {
        let Some(tail) = cursor.tail else { return Ok(()) };
        if cursor.checked_delta == Some(tail) {
            return Ok(());
        }

        // The count stays at 0 unless this read fails too.
        let failed_reads = std::mem::take(&mut self.failed_reads) + 1;
        match self.remote.read_delta(tail).await {
            Ok(Ok(_)) => {}
            // Its writer has checked it, or will.
            Err(_) if !self.remote.keys().can_read(tail.key) => {}
            Ok(Err(why)) => {
                self.remote.delete(tail.to_string()).await?;
                return Err(Fault::corrupt(format!(
                    "{tail} was damaged in the store ({why}), and is removed"
                )));
            }
            Err(fault) if failed_reads < TAIL_READS_MAX => {
                self.failed_reads = failed_reads;
                return Err(fault);
            }
            Err(_) => cursor.damaged = cursor.base(),
        }
        cursor.checked_delta = Some(tail);
        self.remember(cursor);
        Ok(())
    }
}
