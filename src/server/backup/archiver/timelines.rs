//! Finds this cluster's timeline in the archive, and follows its end.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;

use super::{backlog::Whose, cursor::Cursor, log::Log, memo, remote::Remote};
use crate::{
    archive::{Fact, Link, Listed, Object, Overlap, Parent, SnapshotName, TIMELINES, TimelineId},
    error::Fault,
    node::HistoryId,
    runtime::Runtime,
    server::member::Handle,
};

/// How many timelines with this cluster's id are looked at, the newest first.
const CANDIDATES_MAX: usize = 4;

/// A tail that is listed, and can't be read so many times in a row, is passed over.
const TAIL_READS_MAX: u32 = 12;

/// What a look at the archive has found.
pub(super) enum Found {
    /// The timeline that this member can go on with.
    Own(Cursor),
    /// It takes another look, as when a timeline is ahead of a member that can't reach its cluster.
    Undecided,
    /// No timeline that this member can go on with. A new chain would be in `next`.
    Nothing {
        next: Cursor,
        /// Whether another member may be able to go on with one.
        in_doubt: bool,
    },
}

/// The timelines that may be this cluster's.
pub(super) struct Timelines<R: Runtime> {
    handle: Handle<R>,
    remote: Arc<Remote<R::Clock>>,
    pub log: Log<R>,
    /// The newest first.
    candidates: Vec<Cursor>,
    /// The one that was this member's own when it last knew.
    own: Option<TimelineId>,
    restored_from: Option<Parent>,
    foreign: BTreeSet<TimelineId>,
    /// Empty ones that another cluster has claimed.
    contested: BTreeSet<TimelineId>,
    /// Those that have objects, and were not among the listed ones.
    unlisted: BTreeSet<TimelineId>,
    /// Those that `timelines/` lists.
    marked: BTreeSet<TimelineId>,
    /// The highest number of any cluster's timeline.
    number: u32,
    /// Overlaps of recent deltas that are of one history.
    cleared: Vec<Overlap>,
    /// Reads of the tail that have failed in a row.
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
            number: 0,
            cleared: Vec::new(),
            failed_reads: 0,
        }
    }

    pub fn own(&self) -> Option<TimelineId> {
        self.own
    }

    /// The identity of this member's history, once it has learned it.
    pub fn history(&self) -> Option<HistoryId> {
        self.handle.past_of(self.handle.id()).history
    }

    /// Lists the newest deltas; in a `survey` also the timelines and their snapshots.
    pub async fn look(&mut self, survey: bool) -> Result<Found, Fault> {
        if survey {
            self.list_timelines().await?;
        }
        let (mut in_doubt, mut resumable) = (false, None);
        for mut cursor in self.candidates.clone() {
            self.list(&mut cursor, survey).await?;
            self.keep(&cursor);
            let was_own = self.own == Some(cursor.id);
            let Some(tail) = cursor.tail else {
                let is_newest = cursor.id.number == self.number && cursor.is_empty();
                let is_taken = self.contested.contains(&cursor.id)
                    || cursor.about.history.zip(self.history()).is_some_and(|(its, own)| its != own);
                resumable = resumable.or(((was_own || is_newest) && !is_taken).then_some(cursor));
                continue;
            };
            let revision = self.handle.state().store().revision();
            match self.judge(&cursor, tail.link()).await? {
                Whose::Own => {
                    self.adopt(&cursor).await;
                    return Ok(Found::Own(cursor));
                }
                Whose::Ahead => {
                    if was_own {
                        self.remote.feed.backlog().archived(tail.end.index);
                    }
                    return Ok(Found::Undecided);
                }
                Whose::Unknown => {
                    in_doubt = true;
                    resumable = resumable.or((was_own && tail.end.revision <= revision).then_some(cursor));
                }
                Whose::Foreign => self.leave(cursor.id),
            }
        }
        let id = TimelineId { number: self.number.saturating_add(1), cluster: self.handle.cluster() };
        if let Some(next) = resumable {
            return Ok(Found::Nothing { next, in_doubt });
        }
        // A copy of an archive may lack the empty objects that list the timelines.
        let mut next = Cursor::new(id);
        self.list(&mut next, true).await?;
        if next.is_empty() && !self.contested.contains(&id) {
            return Ok(Found::Nothing { next, in_doubt });
        }
        self.number = id.number;
        self.unlisted.insert(id);
        self.keep(&next);
        Ok(Found::Undecided)
    }

    /// Leaves this member's timeline if a delta before the recent ones contradicts its last entry, and returns whether
    /// it did. That takes a whole listing, so it is only for a member that stops and can't catch up.
    pub async fn leave_if_overtaken(&mut self) -> Result<bool, Fault> {
        let own = self.candidates.iter().find(|cursor| Some(cursor.id) == self.own);
        let (oldest, head) =
            (own.and_then(|own| own.recent.first().copied()), self.remote.feed.backlog().head());
        let Some((oldest, (head, _))) = oldest.zip(head) else { return Ok(false) };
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

    /// Another cluster has written to this timeline.
    pub fn leave(&mut self, timeline: TimelineId) {
        if self.own == Some(timeline) {
            tracing::warn!(%timeline, "this cluster's history has left that of its timeline; the backup goes on in a new one");
        } else {
            tracing::info!(%timeline, "the backup has a timeline of another history; leaving it as it is");
        }
        self.foreign.insert(timeline);
        self.candidates.retain(|other| other.id != timeline);
    }

    /// Remembers what is known of a timeline.
    pub fn keep(&mut self, cursor: &Cursor) {
        self.candidates.retain(|other| other.id != cursor.id);
        self.candidates.push(cursor.clone());
        self.candidates.sort_by_key(|cursor| std::cmp::Reverse(cursor.id));
    }

    /// The chain of this snapshot has failed a recheck.
    pub fn distrust(&mut self, base: SnapshotName) {
        self.candidates.iter_mut().for_each(|cursor| cursor.damaged = Some(base));
    }

    /// Has `timelines/` list a timeline, so that later ones get higher numbers.
    pub async fn mark(&mut self, id: TimelineId) -> Result<(), Fault> {
        if !self.marked.contains(&id) {
            self.remote.put(&id.marker(), Bytes::new()).await?;
            self.marked.insert(id);
        }
        Ok(())
    }

    /// Writes a fact. Its object is not empty, because some tools don't copy empty ones.
    pub async fn record(&mut self, cursor: &mut Cursor, fact: Fact) -> Result<(), Fault> {
        self.remote.put(&fact.name_in(cursor.id), format!("{fact}\n").into()).await?;
        cursor.about.add(fact);
        self.keep(cursor);
        Ok(())
    }

    /// Prepares a timeline for a new chain. Returns false if another cluster may begin it.
    ///
    /// Not every store can create an object only if it is absent. So each cluster writes a claim with an entry of its own,
    /// `head`, and then lists the claims: of two clusters, at least one sees the other's.
    pub async fn claim(&mut self, cursor: &mut Cursor, head: Link) -> Result<bool, Fault> {
        self.mark(cursor.id).await?;
        let was_own = self.own == Some(cursor.id);
        if !cursor.is_empty() || was_own && cursor.about.history.is_some() {
            return Ok(true);
        }
        if cursor.about.claims.is_empty() {
            self.record(cursor, Fact::Claim(head)).await?;
            cursor.about = self.remote.about(cursor.id).await?;
        }
        for claim in cursor.about.claims.clone() {
            match self.log.whose(claim).await? {
                Whose::Own => {}
                Whose::Ahead => return Ok(false),
                Whose::Foreign | Whose::Unknown => {
                    self.contested.insert(cursor.id);
                    return Ok(false);
                }
            }
        }
        let parent = match self.own {
            _ if was_own || cursor.about.parent.is_some() => None,
            Some(left) => self.branch_point(left).await?,
            None => self.restored_from,
        };
        if let Some(parent) = parent {
            self.record(cursor, Fact::Parent(parent)).await?;
        }
        Ok(true)
    }

    /// Records this member's restore if it is earlier than the recorded one: only that much of the parent is common to all.
    pub async fn lower_branch(&mut self, cursor: &mut Cursor) -> Result<(), Fault> {
        match self.restored_from.zip(cursor.about.parent) {
            Some((own, its))
                if (own.timeline, own.history) == (its.timeline, its.history)
                    && own.at.index < its.at.index =>
            {
                self.record(cursor, Fact::Parent(own)).await
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The end of the last delta in `timeline` that this member's log has, too, and all other clusters that wrote there.
    async fn branch_point(&mut self, timeline: TimelineId) -> Result<Option<Parent>, Fault> {
        let history = self.remote.about(timeline).await?.history;
        let mut deltas = self.remote.list_deltas(timeline, 0).await?;
        let fork = self.remote.find_fork(Overlap::among(&deltas, None), &mut Vec::new()).await;
        deltas.retain(|name| {
            name.end.index <= self.handle.applied() && fork.is_none_or(|fork| name.end.index < fork)
        });
        let (mut rest, mut shared) = (&deltas[..], None);
        while let (before, [name, after @ ..]) = rest.split_at(rest.len() / 2) {
            (rest, shared) = match self.log.whose(name.link()).await? {
                Whose::Own => (after, Some(name.end)),
                Whose::Unknown => (after, shared),
                Whose::Foreign | Whose::Ahead => (before, shared),
            };
        }
        Ok(shared.map(|at| Parent { timeline, at, bump: 0, since: at.time, history }))
    }

    /// Makes a timeline this member's own.
    pub async fn adopt(&mut self, cursor: &Cursor) {
        let id = cursor.id;
        self.keep(cursor);
        self.candidates.retain(|other| other.id >= id);
        if self.own.replace(id) == Some(id) {
            return;
        }
        tracing::info!(timeline = %id, "backing up to timeline");
        let (disk, paths) = (self.handle.runtime().disk(), self.handle.paths().clone());
        if let Ok(Err(error)) = self.remote.blocking(move || memo::write(&disk, &paths, id)).await {
            tracing::warn!(%error, "failed to note the backup's timeline; after a long outage a new one may begin");
        }
    }

    async fn list_timelines(&mut self) -> Result<(), Fault> {
        let marked = |listed: Listed| match Object::parse(&listed.name, 0)? {
            Object::Timeline(id) => Some(id),
            Object::Delta(_) | Object::Snapshot(_) | Object::Verified(_) => None,
        };
        let listing = self.remote.list_all(TIMELINES).await?;
        self.marked = listing.into_iter().filter_map(marked).collect();
        let ids: BTreeSet<TimelineId> =
            self.marked.iter().copied().chain(self.own).chain(self.unlisted.clone()).collect();
        self.number = ids.last().map_or(0, |id| id.number);
        let may_be_own = |id: &TimelineId| {
            id.cluster == self.handle.cluster() && Some(*id) >= self.own && !self.foreign.contains(id)
        };
        let newest = ids.iter().rev().copied().filter(may_be_own).enumerate();
        let wanted = newest.filter(|(rank, id)| *rank < CANDIDATES_MAX || Some(*id) == self.own);
        let known = |id| self.candidates.iter().find(|cursor| cursor.id == id).cloned();
        self.candidates = wanted.map(|(_, id)| known(id).unwrap_or_else(|| Cursor::new(id))).collect();
        Ok(())
    }

    async fn list(&self, cursor: &mut Cursor, mut snapshots: bool) -> Result<(), Fault> {
        loop {
            if snapshots {
                cursor.about = self.remote.about(cursor.id).await?;
                cursor.take_snapshots(&self.remote.list_all(&cursor.id.snapshots_dir()).await?);
            }
            let (dir, after, mut expected) = (cursor.id.deltas_dir(), cursor.begin_listing(), cursor.tail);
            let take = |listed: Listed| {
                if let Some(Object::Delta(name)) = Object::parse(&listed.name, listed.bytes) {
                    expected.take_if(|tail| *tail == name);
                    cursor.take_listed(name);
                }
                true
            };
            self.remote.list(&dir, after, take).await?;
            if expected.is_none() {
                return Ok(());
            }
            cursor.forget_deltas();
            snapshots = true;
        }
    }

    /// The log decides, and the identities where it can't. But a forced cluster always leaves the timeline, because the
    /// members that it has removed may go on with it. And a timeline with two histories is nobody's.
    async fn judge(&mut self, cursor: &Cursor, tail: Link) -> Result<Whose, Fault> {
        let identities = cursor.about.history.zip(self.history());
        if identities
            .is_some_and(|(its, own)| its.origin == own.origin && its != own && its.forks <= own.forks)
        {
            return Ok(Whose::Foreign);
        }
        let whose = self.log.whose(tail).await?;
        let is_foreign = match whose {
            Whose::Foreign => true,
            Whose::Unknown => identities.is_some_and(|(its, own)| its.origin != own.origin),
            Whose::Own | Whose::Ahead => {
                // A member that can't catch up, as at its stop, can still look for its last entry in the deltas.
                let head = self.remote.feed.backlog().head().map(|(link, _)| link);
                self.remote.find_fork(Overlap::among(&cursor.recent, head), &mut self.cleared).await.is_some()
            }
        };
        Ok(if is_foreign { Whose::Foreign } else { whose })
    }

    /// Reads the tail, and removes it if it is damaged.
    pub async fn check_tail(&mut self, cursor: &mut Cursor) -> Result<(), Fault> {
        let Some(tail) = cursor.tail.filter(|tail| Some(*tail) != cursor.checked) else { return Ok(()) };
        let failed_reads = std::mem::take(&mut self.failed_reads) + 1;
        match self.remote.read_delta(tail).await {
            Ok(Ok(_)) => {}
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
        cursor.checked = Some(tail);
        self.keep(cursor);
        Ok(())
    }
}
