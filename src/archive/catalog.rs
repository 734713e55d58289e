//! What an archive holds and what can be restored from it, according to the names of its objects.

use std::collections::BTreeMap;

use super::{
    about::{About, Fact, Parent},
    names::{DeltaName, Object, SnapshotName, TimelineId},
    point::{Link, Point, UnixMillis},
    store::{ArchiveStore, Listed, PAGE_MAX},
};
use crate::{
    error::Fault,
    types::{Index, Revision},
};

/// The timelines of an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Catalog {
    /// Those that have a snapshot or a delta, the oldest first.
    pub timelines: Vec<Timeline>,
    /// How many objects have names that no member would write. They are ignored.
    pub unknown: usize,
    /// Timelines that a cluster has begun, and whose data were never written or are gone.
    pub(crate) empty: Vec<Timeline>,
}

/// The history of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timeline {
    /// Its name.
    pub id: TimelineId,
    /// Its full snapshots, by index.
    pub snapshots: Vec<SnapshotName>,
    /// Its deltas, by their last index.
    pub deltas: Vec<DeltaName>,
    pub(crate) about: About,
    /// The snapshots that were once read back.
    verified: Vec<SnapshotName>,
}

/// A span in which each moment can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Chain {
    /// Its oldest snapshot's moment.
    pub from: Point,
    /// Its last moment.
    pub to: Point,
    /// What is missing after it; None at the end of the timeline.
    pub gap: Option<Gap>,
}

/// Entries that the archive lacks, though it has later ones or a later heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gap {
    /// The first entry that is missing.
    pub first: Index,
    /// The last one.
    pub last: Index,
}

impl Catalog {
    /// Lists the whole archive.
    pub async fn read(store: &dyn ArchiveStore) -> Result<Self, Fault> {
        let mut all: Vec<Listed> = Vec::new();
        loop {
            let after = all.last().map_or("", |last| &last.name);
            let page = store.list("", after, PAGE_MAX).await.map_err(|e| Fault::io("list the archive", e))?;
            let more = page.len() >= PAGE_MAX;
            all.extend(page);
            if !more {
                return Ok(Self::of(&all));
            }
        }
    }

    /// The catalog of a listing in any order.
    pub fn of(listing: &[Listed]) -> Self {
        let (mut timelines, mut unknown) = (BTreeMap::new(), 0);
        let new = |id: &TimelineId| Timeline::new(*id);
        for listed in listing {
            match Object::parse(&listed.name, listed.bytes) {
                Some(Object::Delta(name)) => {
                    timelines.entry(name.timeline).or_insert_with_key(new).deltas.push(name)
                }
                Some(Object::Snapshot(name)) => {
                    timelines.entry(name.timeline).or_insert_with_key(new).snapshots.push(name);
                }
                Some(Object::Timeline(id)) => _ = timelines.entry(id).or_insert_with_key(new),
                Some(Object::Verified(name)) => {
                    timelines.entry(name.timeline).or_insert_with_key(new).verified.push(name)
                }
                None => match Fact::of_name(&listed.name) {
                    Some((id, fact)) => timelines.entry(id).or_insert_with_key(new).about.add(fact),
                    None => unknown += 1,
                },
            }
        }
        // A branch shows how far its parent has reached, as a heartbeat does.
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
        // Claims alone are left where two clusters have given way to each other.
        empty.retain(|Timeline { about, .. }| {
            about.claims.is_empty() || about.history.is_some() || about.parent.is_some()
        });
        Self { timelines, unknown, empty }
    }

    /// Adds the reader's clock as a witness: nothing in the archive can be later than `now`.
    pub(crate) fn listed_at(mut self, now: UnixMillis) -> Self {
        for timeline in self.timelines.iter_mut().chain(&mut self.empty) {
            timeline.about.clocks.listed_at = Some(now);
        }
        self
    }

    /// The timelines with the empty ones.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Timeline> + Clone {
        self.timelines.iter().chain(&self.empty)
    }

    /// The newest timeline that has a snapshot. It may be that of a drill: see [`Catalog::candidates`].
    pub fn newest(&self) -> Option<&Timeline> {
        self.timelines.iter().rfind(|timeline| !timeline.snapshots.is_empty())
    }
}

impl Timeline {
    pub(crate) fn new(id: TimelineId) -> Self {
        Self { id, snapshots: Vec::new(), deltas: Vec::new(), about: About::default(), verified: Vec::new() }
    }

    /// Where it branched. None for a cluster that was bootstrapped, restored from a file, or begun by release 3.
    pub fn parent(&self) -> Option<Parent> {
        self.about.parent
    }

    /// Whether `branch`, which `child` has recorded, means this timeline and not a namesake in another archive.
    pub(super) fn is_parent(&self, child: TimelineId, branch: Parent) -> bool {
        // A timeline of release 3 has no claim, and gains its identity with the upgrade.
        let was_anonymous = branch.history.is_none() && self.about.claims.is_empty();
        self.id == branch.timeline
            && (self.about.history == branch.history || was_anonymous)
            && self.id.number < child.number
    }

    /// The last that is known of its cluster, whether or not that can be restored. While the cluster is idle, the time goes on.
    pub fn end(&self) -> Point {
        let beginning = |Parent { at, bump, since, .. }| Point {
            index: Index(0),
            revision: Revision(at.revision.0.saturating_add_unsigned(bump)),
            time: since,
        };
        let last = self.points().max_by_key(|point| (point.index, point.time));
        let last = last.or(self.parent().map(beginning)).unwrap_or_default();
        self.about
            .heartbeats
            .last()
            .copied()
            .filter(|heartbeat| heartbeat.index == last.index)
            .unwrap_or(last)
    }

    pub(super) fn points(&self) -> impl Iterator<Item = Point> {
        let snapshots = self.snapshots.iter().map(|name| name.at);
        snapshots.chain(self.deltas.iter().map(|name| name.end)).chain(self.about.heartbeats.iter().copied())
    }

    /// The entries that the names of its objects identify.
    pub(super) fn links(&self) -> impl Iterator<Item = Link> {
        let deltas = self.deltas.iter().flat_map(|name| [name.after, name.link()]);
        deltas.chain(self.snapshots.iter().map(SnapshotName::link))
    }

    /// An index for which the names have two different entries: two clusters have written to this timeline.
    pub(crate) fn conflict(&self) -> Option<Index> {
        let mut digests = BTreeMap::new();
        let differs = |link: &Link| *digests.entry(link.index).or_insert(link.digest) != link.digest;
        self.links().find(differs).map(|link| link.index)
    }

    /// What can be restored, the oldest span first.
    pub fn chains(&self) -> Vec<Chain> {
        let chain = |(snapshot, path): (SnapshotName, Vec<DeltaName>)| {
            let to = path.last().map_or(snapshot.at, |last| last.end);
            Chain { from: snapshot.at, to, gap: self.gap_after(to.index) }
        };
        self.paths().into_iter().map(chain).collect()
    }

    /// Each chain's oldest snapshot, and its deltas.
    pub(super) fn paths(&self) -> Vec<(SnapshotName, Vec<DeltaName>)> {
        let (mut paths, mut reached) = (Vec::new(), None);
        for snapshot in &self.snapshots {
            if reached < Some(snapshot.at.index) {
                let path = self.path(snapshot.link());
                reached = Some(path.last().map_or(snapshot.at, |last| last.end).index);
                paths.push((*snapshot, path));
            }
        }
        paths
    }

    /// The same without some objects, such as those that are damaged.
    pub fn without<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Self {
        let mut rest = self.clone();
        for name in names {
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

    /// The same without the snapshots after `index`, so that a restore replays all entries from there on.
    pub(crate) fn starting_by(&self, index: Index) -> Self {
        let mut rest = self.clone();
        rest.snapshots.retain(|name| name.at.index <= index);
        rest
    }

    /// The snapshots that are gone from the timeline's beginning, though their deltas are there. The retention leaves
    /// none of these, because it removes a snapshot's marker first.
    pub(crate) fn lost_snapshots(&self) -> impl Iterator<Item = &SnapshotName> {
        let firsts = self.deltas.first().zip(self.snapshots.first());
        self.verified.iter().filter(move |name| {
            firsts.is_some_and(|(delta, snapshot)| {
                (delta.end.index..snapshot.at.index).contains(&name.at.index)
            })
        })
    }

    /// The bytes of all its objects.
    pub fn bytes(&self) -> u64 {
        self.snapshots.iter().map(|name| name.bytes).chain(self.deltas.iter().map(|name| name.bytes)).sum()
    }

    /// The deltas that lead furthest from an entry. The first may begin before it; each other one follows its predecessor
    /// exactly, so two histories are never spliced.
    pub(crate) fn path(&self, from: Link) -> Vec<DeltaName> {
        let later = &self.deltas[self.deltas.partition_point(|name| name.end.index <= from.index)..];
        let mut reached: BTreeMap<Link, DeltaName> = BTreeMap::new();
        for name in later {
            if name.after == from || name.after.index < from.index || reached.contains_key(&name.after) {
                reached.entry(name.link()).or_insert(*name);
            }
        }
        let last = reached.values().next_back();
        let mut path: Vec<DeltaName> =
            std::iter::successors(last, |name| reached.get(&name.after)).copied().collect();
        path.reverse();
        path
    }

    /// What is missing after the end of a path.
    pub(super) fn gap_after(&self, end: Index) -> Option<Gap> {
        let deltas = self.deltas.iter().filter(|name| name.end.index > end).map(|name| name.after.index);
        let snapshots = self.snapshots.iter().map(|name| name.at.index).filter(|index| *index > end);
        let heartbeat = self.about.heartbeats.last().map(|at| at.index).filter(|index| *index > end);
        let last = deltas.chain(snapshots).min().or(heartbeat)?;
        Some(Gap { first: end.next(), last: last.max(end.next()) })
    }
}
