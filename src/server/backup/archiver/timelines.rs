//! Finds this cluster's timeline in the archive, and follows its end.

use std::{collections::BTreeSet, sync::Arc};

use super::{backlog::Whose, cursor::Cursor, memo, remote::Remote};
use crate::{
    archive::{Delta, DeltaName, Listed, Object, TIMELINES, TimelineId},
    error::Fault,
    runtime::Runtime,
    server::member::Handle,
};

/// How many timelines with this cluster's id are looked at, the newest first.
const CANDIDATES_MAX: usize = 4;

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
    /// The newest first.
    candidates: Vec<Cursor>,
    /// The one that was this member's own when it last knew.
    own: Option<TimelineId>,
    foreign: BTreeSet<TimelineId>,
    /// Those that have objects, and were not among the listed ones.
    unlisted: BTreeSet<TimelineId>,
    /// The highest number of any cluster's timeline.
    number: u32,
}

impl<R: Runtime> Timelines<R> {
    pub fn new(handle: Handle<R>, remote: Arc<Remote<R::Clock>>) -> Self {
        let own =
            memo::read(&handle.runtime().disk(), handle.paths()).filter(|id| id.cluster == handle.cluster());
        Self {
            handle,
            remote,
            candidates: Vec::new(),
            own,
            foreign: BTreeSet::new(),
            unlisted: BTreeSet::new(),
            number: 0,
        }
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
                let is_newest = cursor.id.number == self.number && !cursor.has_snapshots();
                resumable = resumable.or((was_own || is_newest).then_some(cursor));
                continue;
            };
            let revision = self.handle.state().store().revision();
            match self.judge(tail).await {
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
                Whose::Foreign => {
                    tracing::info!(timeline = %cursor.id, "the backup has a timeline of another history; leaving it as it is");
                    self.foreign.insert(cursor.id);
                    self.candidates.retain(|other| other.id != cursor.id);
                }
            }
        }
        let id = TimelineId { number: self.number.saturating_add(1), cluster: self.handle.cluster() };
        if let Some(next) = resumable {
            return Ok(Found::Nothing { next, in_doubt });
        }
        // A copy of an archive may lack the empty objects that list the timelines.
        let mut next = Cursor::new(id);
        self.list(&mut next, true).await?;
        if next.tail.is_none() && !next.has_snapshots() {
            return Ok(Found::Nothing { next, in_doubt });
        }
        self.number = id.number;
        self.unlisted.insert(id);
        self.keep(&next);
        Ok(Found::Undecided)
    }

    /// Remembers what is known of a timeline.
    pub fn keep(&mut self, cursor: &Cursor) {
        self.candidates.retain(|other| other.id != cursor.id);
        self.candidates.push(cursor.clone());
        self.candidates.sort_by_key(|cursor| std::cmp::Reverse(cursor.id));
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
        let ids: BTreeSet<TimelineId> =
            listing.into_iter().filter_map(marked).chain(self.own).chain(self.unlisted.clone()).collect();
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
                cursor.take_snapshots(&self.remote.list_all(&cursor.id.snapshots_dir()).await?);
            }
            let (dir, after, mut expected) = (cursor.id.deltas_dir(), cursor.list_after(), cursor.tail);
            let take = |listed: Listed| {
                if let Some(Object::Delta(name)) = Object::parse(&listed.name, listed.bytes) {
                    expected.take_if(|tail| *tail == name);
                    cursor.take_delta(name);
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

    /// A delta that was listed before a linearizable read, and is ahead after it, is not from this cluster.
    async fn judge(&self, tail: DeltaName) -> Whose {
        let whose = || self.remote.feed.backlog().whose(tail.link());
        match whose() {
            Whose::Ahead if self.handle.catch_up().await.is_ok() => {
                Some(whose()).filter(|whose| *whose != Whose::Ahead).unwrap_or(Whose::Foreign)
            }
            whose => whose,
        }
    }

    /// Reads the tail, and removes it if it is damaged. A second read tells that from damage on the way.
    pub async fn check_tail(&mut self, cursor: &mut Cursor) -> Result<(), Fault> {
        let Some(tail) = cursor.tail.filter(|tail| Some(*tail) != cursor.checked) else { return Ok(()) };
        if self.read(tail).await?.is_some()
            && let Some(why) = self.read(tail).await?
        {
            self.remote.delete(tail.to_string()).await?;
            return Err(Fault::corrupt(format!("{tail} was damaged in the store ({why}), and is removed")));
        }
        cursor.checked = Some(tail);
        self.keep(cursor);
        Ok(())
    }

    /// What is wrong with a delta.
    async fn read(&self, delta: DeltaName) -> Result<Option<&'static str>, Fault> {
        let (remote, name) = (&self.remote, delta.to_string());
        let bytes = remote.call("read", &name, delta.bytes, remote.store().get(&name)).await?;
        remote.blocking(move || Delta::decode(&delta, &bytes).err().map(|broken| broken.0)).await
    }
}
