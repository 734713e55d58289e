//! Places in a cluster's history.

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

/// Wall-clock milliseconds since 1970. It is shown as in RFC 3339, in UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnixMillis(pub u64);

const COMPACT: &[BorrowedFormatItem<'_>] =
    format_description!("[year][month][day]T[hour][minute][second].[subsecond digits:3]Z");
const READABLE: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");

impl UnixMillis {
    /// The end of the year 9999.
    pub(super) const MAX: Self = Self(253_402_300_799_999);

    fn format(self, format: &[BorrowedFormatItem<'_>]) -> String {
        let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(self.min(Self::MAX).0) * 1_000_000);
        time.ok()
            .and_then(|time| time.format(format).ok())
            .expect("failed to format a time before the year 10000")
    }

    /// As in names: `20261226T084607.123Z`.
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

/// A moment that can be restored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Point {
    /// The last entry that it includes.
    pub index: Index,
    /// The store's revision there.
    pub revision: Revision,
    /// The uploading member had applied the entry by this time.
    pub time: UnixMillis,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} at {}", self.revision, self.time)
    }
}

/// The moment to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// The end of the timeline.
    End,
    /// The last moment at which the store had this revision: just before the write that made the next one.
    Revision(Revision),
    /// All that was committed by this time, on the clock of the uploading member.
    Time(UnixMillis),
    /// The moment after this entry.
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

    /// Whether `point` will do if what follows it is lost.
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

/// Identifies an entry, and with it the whole log before it, among the histories of all clusters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Link {
    pub index: Index,
    pub digest: u64,
}

impl Link {
    /// The link of a request. Index and term repeat in a restored cluster, but request ids do not. Other entries have none.
    pub fn of(entry: &Entry) -> Option<Self> {
        let Payload::Command(bytes) = &entry.payload else { return None };
        let id = command::decode(bytes).map_or(0, |request| request.id);
        Some(Self::new(entry.index, entry.term, id))
    }

    pub(super) fn new(index: Index, term: Term, request_id: u64) -> Self {
        Self { index, digest: xxh3_64([index.0, term.0, request_id].map(u64::to_le_bytes).as_flattened()) }
    }
}
