//! Builds a catalog of an archive from the names of its objects alone: its timelines, their snapshots and deltas, and
//! the ranges that can be restored. Restores, verification and the archive commands start from this catalog.

use std::collections::BTreeMap;

use super::{
    about::{About, Fact, Parent},
    key_id::KeyId,
    keys::{BackupKeys, KeySwitch},
    names::{DeltaName, Object, SnapshotName, TimelineId},
    point::{Link, Point, UnixMillis},
    store::{ArchiveStore, Listed, PAGE_MAX},
};
use crate::{
    error::Fault,
    types::{Index, Revision},
};

/// The contents of a backup archive, grouped into timelines (one for each cluster history), as derived from the object
/// names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Catalog {
    /// The timelines that have a snapshot or a delta, the oldest first.
    pub timelines: Vec<Timeline>,
    /// The number of objects in the archive whose names no member would write. Such objects are ignored.
    pub unknown: usize,
    /// The timelines that a cluster has begun but that have no snapshot or delta, because none was written or all were
    /// removed.
    pub(crate) empty: Vec<Timeline>,
    /// The key of the archive's new objects, once it is encrypted.
    pub(crate) current_key: Option<KeyId>,
}

/// The archived history of one cluster: its snapshots, deltas and metadata. A restored cluster begins another timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timeline {
    /// The name of the timeline.
    pub id: TimelineId,
    /// The timeline's full snapshots, sorted by Raft index.
    pub snapshots: Vec<SnapshotName>,
    /// The timeline's deltas, sorted by the index of their last entry.
    pub deltas: Vec<DeltaName>,
    pub(crate) about: About,
    /// The snapshots that have a `.verified` marker, which a member writes after it has read the snapshot back and
    /// checked it.
    verified: Vec<SnapshotName>,
}

/// A range of a timeline in which every point can be restored: a snapshot, and the deltas that follow it without a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Chain {
    /// The first point of the chain, which is that of its oldest snapshot.
    pub from: Point,
    /// The last point of the chain that can be restored.
    pub to: Point,
    /// The entries that are missing after the chain, or `None` if the chain reaches the end of the timeline.
    pub gap: Option<Gap>,
}

/// A range of log entries that the archive lacks, although it has later entries or a later heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gap {
    /// The index of the first missing entry.
    pub first: Index,
    /// The index of the last missing entry.
    pub last: Index,
}

impl Catalog {
    /// Lists all objects in `store`, and builds the catalog from their names.
    pub async fn read(store: &dyn ArchiveStore) -> Result<Self, Fault> {
        let mut all: Vec<Listed> = Vec::new();
        loop {
            let after = all.last().map_or("", |last| &last.name);
            let page = store.list("", after, PAGE_MAX).await.map_err(|e| Fault::io("list the archive", e))?;
            let is_last_page = page.len() < PAGE_MAX;
            all.extend(page);
            if is_last_page {
                return Ok(Self::of(&all));
            }
        }
    }

    /// Builds the catalog from a listing of an archive's objects, which may be in any order.
    pub fn of(listing: &[Listed]) -> Self {
        let mut timelines = BTreeMap::new();
        let mut unknown = 0;
        for listed in listing {
            match Object::parse(&listed.name, listed.bytes) {
                Some(Object::Delta(name)) => get_or_create(&mut timelines, name.timeline).deltas.push(name),
                Some(Object::Snapshot(name)) => {
                    get_or_create(&mut timelines, name.timeline).snapshots.push(name)
                }
                Some(Object::Timeline(id)) => {
                    get_or_create(&mut timelines, id);
                }
                Some(Object::Verified(name)) => {
                    get_or_create(&mut timelines, name.timeline).verified.push(name)
                }
                None => match Fact::of_name(&listed.name) {
                    Some((id, fact)) => get_or_create(&mut timelines, id).about.add(fact),
                    None if KeySwitch::of_name(&listed.name).is_some() => {}
                    None => unknown += 1,
                },
            }
        }

        // Like a heartbeat, a branch point proves that the parent timeline reached that entry.
        let branches: Vec<_> =
            timelines.values().filter_map(|child| Some((child.id, child.parent()?))).collect();
        for (child, branch) in branches {
            if let Some(parent) = timelines.get_mut(&branch.timeline)
                && parent.is_parent(child, branch)
                && parent.end().index < branch.at.index
            {
                parent.about.add(Fact::Heartbeat(branch.at));
            }
        }

        for timeline in timelines.values_mut() {
            timeline.snapshots.sort_by_key(|name| (name.at.index, name.at.time));
            timeline.deltas.sort_by_key(|name| (name.end.index, name.number));
        }

        let (timelines, mut empty): (_, Vec<_>) =
            timelines.into_values().partition(|timeline| timeline.links().next().is_some());
        // A timeline with nothing but claims remains when two clusters both claimed it and both backed off.
        empty.retain(|Timeline { about, .. }| {
            about.claims.is_empty() || about.history.is_some() || about.parent.is_some()
        });
        let last_switch = listing.iter().filter_map(|listed| KeySwitch::of_name(&listed.name)).max();
        Self { timelines, unknown, empty, current_key: last_switch.map(|switch| switch.key) }
    }

    /// Records the reader's wall-clock time `now` in each timeline, as an upper bound on when its entries were
    /// committed.
    pub(crate) fn listed_at(mut self, now: UnixMillis) -> Self {
        for timeline in self.timelines.iter_mut().chain(&mut self.empty) {
            timeline.about.clocks.listed_at = Some(now);
        }
        self
    }

    /// Returns all timelines, including those that have no snapshot or delta.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Timeline> + Clone {
        self.timelines.iter().chain(&self.empty)
    }

    /// Returns the newest timeline that has a snapshot. It may belong to a test restore instead of the live cluster:
    /// see [`Catalog::candidates`].
    pub fn newest(&self) -> Option<&Timeline> {
        self.timelines.iter().rfind(|timeline| !timeline.snapshots.is_empty())
    }
}

/// Returns the timeline `id` of `timelines`, after adding an empty one if it is missing.
fn get_or_create(timelines: &mut BTreeMap<TimelineId, Timeline>, id: TimelineId) -> &mut Timeline {
    timelines.entry(id).or_insert_with(|| Timeline::new(id))
}

impl Timeline {
    pub(crate) fn new(id: TimelineId) -> Self {
        Self { id, snapshots: Vec::new(), deltas: Vec::new(), about: About::default(), verified: Vec::new() }
    }

    /// Returns where this timeline branched from its parent. Returns `None` if the cluster was bootstrapped or restored
    /// from a snapshot file, or if release 0.3 began the timeline.
    pub fn parent(&self) -> Option<Parent> {
        self.about.parent
    }

    /// Returns whether the parent that the timeline `child` has recorded in `branch` is this timeline, and not a
    /// timeline of the same name in another archive.
    pub(super) fn is_parent(&self, child: TimelineId, branch: Parent) -> bool {
        // A timeline begun by release 0.3 has no claim, and gets its history id only with the upgrade.
        let was_anonymous = branch.history.is_none() && self.about.claims.is_empty();
        self.id == branch.timeline
            && (self.about.history == branch.history || was_anonymous)
            && self.id.number < child.number
    }

    /// Returns the last known point of the timeline's cluster, whether or not it can be restored. While the cluster is
    /// idle, heartbeats advance the time of that point.
    pub fn end(&self) -> Point {
        let Some(last) = self.points().max_by_key(|point| (point.index, point.time)) else {
            return self.beginning();
        };
        match self.about.heartbeats.last() {
            Some(heartbeat) if heartbeat.index == last.index => *heartbeat,
            Some(_) | None => last,
        }
    }

    /// Returns the revision and time with which the timeline began according to its branch point, or zeros if it has no
    /// parent.
    fn beginning(&self) -> Point {
        let Some(Parent { at, bump, since, .. }) = self.parent() else { return Point::default() };
        let revision = Revision(at.revision.0.saturating_add_unsigned(bump));
        Point { index: Index(0), revision, time: since }
    }

    pub(super) fn points(&self) -> impl Iterator<Item = Point> {
        let snapshots = self.snapshots.iter().map(|name| name.at);
        let deltas = self.deltas.iter().map(|name| name.end);
        let heartbeats = self.about.heartbeats.iter().copied();
        snapshots.chain(deltas).chain(heartbeats)
    }

    /// Returns the links (entry index and digest) that appear in the names of the timeline's deltas and snapshots.
    pub(super) fn links(&self) -> impl Iterator<Item = Link> {
        let deltas = self.deltas.iter().flat_map(|name| [name.after, name.link()]);
        deltas.chain(self.snapshots.iter().map(SnapshotName::link))
    }

    /// Returns an index for which the object names give two different entry digests, if there is one. It proves that
    /// two clusters have written to this timeline.
    pub(crate) fn conflict(&self) -> Option<Index> {
        let mut digests = BTreeMap::new();
        for link in self.links() {
            let first_digest = *digests.entry(link.index).or_insert(link.digest);
            if first_digest != link.digest {
                return Some(link.index);
            }
        }
        None
    }

    /// Returns the ranges of the timeline that can be restored, the oldest first.
    pub fn chains(&self) -> Vec<Chain> {
        let mut chains = Vec::new();
        for (snapshot, path) in self.paths() {
            let to = path.last().map_or(snapshot.at, |last| last.end);
            chains.push(Chain { from: snapshot.at, to, gap: self.gap_after(to.index) });
        }
        chains
    }

    /// Returns, for each restorable range (chain) of the timeline, its oldest snapshot and the deltas that follow that
    /// snapshot.
    pub(super) fn paths(&self) -> Vec<(SnapshotName, Vec<DeltaName>)> {
        let mut paths = Vec::new();
        let mut reached = None;
        for snapshot in &self.snapshots {
            let is_within_previous_chain = reached.is_some_and(|index| snapshot.at.index <= index);
            if is_within_previous_chain {
                continue;
            }
            let path = self.path(snapshot.link());
            let end = path.last().map_or(snapshot.at, |last| last.end);
            reached = Some(end.index);
            paths.push((*snapshot, path));
        }
        paths
    }

    /// Returns a copy of the timeline without the named snapshots and deltas, such as those found to be damaged.
    pub fn without<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Self {
        let mut rest = self.clone();
        for name in names {
            // An object's name does not contain its size, so the sizes are left out of the comparison.
            match Object::parse(name, 0) {
                Some(Object::Delta(gone)) => {
                    rest.deltas.retain(|name| DeltaName { bytes: 0, ..*name } != gone)
                }
                Some(Object::Snapshot(gone)) => {
                    rest.snapshots.retain(|name| SnapshotName { bytes: 0, ..*name } != gone);
                }
                Some(Object::Timeline(_) | Object::Verified(_)) | None => {}
            }
        }
        rest
    }

    /// Returns a copy of the timeline without the snapshots and deltas that `keys` can't read.
    pub(crate) fn readable_with(&self, keys: &BackupKeys) -> Self {
        let mut rest = self.clone();
        rest.snapshots.retain(|name| keys.can_read(name.key));
        rest.deltas.retain(|name| keys.can_read(name.key));
        rest
    }

    /// Returns a copy of the timeline without the snapshots after `index`, so that a restore has to replay all entries
    /// after `index`.
    pub(crate) fn starting_by(&self, index: Index) -> Self {
        let mut rest = self.clone();
        rest.snapshots.retain(|name| name.at.index <= index);
        rest
    }

    /// Returns the snapshots that are missing from the beginning of the timeline, although their `.verified` markers
    /// and their deltas remain. Retention never causes this, because it removes a snapshot's marker first.
    pub(crate) fn lost_snapshots(&self) -> impl Iterator<Item = &SnapshotName> {
        self.verified.iter().filter(|name| {
            let Some(first_delta) = self.deltas.first() else { return false };
            let Some(first_snapshot) = self.snapshots.first() else { return false };
            (first_delta.end.index..first_snapshot.at.index).contains(&name.at.index)
        })
    }

    /// Returns the total size of the timeline's snapshots and deltas, in bytes.
    pub fn bytes(&self) -> u64 {
        let snapshot_bytes: u64 = self.snapshots.iter().map(|name| name.bytes).sum();
        let delta_bytes: u64 = self.deltas.iter().map(|name| name.bytes).sum();
        snapshot_bytes + delta_bytes
    }

    /// Returns the sequence of deltas that reaches furthest from the entry `from`. The first delta may begin before
    /// `from`; each later one begins exactly where its predecessor ends, so two histories are never spliced.
    pub(crate) fn path(&self, from: Link) -> Vec<DeltaName> {
        let first_later = self.deltas.partition_point(|name| name.end.index <= from.index);

        // For each entry that can be reached from `from`, the first delta that ends there.
        let mut reached: BTreeMap<Link, DeltaName> = BTreeMap::new();
        for name in &self.deltas[first_later..] {
            let can_be_first = name.after == from || name.after.index < from.index;
            if can_be_first || reached.contains_key(&name.after) {
                reached.entry(name.link()).or_insert(*name);
            }
        }

        // Walk back from the furthest entry.
        let mut path = Vec::new();
        let mut next = reached.values().next_back();
        while let Some(name) = next {
            path.push(*name);
            next = reached.get(&name.after);
        }
        path.reverse();
        path
    }

    /// Returns the entries that are missing after a chain that ends at index `end`, or `None` if the timeline shows
    /// nothing later.
    pub(super) fn gap_after(&self, end: Index) -> Option<Gap> {
        let deltas = self.deltas.iter().filter(|name| name.end.index > end).map(|name| name.after.index);
        let snapshots = self.snapshots.iter().map(|name| name.at.index).filter(|index| *index > end);
        let heartbeat = self.about.heartbeats.last().map(|at| at.index).filter(|index| *index > end);
        let last = deltas.chain(snapshots).min().or(heartbeat)?;
        Some(Gap { first: end.next(), last: last.max(end.next()) })
    }
}
