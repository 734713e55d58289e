//! Decides which timeline a restore target refers to, and which revision the restored cluster should begin with. It
//! works on the `Catalog`, for the commands that read an archive.
//!
//! An archive can't distinguish a test restore from the cluster that has replaced a lost one: in both cases a timeline
//! branches, and its parent may receive no further writes. So no timeline is preferred for its number or its age.

use super::{
    about::Parent,
    catalog::{Catalog, Timeline},
    clocks::SKEW_MS,
    dating::Dates,
    names::TimelineId,
    point::{Link, Point, Target, UnixMillis},
};
use crate::{node::HistoryId, types::Revision};

/// The most revisions that a cluster is assumed to have created after the archived end of its timeline.
const REVISIONS_UNSEEN_MAX: i64 = 500_000_000;

/// An automatic revision bump is a multiple of this, so that it stays the same while the old cluster still writes.
/// Members that were restored to different revisions then also begin at different revisions, which keeps them from
/// forming a cluster.
const BUMP_STEP: u64 = 1_000_000_000;

/// The values with which a running cluster identifies the timeline that it writes, so that a command can find it in an
/// archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ownership {
    pub timeline: TimelineId,
    pub history: Option<HistoryId>,
    /// The index and digest of an entry in the cluster's log at which an archived delta ends.
    pub link: Link,
}

impl Catalog {
    /// Returns the timelines that `target` may refer to. Unless there is exactly one, the operator has to choose.
    pub fn candidates(&self, target: Target) -> Vec<&Timeline> {
        let begun = self.all().filter(|timeline| self.had_begun(timeline, target));
        let within_reach: Vec<_> = begun.clone().filter(|timeline| timeline.may_reach(target)).collect();
        if within_reach.is_empty() { begun.collect() } else { within_reach }
    }

    /// Returns whether `timeline` may have branched from its parent by `target`. True if the archive has no such
    /// parent.
    fn had_begun(&self, timeline: &Timeline, target: Target) -> bool {
        let Some((_, branch)) = self.parent_of(timeline) else { return true };
        match target {
            Target::Revision(revision) => {
                let first_own_revision = branch.at.revision.0.saturating_add_unsigned(branch.bump.max(1));
                revision.0 >= first_own_revision
            }
            Target::Time(time) => timeline.may_exist(time, branch),
            Target::End | Target::Index(_) => true,
        }
    }

    /// Returns the timeline to restore `target` from, and the target to use there. That is `timeline` itself, or one of
    /// its ancestors if `target` lies before the branch point.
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

    /// Returns the parent timeline and the equivalent target in it, for use if `timeline` is damaged. Returns `None`
    /// unless `target` is the revision of the branch point, which both timelines contain.
    pub fn fallback(&self, timeline: &Timeline, target: Target) -> Option<(&Timeline, Target)> {
        let (ancestor, Parent { at, .. }) = self.parent_of(timeline)?;
        if target != Target::Revision(at.revision) {
            return None;
        }
        Some((ancestor, Target::Index(at.index)))
    }

    fn parent_of(&self, child: &Timeline) -> Option<(&Timeline, Parent)> {
        let branch = child.parent()?;
        let parent = self.timelines.iter().find(|timeline| timeline.is_parent(child.id, branch))?;
        Some((parent, branch))
    }

    /// Returns the timeline that the running cluster `owner` writes, if this archive has it. The entry link or the
    /// history id must match as well as the name, because another archive may have a timeline of the same name.
    pub(crate) fn owned(&self, owner: Ownership) -> Option<&Timeline> {
        let timeline = self.timelines.iter().find(|timeline| timeline.id == owner.timeline)?;
        let is_older_copy = owner.history.is_some()
            && timeline.about.history == owner.history
            && timeline.end().index < owner.link.index;
        if is_older_copy || timeline.links().any(|link| link == owner.link) { Some(timeline) } else { None }
    }

    /// Returns the highest revision that any timeline in the archive has reached.
    pub fn highest_revision(&self) -> Revision {
        self.all().map(|timeline| timeline.end().revision).max().unwrap_or_default()
    }

    /// Returns the amount to add to the revision `restored`, so that the result is above every revision that a client
    /// may have seen.
    pub fn safe_bump(&self, restored: Revision) -> u64 {
        let seen = self.highest_revision().max(restored).0.saturating_add(REVISIONS_UNSEEN_MAX);
        // A timeline of which only the name is left may itself have begun with such a bump.
        let unknown = self.empty.iter().filter(|timeline| timeline.end() == Point::default()).count() as u64;
        seen.abs_diff(restored.0).next_multiple_of(BUMP_STEP) + unknown * BUMP_STEP
    }
}

impl Timeline {
    /// Returns the `Parent` record for a child timeline that branches from this timeline at the point `at`.
    pub(crate) fn branch(&self, at: Point, bump: u64, since: UnixMillis) -> Parent {
        Parent { timeline: self.id, at, bump, since, history: self.about.history }
    }

    /// Returns whether the timeline's cluster may have reached `target`, possibly after the archived end of the
    /// timeline.
    fn may_reach(&self, target: Target) -> bool {
        match target {
            Target::Revision(revision) => {
                revision.0.saturating_sub(self.end().revision.0) < REVISIONS_UNSEEN_MAX
            }
            Target::End | Target::Time(_) | Target::Index(_) => true,
        }
    }

    /// Returns whether the timeline's first snapshot is certainly at or before `target`.
    fn begins_by(&self, target: Target) -> bool {
        match target {
            Target::Time(time) => Dates::of(self).place(time).before.is_some(),
            Target::End | Target::Revision(_) | Target::Index(_) => {
                self.snapshots.first().is_some_and(|snapshot| target.includes(snapshot.at))
            }
        }
    }

    /// Returns whether `time` lies before `point` in this timeline. The order of the log must agree with the
    /// timestamps, because the time of `point` may come from a wrong clock.
    fn has_before(&self, time: UnixMillis, point: Point) -> bool {
        let placement = Dates::of(self).place(time);
        let log_agrees = placement.before.is_none_or(|before| before.index < point.index);
        let unread_delta_agrees = placement
            .unread
            .is_none_or(|delta| delta.end.index <= point.index || delta.end.time >= point.time);
        time < point.time && log_agrees && unread_delta_agrees
    }

    /// Returns the branch point if this timeline has the same history id as its parent, which means that a copy of the
    /// same data directories continued the parent timeline.
    pub(crate) fn branch_from_copy(&self) -> Option<Parent> {
        self.parent().filter(|parent| parent.history.is_some() && parent.history == self.about.history)
    }

    /// Returns whether the timeline's cluster may have existed at `time`. If the cluster's clock is unreliable, only
    /// the time of the branch point bounds when it began.
    fn may_exist(&self, time: UnixMillis, branch: Parent) -> bool {
        let first_seen = self.points().map(|point| point.time).fold(branch.since, UnixMillis::min);
        if time >= first_seen {
            return true;
        }
        if time < branch.at.time {
            return false;
        }
        let is_in_future = self.about.clocks.listed_at.is_some_and(|now| self.end().time.0 > now.0 + SKEW_MS);
        is_in_future || Dates::of(self).may_begin_earlier()
    }
}
