//! The types that identify positions in a cluster's history: timestamps, restorable points, restore targets and entry
//! links. Object names, the catalog and restores are built on them.

use std::fmt;

use time::{
    OffsetDateTime, PrimitiveDateTime, format_description::BorrowedFormatItem, macros::format_description,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    raft::{Entry, Payload},
    types::{Index, Revision, Term},
    wire::command,
};

/// A wall-clock time in milliseconds since 1970. `Display` formats it as RFC 3339, in UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnixMillis(pub u64);

const COMPACT: &[BorrowedFormatItem<'_>] =
    format_description!("[year][month][day]T[hour][minute][second].[subsecond digits:3]Z");
const READABLE: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");

impl UnixMillis {
    /// The latest time that can be formatted: the end of the year 9999.
    pub(super) const MAX: Self = Self(253_402_300_799_999);

    fn format(self, format: &[BorrowedFormatItem<'_>]) -> String {
        let nanos = i128::from(self.min(Self::MAX).0) * 1_000_000;
        OffsetDateTime::from_unix_timestamp_nanos(nanos)
            .ok()
            .and_then(|time| time.format(format).ok())
            .expect("failed to format a time before the year 10000")
    }

    /// Formats the time as it appears in object names, such as `20261226T084607.123Z`.
    pub(super) fn compact(self) -> String {
        self.format(COMPACT)
    }

    pub(super) fn from_compact(text: &str) -> Option<Self> {
        let nanos = PrimitiveDateTime::parse(text, COMPACT).ok()?.assume_utc().unix_timestamp_nanos();
        u64::try_from(nanos / 1_000_000).ok().map(Self)
    }
}

impl fmt::Display for UnixMillis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.format(READABLE))
    }
}

/// A point in a cluster's history, given by Raft index, revision and time, to which an archive can be restored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Point {
    /// The Raft index of the last entry that the point includes.
    pub index: Index,
    /// The store's revision after the entry `index` was applied.
    pub revision: Revision,
    /// The wall-clock time by which the uploading member had applied the entry `index`.
    pub time: UnixMillis,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} at {}", self.revision, self.time)
    }
}

/// The point in a timeline that a restore should reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// Restores everything up to the end of the timeline.
    End,
    /// Restores the last point at which the store had this revision: just before the write that created the next
    /// revision.
    Revision(Revision),
    /// Restores everything that was committed by this time, on the clock of the uploading member.
    Time(UnixMillis),
    /// Restores everything up to and including the entry with this Raft index.
    Index(Index),
}

impl Target {
    pub(super) fn includes(self, point: Point) -> bool {
        match self {
            Self::End => true,
            Self::Revision(revision) => point.revision <= revision,
            Self::Time(time) => point.time <= time,
            Self::Index(index) => point.index <= index,
        }
    }

    /// Returns whether a restore that stops at `point` satisfies this target, even if the entries after `point` are
    /// lost.
    pub(super) fn is_met_at(self, point: Point) -> bool {
        match self {
            Self::End => false,
            Self::Revision(revision) => point.revision >= revision,
            Self::Time(time) => point.time >= time,
            Self::Index(index) => point.index >= index,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::End => f.write_str("the end"),
            Self::Revision(revision) => write!(f, "revision {revision}"),
            Self::Time(time) => time.fmt(f),
            Self::Index(index) => write!(f, "entry {index}"),
        }
    }
}

/// The index and digest of a log entry. They identify the entry, and with it the whole log before it, among the
/// histories of all clusters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Link {
    pub index: Index,
    pub digest: u64,
}

impl Link {
    /// Returns the link of `entry`, or `None` if it carries no request. The digest includes the request id, because a
    /// restored cluster repeats indices and terms but not request ids.
    pub fn of(entry: &Entry) -> Option<Self> {
        let Payload::Command(bytes) = &entry.payload else { return None };
        let id = command::decode(bytes).map_or(0, |request| request.id);
        Some(Self::new(entry.index, entry.term, id))
    }

    pub(super) fn new(index: Index, term: Term, request_id: u64) -> Self {
        let fields = [index.0, term.0, request_id].map(u64::to_le_bytes);
        Self { index, digest: xxh3_64(fields.as_flattened()) }
    }
}
