//! What an archive records about a timeline: whose history it is, where it branched, and when its cluster was last seen.
//!
//! Each fact is the name of an object in `TIMELINE/about/`, so a listing has them all. That directory is listed before the
//! deltas, so a heartbeat in a listing is never ahead of them.

use std::{collections::BTreeMap, fmt, io};

use super::{
    names::{TimelineId, link, number},
    point::{Link, Point, UnixMillis},
};
use crate::{
    node::HistoryId,
    storage::{Disk, OpenMode, Paths, StagedFile, read_all},
    types::{Index, NodeId, Revision},
};

/// The file in which a restore passes the [`Parent`] to its member.
const PARENT_FILE: &str = "kontiki-parent";

/// Where a timeline branched from another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Parent {
    /// The other timeline. It may be in another archive.
    pub timeline: TimelineId,
    /// The last moment that the two are known to share.
    pub at: Point,
    /// What the restore added to the revision.
    pub bump: u64,
    /// The new history did not exist before this time.
    pub since: UnixMillis,
    /// Tells the parent from a timeline of the same name in another archive.
    pub(crate) history: Option<HistoryId>,
}

impl Parent {
    /// Stores the parent in a member's data directory.
    pub(crate) fn write(self, disk: &impl Disk, paths: &Paths) -> io::Result<()> {
        StagedFile::replace(disk, &paths.member, PARENT_FILE, format!("{}\n", Fact::Parent(self)).as_bytes())
    }

    /// None unless the member was restored from an archive.
    pub(crate) fn read(disk: &impl Disk, paths: &Paths) -> Option<Self> {
        let bytes = read_all(&disk.open(&paths.member.join(PARENT_FILE), OpenMode::Read).ok()?).ok()?;
        let fact = Fact::parse(str::from_utf8(&bytes).ok()?.strip_suffix('\n')?)?;
        if let Fact::Parent(parent) = fact { Some(parent) } else { None }
    }
}

/// A member's evidence that some revisions have wrong times: its clock was set after it had dated them, or differs from
/// the clock that has. Which of the two readings is right is not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockError {
    pub witness: NodeId,
    pub from: Revision,
    pub until: Revision,
    /// What the witness would add to their times.
    pub behind_ms: i64,
}

impl ClockError {
    /// `until` of an error that lasts. A second fact ends it.
    pub const OPEN: Revision = Revision(i64::MAX);
}

/// One object in `about/`. It is shown as its file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fact {
    /// The cluster that has this entry wants to begin the timeline.
    Claim(Link),
    History(HistoryId),
    Parent(Parent),
    Clock(ClockError),
    /// At this time, the cluster had a quorum and no change after this entry.
    Heartbeat(Point),
    /// The cluster had keys of the v2 API, which the archive lacks.
    V2Keys,
}

impl Fact {
    /// The object's whole name.
    pub fn name_in(self, timeline: TimelineId) -> String {
        format!("{}/{self}", timeline.about_dir())
    }

    /// The reverse of [`Self::name_in`].
    pub fn of_name(name: &str) -> Option<(TimelineId, Self)> {
        let (timeline, file) = name.split_once("/about/")?;
        let (timeline, fact) = (timeline.parse().ok()?, Self::parse(file)?);
        (fact.name_in(timeline) == name).then_some((timeline, fact))
    }

    fn parse(file: &str) -> Option<Self> {
        let point = |index: &str, revision: &str, time: &str| {
            let revision = Revision(revision.strip_prefix('r')?.parse().ok()?);
            Some(Point { index: Index(number(index)?), revision, time: UnixMillis::from_compact(time)? })
        };
        Some(match file.split('_').collect::<Vec<_>>()[..] {
            ["claim", entry] => Self::Claim(link(entry)?),
            ["history", id] => Self::History(HistoryId::parse(id)?),
            ["parent", timeline, history, index, revision, time, bump, since] => Self::Parent(Parent {
                timeline: timeline.parse().ok()?,
                history: HistoryId::parse(history),
                at: point(index, revision, time)?,
                bump: bump.parse().ok()?,
                since: UnixMillis::from_compact(since)?,
            }),
            ["heartbeat", index, revision, time] => Self::Heartbeat(point(index, revision, time)?),
            ["clock", witness, from, until, behind_ms] => Self::Clock(ClockError {
                witness: witness.parse().ok()?,
                from: Revision(from.parse().ok()?),
                until: Revision(until.parse().ok()?),
                behind_ms: behind_ms.parse().ok()?,
            }),
            ["v2-keys"] => Self::V2Keys,
            _ => return None,
        })
    }
}

impl fmt::Display for Fact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let point = |at: Point| format!("{}_r{}_{}", at.index, at.revision, at.time.compact());
        match *self {
            Self::Claim(link) => write!(f, "claim_{}-{:016x}", link.index, link.digest),
            Self::History(id) => write!(f, "history_{id}"),
            Self::Parent(Parent { timeline, at, bump, since, history }) => {
                let history = history.map_or("unknown".into(), |id| id.to_string());
                write!(f, "parent_{timeline}_{history}_{}_{bump}_{}", point(at), since.compact())
            }
            Self::Heartbeat(at) => write!(f, "heartbeat_{}", point(at)),
            Self::Clock(ClockError { witness, from, until, behind_ms }) => {
                write!(f, "clock_{witness}_{from}_{until}_{behind_ms}")
            }
            Self::V2Keys => f.write_str("v2-keys"),
        }
    }
}

/// The facts of one timeline. Release 3 recorded none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct About {
    pub claims: Vec<Link>,
    pub history: Option<HistoryId>,
    pub parent: Option<Parent>,
    /// The newest last.
    pub heartbeats: Vec<Point>,
    pub has_v2_keys: bool,
    clock_errors: Vec<ClockError>,
}

impl About {
    /// Without the open ones that have ended.
    pub fn clock_errors(&self) -> impl Iterator<Item = ClockError> {
        let ends = |open: &ClockError, other: &ClockError| {
            other != open && ClockError { until: ClockError::OPEN, ..*other } == *open
        };
        self.clock_errors
            .iter()
            .copied()
            .filter(move |error| !self.clock_errors.iter().any(|other| ends(error, other)))
    }

    /// The most that a witness would add to the times at a revision. Steps forth and back cancel each other.
    pub fn behind_ms(&self, revision: Revision) -> i64 {
        let mut sums = BTreeMap::<NodeId, i64>::new();
        for error in self.clock_errors().filter(|error| (error.from..=error.until).contains(&revision)) {
            let sum = sums.entry(error.witness).or_default();
            *sum = sum.saturating_add(error.behind_ms);
        }
        sums.into_values().max_by_key(|sum| sum.unsigned_abs()).unwrap_or(0)
    }

    pub fn add(&mut self, fact: Fact) {
        match fact {
            Fact::Claim(link) => self.claims.push(link),
            Fact::History(id) => {
                self.history = self.history.filter(|known| known.forks > id.forks).or(Some(id))
            }
            // Each member of a cluster is restored at another time. The earliest one is listed first.
            Fact::Parent(parent) => self.parent = self.parent.or(Some(parent)),
            Fact::Heartbeat(at) => {
                self.heartbeats.push(at);
                self.heartbeats.sort_by_key(|at| (at.index, at.time));
            }
            Fact::Clock(error) => self.clock_errors.push(error),
            Fact::V2Keys => self.has_v2_keys = true,
        }
    }
}
