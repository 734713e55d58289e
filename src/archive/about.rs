//! The metadata that an archive records about a timeline: its history id, where it branched, when its cluster was last
//! seen, and changes of its members' clocks. The archiver writes these facts, and the catalog collects them to plan a
//! restore.
//!
//! Each fact is encoded in the name of an object in `TIMELINE/about/`, so a listing is enough to read them all. That
//! directory is listed before the deltas, so a heartbeat in a listing is never ahead of the listed deltas.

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

/// The file in the member directory through which a restore passes the [`Parent`] to the restored member.
const PARENT_FILE: &str = "kontiki-parent";

/// The point at which a timeline branched from its parent timeline, as happens when a cluster is restored from an
/// archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Parent {
    /// The id of the parent timeline, which may be in another archive.
    pub timeline: TimelineId,
    /// The last point that the parent and the child timeline are known to share.
    pub at: Point,
    /// The amount that the restore added to the revision.
    pub bump: u64,
    /// The earliest time at which the child timeline's cluster can have existed, such as the time of the restore.
    pub since: UnixMillis,
    /// The history id of the parent timeline, if known. It distinguishes the parent from a timeline of the same name in
    /// another archive.
    pub(crate) history: Option<HistoryId>,
}

impl Parent {
    /// Writes this branch point to `PARENT_FILE` in a member's data directory, where the member's archiver finds it.
    pub(crate) fn write(self, disk: &impl Disk, paths: &Paths) -> io::Result<()> {
        StagedFile::replace(disk, &paths.member, PARENT_FILE, format!("{}\n", Fact::Parent(self)).as_bytes())
    }

    /// Reads the branch point from `PARENT_FILE` in a member's data directory. Returns `None` if the member was not
    /// restored from an archive, or the file is unreadable.
    pub(crate) fn read(disk: &impl Disk, paths: &Paths) -> Option<Self> {
        let file = disk.open(&paths.member.join(PARENT_FILE), OpenMode::Read).ok()?;
        let bytes = read_all(&file).ok()?;
        let line = str::from_utf8(&bytes).ok()?.strip_suffix('\n')?;
        if let Fact::Parent(parent) = Fact::parse(line)? { Some(parent) } else { None }
    }
}

/// One item of metadata about a timeline, stored as the name of an object in `TIMELINE/about/`. `Display` gives that
/// file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fact {
    /// A claim on the timeline: the cluster whose log contains this entry wants to begin it.
    Claim(Link),
    History(HistoryId),
    Parent(Parent),
    Step(ClockStep),
    Skew(ClockSkew),
    /// Records that at the point's time the cluster had a quorum, and had no change after the point's entry.
    Heartbeat(Point),
    /// Records that the cluster had keys of the v2 API, which an archive does not include.
    V2Keys,
}

impl Fact {
    /// Returns the full name of the object that records this fact for `timeline`.
    pub fn name_in(self, timeline: TimelineId) -> String {
        format!("{}/{self}", timeline.about_dir())
    }

    /// Parses a full object name, as produced by [`Self::name_in`], into a timeline and a fact. Returns `None` for any
    /// other name.
    pub fn of_name(name: &str) -> Option<(TimelineId, Self)> {
        let (timeline, file) = name.split_once("/about/")?;
        let timeline = timeline.parse().ok()?;
        let fact = Self::parse(file)?;
        // Parsing accepts other spellings too, such as a number with leading zeros.
        if fact.name_in(timeline) != name {
            return None;
        }
        Some((timeline, fact))
    }

    /// Parses the file name of an object in `TIMELINE/about/`, as produced by `Display`.
    pub fn parse(file: &str) -> Option<Self> {
        let parts: Vec<&str> = file.split('_').collect();
        let fact = match parts[..] {
            ["claim", entry] => Self::Claim(link(entry)?),
            ["history", id] => Self::History(HistoryId::parse(id)?),
            ["parent", timeline, history, index, revision, time, bump, since] => Self::Parent(Parent {
                timeline: timeline.parse().ok()?,
                history: HistoryId::parse(history),
                at: parse_point(index, revision, time)?,
                bump: bump.parse().ok()?,
                since: UnixMillis::from_compact(since)?,
            }),
            ["heartbeat", index, revision, time] => Self::Heartbeat(parse_point(index, revision, time)?),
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
        };
        Some(fact)
    }
}

/// Parses the three parts of a file name that [`format_point`] has written.
fn parse_point(index: &str, revision: &str, time: &str) -> Option<Point> {
    let index = Index(number(index)?);
    let revision = Revision(revision.strip_prefix('r')?.parse().ok()?);
    let time = UnixMillis::from_compact(time)?;
    Some(Point { index, revision, time })
}

/// Formats a point as it appears in the file name of a fact.
fn format_point(point: Point) -> String {
    format!("{}_r{}_{}", point.index, point.revision, point.time.compact())
}

impl fmt::Display for Fact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Claim(link) => write!(f, "claim_{}-{:016x}", link.index, link.digest),
            Self::History(id) => write!(f, "history_{id}"),
            Self::Parent(Parent { timeline, at, bump, since, history }) => {
                let history = history.map_or("unknown".into(), |id| id.to_string());
                write!(f, "parent_{timeline}_{history}_{}_{bump}_{}", format_point(at), since.compact())
            }
            Self::Heartbeat(at) => write!(f, "heartbeat_{}", format_point(at)),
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

/// The metadata of one timeline, collected from the objects in `TIMELINE/about/`. Release 0.3 wrote no such objects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct About {
    pub claims: Vec<Link>,
    pub history: Option<HistoryId>,
    pub parent: Option<Parent>,
    /// The heartbeats with which the cluster recorded how far its log had reached, the newest last.
    pub heartbeats: Vec<Point>,
    pub has_v2_keys: bool,
    pub clocks: Clocks,
}

impl About {
    /// Collects the metadata from a listing of one timeline's objects. Objects outside `about/` are ignored.
    pub fn of(listing: &[Listed]) -> Self {
        let mut about = Self::default();
        for listed in listing {
            if let Some((_, fact)) = Fact::of_name(&listed.name) {
                about.add(fact);
            }
        }
        about
    }

    pub fn add(&mut self, fact: Fact) {
        match fact {
            Fact::Claim(link) => self.claims.push(link),
            Fact::History(id) => {
                if self.history.is_none_or(|known| known.forks <= id.forks) {
                    self.history = Some(id);
                }
            }
            // Each member is restored at a different time, and by mistake perhaps to a different point. Keep the
            // earliest.
            Fact::Parent(parent) => {
                let is_earliest = self
                    .parent
                    .is_none_or(|known| (parent.at.index, parent.since) < (known.at.index, known.since));
                if is_earliest {
                    self.parent = Some(parent);
                }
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
