//! Formats and parses the names of an archive's objects. The names carry everything that is needed to plan a restore,
//! so the catalog is built from a listing alone.
//!
//! ```text
//!   timelines/TIMELINE                                               empty; lists the timelines
//!   TIMELINE/about/FACT                                              see `about`
//!   TIMELINE/deltas/GROUP/NUMBER_LINK_LINK_rREVISION_TIME_MEMBER.delta   the entries after one link, up to the other
//!   TIMELINE/snapshots/NUMBER_LINK_rREVISION_TIME_MEMBER.db          NUMBER is that of the delta that ends there
//!   TIMELINE/snapshots/….db.verified                                 empty; the snapshot was read back
//!   timelines/key_NUMBER_KEY                                         see `keys`
//! ```
//!
//! The name of an encrypted object ends with `.KEY.delta.gz.age` or `.KEY.db.gz.age` instead.
//!
//! Deltas are numbered in the order of writing, so a listing that starts at a known number returns all newer deltas.

use std::{fmt, str::FromStr};

use super::{
    key_id::KeyId,
    point::{Link, Point, UnixMillis},
};
use crate::{
    types::{ClusterId, Index, NodeId, Revision},
    wire::raft::NUMBER_MAX,
};

/// The top-level directory of an archive that lists its timelines, with one empty marker object for each.
pub(crate) const TIMELINES: &str = "timelines";

/// The number of consecutive delta numbers that share one subdirectory of `TIMELINE/deltas/`.
const GROUP: u64 = 1000;

/// The end of the name of an encrypted object.
const ENCRYPTED: &str = ".gz.age";

/// The name of a timeline (one cluster's history in an archive), such as `0001-cdf818194e3a8c32`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimelineId {
    /// The sequence number of the timeline in its archive, from 1. A later timeline has a higher number.
    pub number: u32,
    /// The id of the cluster that writes the timeline.
    pub cluster: ClusterId,
}

impl fmt::Display for TimelineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04}-{}", self.number, self.cluster)
    }
}

impl FromStr for TimelineId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some((number, cluster)) = text.split_once('-')
            && let Ok(number) = number.parse()
            && let Ok(cluster) = cluster.parse()
        {
            return Ok(Self { number, cluster });
        }
        Err(format!("{text:?} is not the name of a timeline, such as 0001-cdf818194e3a8c32"))
    }
}

impl TimelineId {
    pub(crate) fn marker(self) -> String {
        format!("{TIMELINES}/{self}")
    }

    pub(crate) fn about_dir(self) -> String {
        format!("{self}/about")
    }

    pub(crate) fn snapshots_dir(self) -> String {
        format!("{self}/snapshots")
    }

    pub(crate) fn deltas_dir(self) -> String {
        format!("{self}/deltas")
    }

    /// Returns the prefix of the object names of this timeline's deltas with the sequence number `number`.
    pub(crate) fn deltas_from(self, number: u64) -> String {
        format!("{self}/deltas/{:07}/{number:010}", number / GROUP)
    }
}

/// The parsed object name of a delta, which holds a range of committed log entries. `Display` gives the object name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeltaName {
    /// The timeline that the delta belongs to.
    pub timeline: TimelineId,
    pub(crate) number: u64,
    /// The link to the entry just before the delta's first entry. A delta without entries also ends at this entry, and
    /// serves to announce a snapshot.
    pub(crate) after: Link,
    /// The index, revision and time of the delta's last entry.
    pub end: Point,
    pub(crate) digest: u64,
    /// The member that wrote the delta.
    pub writer: NodeId,
    /// The key that the object is encrypted with, if any.
    pub(crate) key: Option<KeyId>,
    /// The size of the delta object in bytes. It comes from the listing, and is not part of the name.
    pub bytes: u64,
}

/// The parsed object name of a full snapshot. `Display` gives the object name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotName {
    /// The timeline that the snapshot belongs to.
    pub timeline: TimelineId,
    pub(crate) number: u64,
    /// The index, revision and time at which the snapshot was taken.
    pub at: Point,
    pub(crate) digest: u64,
    /// The member that wrote the snapshot.
    pub writer: NodeId,
    /// The key that the object is encrypted with, if any.
    pub(crate) key: Option<KeyId>,
    /// The size of the snapshot object in bytes. It comes from the listing, and is not part of the name.
    pub bytes: u64,
}

impl DeltaName {
    pub(crate) fn link(&self) -> Link {
        Link { index: self.end.index, digest: self.digest }
    }

    /// Returns the number of log entries in the delta.
    pub fn entries(&self) -> u64 {
        self.end.index.0 - self.after.index.0
    }
}

impl SnapshotName {
    pub(crate) fn link(&self) -> Link {
        Link { index: self.at.index, digest: self.digest }
    }

    /// Returns the name of the marker object which records that this snapshot was read back and checked after its
    /// upload.
    pub(crate) fn verified_marker(&self) -> String {
        format!("{self}.verified")
    }
}

fn write_end(f: &mut fmt::Formatter<'_>, end: Point, digest: u64, writer: NodeId) -> fmt::Result {
    write!(f, "{}-{digest:016x}_r{}_{}_{writer}", end.index, end.revision, end.time.compact())
}

fn write_extension(f: &mut fmt::Formatter<'_>, kind: &str, key: Option<KeyId>) -> fmt::Result {
    match key {
        None => write!(f, ".{kind}"),
        Some(key) => write!(f, ".{key}.{kind}{ENCRYPTED}"),
    }
}

/// Reverses [`write_extension`]: returns the rest of the name `file`, and its key.
fn strip_extension<'f>(file: &'f str, kind: &str) -> Option<(&'f str, Option<KeyId>)> {
    let encrypted = file.strip_suffix(ENCRYPTED);
    let stem = encrypted.unwrap_or(file).strip_suffix(kind)?.strip_suffix('.')?;
    if encrypted.is_none() {
        return Some((stem, None));
    }
    let (stem, key) = stem.rsplit_once('.')?;
    Some((stem, Some(KeyId::of(key)?)))
}

impl fmt::Display for DeltaName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}_{}-{:016x}_",
            self.timeline.deltas_from(self.number),
            self.after.index,
            self.after.digest
        )?;
        write_end(f, self.end, self.digest, self.writer)?;
        write_extension(f, "delta", self.key)
    }
}

impl fmt::Display for SnapshotName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:010}_", self.timeline.snapshots_dir(), self.number)?;
        write_end(f, self.at, self.digest, self.writer)?;
        write_extension(f, "db", self.key)
    }
}

/// The parsed name of an archive object, other than the metadata objects in `TIMELINE/about/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Object {
    Timeline(TimelineId),
    Delta(DeltaName),
    Snapshot(SnapshotName),
    /// The marker which records that this snapshot was read back and checked. The `bytes` of the name are 0.
    Verified(SnapshotName),
}

impl Object {
    /// Parses the full `name` of an object of size `bytes`. Returns `None` unless it is exactly the name that a member
    /// would write for a delta, a snapshot or a marker.
    pub fn parse(name: &str, bytes: u64) -> Option<Self> {
        let parts: Vec<&str> = name.split('/').collect();
        let object = match parts[..] {
            [TIMELINES, timeline] => Self::Timeline(timeline.parse().ok()?),
            [timeline, "deltas", _, file] => Self::Delta(parse_delta(timeline.parse().ok()?, file, bytes)?),
            [timeline, "snapshots", file] => match file.strip_suffix(".verified") {
                Some(file) => Self::Verified(parse_snapshot(timeline.parse().ok()?, file, 0)?),
                None => Self::Snapshot(parse_snapshot(timeline.parse().ok()?, file, bytes)?),
            },
            _ => return None,
        };
        // Parsing skips a delta's group directory, and accepts other spellings of a number.
        if object.name() == name { Some(object) } else { None }
    }

    fn name(&self) -> String {
        match self {
            Self::Timeline(timeline) => timeline.marker(),
            Self::Delta(delta) => delta.to_string(),
            Self::Snapshot(snapshot) => snapshot.to_string(),
            Self::Verified(snapshot) => snapshot.verified_marker(),
        }
    }
}

pub(super) fn number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|number| *number <= NUMBER_MAX)
}

pub(super) fn link(text: &str) -> Option<Link> {
    let (index, digest) = text.split_once('-')?;
    Some(Link { index: Index(number(index)?), digest: u64::from_str_radix(digest, 16).ok()? })
}

/// The last fields in the name of a delta or a snapshot: where the object ends, and who wrote it.
struct NameEnd {
    point: Point,
    digest: u64,
    writer: NodeId,
}

/// Reverses [`write_end`].
fn parse_end(parts: &[&str]) -> Option<NameEnd> {
    let [last, revision, time, writer] = parts else { return None };
    let Link { index, digest } = link(last)?;
    let revision = Revision(revision.strip_prefix('r')?.parse().ok()?);
    let time = UnixMillis::from_compact(time)?;
    let writer = writer.parse().ok()?;
    Some(NameEnd { point: Point { index, revision, time }, digest, writer })
}

fn parse_delta(timeline: TimelineId, file: &str, bytes: u64) -> Option<DeltaName> {
    let (stem, key) = strip_extension(file, "delta")?;
    let parts: Vec<&str> = stem.split('_').collect();
    let NameEnd { point: end, digest, writer } = parse_end(parts.get(2..)?)?;
    let number = number(parts[0])?;
    let after = link(parts[1])?;
    if after.index > end.index {
        return None;
    }
    Some(DeltaName { timeline, number, after, end, digest, writer, key, bytes })
}

fn parse_snapshot(timeline: TimelineId, file: &str, bytes: u64) -> Option<SnapshotName> {
    let (stem, key) = strip_extension(file, "db")?;
    let parts: Vec<&str> = stem.split('_').collect();
    let NameEnd { point: at, digest, writer } = parse_end(parts.get(1..)?)?;
    Some(SnapshotName { timeline, number: number(parts[0])?, at, digest, writer, key, bytes })
}
