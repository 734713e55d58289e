//! What an archive records about a timeline: whose history it is, where it branched, and when its cluster was last seen.
//!
//! Each fact is the name of an object in `TIMELINE/about/`, so a listing has them all. That directory is listed before the
//! deltas, so a heartbeat in a listing is never ahead of them.

use std::{fmt, io};

use super::{
    clocks::{ClockSkew, ClockStep, Clocks},
    names::{TimelineId, link, number},
    point::{Link, Point, UnixMillis},
    store::Listed,
};
use crate::{
    node::HistoryId,
    storage::{Disk, OpenMode, Paths, StagedFile, read_all},
    types::{Index, Revision},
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

/// One object in `about/`. It is shown as its file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fact {
    /// The cluster that has this entry wants to begin the timeline.
    Claim(Link),
    History(HistoryId),
    Parent(Parent),
    Step(ClockStep),
    Skew(ClockSkew),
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

    /// The reverse of `Display`.
    pub fn parse(file: &str) -> Option<Self> {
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
            ["clock-step", member, after, nth, time, millis] => Self::Step(ClockStep {
                member: member.parse().ok()?,
                after: Index(number(after)?),
                number: number(nth)?,
                time: UnixMillis::from_compact(time)?,
                millis: millis.parse().ok()?,
            }),
            ["clock-skew", member, from, millis] => Self::Skew(ClockSkew {
                member: member.parse().ok()?,
                from: Index(number(from)?),
                millis: millis.parse().ok()?,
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
            Self::Step(ClockStep { member, after, number, time, millis }) => {
                write!(f, "clock-step_{member}_{after}_{number}_{}_{millis}", time.compact())
            }
            Self::Skew(ClockSkew { member, from, millis }) => {
                write!(f, "clock-skew_{member}_{from}_{millis}")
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
    pub clocks: Clocks,
}

impl About {
    /// The facts in a listing of one timeline.
    pub fn of(listing: &[Listed]) -> Self {
        let mut about = Self::default();
        listing.iter().filter_map(|listed| Fact::of_name(&listed.name)).for_each(|(_, fact)| about.add(fact));
        about
    }

    pub fn add(&mut self, fact: Fact) {
        match fact {
            Fact::Claim(link) => self.claims.push(link),
            Fact::History(id) => {
                self.history = self.history.filter(|known| known.forks > id.forks).or(Some(id))
            }
            // Each member of a cluster is restored at another time, and by mistake perhaps to another moment.
            Fact::Parent(parent) => {
                self.parent =
                    self.parent.into_iter().chain([parent]).min_by_key(|one| (one.at.index, one.since))
            }
            Fact::Heartbeat(at) => {
                self.heartbeats.push(at);
                self.heartbeats.sort_by_key(|at| (at.index, at.time));
            }
            Fact::Step(step) => self.clocks.add_step(step),
            Fact::Skew(skew) => self.clocks.add_skew(skew),
            Fact::V2Keys => self.has_v2_keys = true,
        }
    }
}
