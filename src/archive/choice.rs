//! Which timeline a restore means, and which revision the new cluster should begin with.
//!
//! An archive can't tell a drill from the cluster that has replaced a lost one: in both cases a timeline branches, and its
//! parent may be silent afterwards. So no timeline is preferred for its number or its age.

use super::{
    about::Parent,
    catalog::{Catalog, Timeline},
    clocks::SKEW_MS,
    dating::Dates,
    names::TimelineId,
    point::{Link, Point, Target, UnixMillis},
};
use crate::{node::HistoryId, types::Revision};

/// A cluster is not expected to have gone on for more revisions than this beyond the end of its timeline.
const REVISIONS_UNSEEN_MAX: i64 = 500_000_000;

/// A computed bump is a multiple of this, so that it stays the same while the old cluster still writes. Members that were
/// restored to different revisions then begin at different ones, which keeps them apart.
const BUMP_STEP: u64 = 1_000_000_000;

/// How a running cluster identifies the timeline that it writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ownership {
    pub timeline: TimelineId,
    pub history: Option<HistoryId>,
    /// An entry of the cluster's log at which a delta ends.
    pub link: Link,
}

impl Catalog {
    /// The timelines that `target` may refer to. Unless there is exactly one, the operator has to choose.
    pub fn candidates(&self, target: Target) -> Vec<&Timeline> {
        let had_begun = |timeline: &&Timeline| match (self.parent_of(timeline), target) {
            (Some((_, parent)), Target::Revision(revision)) => {
                revision.0 >= parent.at.revision.0.saturating_add_unsigned(parent.bump.max(1))
            }
            (Some((_, parent)), Target::Time(time)) => timeline.may_exist(time, parent),
            (None, _) | (_, Target::End | Target::Index(_)) => true,
        };
        let may_reach = |timeline: &&Timeline| match target {
            Target::Revision(revision) => {
                revision.0.saturating_sub(timeline.end().revision.0) < REVISIONS_UNSEEN_MAX
            }
            Target::End | Target::Time(_) | Target::Index(_) => true,
        };
        let begun = self.all().filter(had_begun);
        let near: Vec<_> = begun.clone().filter(may_reach).collect();
        if near.is_empty() { begun.collect() } else { near }
    }

    /// Where the history of `timeline` has `target`: in the timeline itself, or in an ancestor before the branch.
    pub fn trace<'a>(&'a self, mut timeline: &'a Timeline, target: Target) -> (&'a Timeline, Target) {
        while let Some((ancestor, Parent { at, .. })) = self.parent_of(timeline)
            && !timeline.begins_by(target)
        {
            match target {
                Target::Revision(revision) if revision == at.revision => {
                    return (ancestor, Target::Index(at.index));
                }
                Target::Revision(revision) if revision < at.revision => timeline = ancestor,
                Target::Time(time) if ancestor.has_before(time, at) => timeline = ancestor,
                Target::End | Target::Revision(_) | Target::Time(_) | Target::Index(_) => break,
            }
        }
        (timeline, target)
    }

    /// Where else `target` is if `timeline` is damaged: the revision of a branch is in the parent, too.
    pub fn fallback(&self, timeline: &Timeline, target: Target) -> Option<(&Timeline, Target)> {
        let (ancestor, Parent { at, .. }) = self.parent_of(timeline)?;
        (target == Target::Revision(at.revision)).then_some((ancestor, Target::Index(at.index)))
    }

    fn parent_of(&self, child: &Timeline) -> Option<(&Timeline, Parent)> {
        let branch = child.parent()?;
        Some((self.timelines.iter().find(|one| one.is_parent(child.id, branch))?, branch))
    }

    /// The timeline of a running cluster. Its name alone proves nothing: another archive may have the same.
    pub(crate) fn owned(&self, owner: Ownership) -> Option<&Timeline> {
        let timeline = self.timelines.iter().find(|timeline| timeline.id == owner.timeline)?;
        let is_older_copy = owner.history.is_some()
            && timeline.about.history == owner.history
            && timeline.end().index < owner.link.index;
        (is_older_copy || timeline.links().any(|link| link == owner.link)).then_some(timeline)
    }

    /// The highest revision of all timelines.
    pub fn highest_revision(&self) -> Revision {
        self.all().map(|timeline| timeline.end().revision).max().unwrap_or_default()
    }

    /// What to add to the revision `restored`, so that no client has seen the result or a later revision.
    pub fn safe_bump(&self, restored: Revision) -> u64 {
        let seen = self.highest_revision().max(restored).0.saturating_add(REVISIONS_UNSEEN_MAX);
        // A timeline of which only the name is left may have begun with such a bump.
        let unknown = self.empty.iter().filter(|timeline| timeline.end() == Point::default()).count() as u64;
        seen.abs_diff(restored.0).next_multiple_of(BUMP_STEP) + unknown * BUMP_STEP
    }
}

impl Timeline {
    /// The parent of a history that leaves this timeline `at` a moment.
    pub(crate) fn branch(&self, at: Point, bump: u64, since: UnixMillis) -> Parent {
        Parent { timeline: self.id, at, bump, since, history: self.about.history }
    }

    /// Whether the first snapshot is certainly not after `target`.
    fn begins_by(&self, target: Target) -> bool {
        match target {
            Target::Time(time) => Dates::of(self).place(time).before.is_some(),
            Target::End | Target::Revision(_) | Target::Index(_) => {
                self.snapshots.first().is_some_and(|snapshot| target.includes(snapshot.at))
            }
        }
    }

    /// Whether `time` lies before `point`. The order of the log must agree, as a wrong clock may have dated `point`.
    fn has_before(&self, time: UnixMillis, point: Point) -> bool {
        let placed = Dates::of(self).place(time);
        time < point.time
            && placed.before.is_none_or(|before| before.index < point.index)
            && placed
                .unread
                .is_none_or(|delta| delta.end.index <= point.index || delta.end.time >= point.time)
    }

    /// Where it left a timeline in which a copy of the same data directories has gone on.
    pub(crate) fn left_a_copy(&self) -> Option<Parent> {
        self.parent().filter(|parent| parent.history.is_some() && parent.history == self.about.history)
    }

    /// Whether the cluster may have existed at `time`. If its clock is in doubt, only the branch bounds its beginning.
    fn may_exist(&self, time: UnixMillis, branch: Parent) -> bool {
        let first = self.points().map(|point| point.time).fold(branch.since, UnixMillis::min);
        let is_in_future = self.about.clocks.listed_at.is_some_and(|now| self.end().time.0 > now.0 + SKEW_MS);
        time >= first || time >= branch.at.time && (is_in_future || Dates::of(self).may_begin_earlier())
    }
}
