//! Describes the SST files of the revision table, and the chunks in which they can be rewritten. It does no I/O.
//!
//! ```text
//!   flushed (level 0)   [ deletions of old rows .......................... new rows ]
//!   pending (level 5)   [ deletions ]  [ deletions ]              [ deletions ]
//!   settled (level 6)   [rows] [rows]  [   rows    ]  [  rows  ]  [rows] [rows]
//!                       └── chunk ──┘  └── chunk ──┘  └ chunk ─┘  └── chunk ──┘
//! ```
//!
//! A flushed file with deletions spans the whole table, so merging it with the rows would need a copy of them all. It
//! is merged into a small level instead, where RocksDB cuts its output so that each file overlaps only a few settled
//! files. Those files together are a chunk, which one step rewrites.

use std::ops::RangeInclusive;

use bytes::Bytes;

/// The first and the last key of a part of the revision table.
pub(super) type Span = RangeInclusive<Bytes>;

/// RocksDB's last level.
const SETTLED_LEVEL: i32 = 6;

/// The smallest and the largest size that a chunk is meant to have, in bytes.
pub(super) const CHUNK_BYTES_MIN: u64 = 8 << 20;
const CHUNK_BYTES_MAX: u64 = 256 << 20;

/// Returns the size that chunks are meant to have in a table with `data_bytes` of live rows on disk. It is at most a
/// twentieth of a large table, because a step may need twice this size. It is a power of two, so that it seldom
/// changes.
pub(super) fn chunk_bytes(data_bytes: u64) -> u64 {
    let bytes = (data_bytes / 20).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX);
    1 << bytes.ilog2()
}

/// One SST file of the revision table, or a chunk of several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    pub span: Span,
    /// The size on disk.
    pub bytes: u64,
}

impl Extent {
    /// Returns the extent of all `files` together, or `None` if there are none.
    pub fn spanning<'a>(files: impl IntoIterator<Item = &'a Self>) -> Option<Self> {
        files.into_iter().cloned().reduce(|all, file| {
            let first = all.span.start().min(file.span.start()).clone();
            let last = all.span.end().max(file.span.end()).clone();
            Self { span: first..=last, bytes: all.bytes + file.bytes }
        })
    }
}

/// Returns the total size of `files` in bytes.
pub(super) fn bytes_of(files: &[Extent]) -> u64 {
    files.iter().map(|file| file.bytes).sum()
}

/// The SST files of the revision table. Each list is sorted by the files' last keys.
#[derive(Debug, Default)]
pub(super) struct Layout {
    pub flushed: Vec<Extent>,
    /// The files between the first and the last level. In a database of release 0.5 or earlier they also hold rows,
    /// and may be in several levels.
    pub pending: Vec<Extent>,
    pub settled: Vec<Extent>,
}

impl Layout {
    /// Sorts files, given with their RocksDB levels, into a layout.
    pub fn new(files: impl IntoIterator<Item = (i32, Extent)>) -> Self {
        let mut files: Vec<_> = files.into_iter().collect();
        files.sort_by(|(_, one), (_, other)| one.span.end().cmp(other.span.end()));
        let mut layout = Self::default();
        for (level, file) in files {
            match level {
                0 => layout.flushed.push(file),
                SETTLED_LEVEL => layout.settled.push(file),
                _ => layout.pending.push(file),
            }
        }
        layout
    }

    pub fn files(&self) -> impl Iterator<Item = &Extent> {
        self.flushed.iter().chain(&self.pending).chain(&self.settled)
    }

    pub fn bytes(&self) -> u64 {
        self.files().map(|file| file.bytes).sum()
    }

    /// Returns the settled files that overlap `span`.
    pub fn settled_in(&self, span: &Span) -> &[Extent] {
        let first = self.settled.partition_point(|file| file.span.end() < span.start());
        let end = self.settled.partition_point(|file| file.span.start() <= span.end());
        &self.settled[first..end]
    }

    /// Returns the chunk that consists of the pending file `file` and the settled files that it overlaps.
    pub fn chunk_of(&self, file: &Extent) -> Extent {
        let files = self.settled_in(&file.span).iter().chain([file]);
        Extent::spanning(files).expect("a piece has no file")
    }

    /// Returns all chunks: that of each pending file, and each settled file that no pending file overlaps.
    pub fn chunks(&self) -> Vec<Extent> {
        let mut chunks: Vec<_> = self.pending.iter().map(|file| self.chunk_of(file)).collect();
        for file in &self.settled {
            let is_overlapped = self.pending.iter().any(|pending| overlap(&pending.span, &file.span));
            if !is_overlapped {
                chunks.push(file.clone());
            }
        }
        chunks
    }

    /// Returns the size of the files that RocksDB reads when it merges the flushed files into the level below them.
    /// Flushed files that overlap no other file are only moved, and don't count.
    pub fn merge_bytes(&self) -> u64 {
        let mut bytes = bytes_of(&self.pending);
        for file in &self.flushed {
            // The count includes the file itself.
            let overlapping = self.files().filter(|other| overlap(&other.span, &file.span)).count();
            if overlapping > 1 {
                bytes += file.bytes;
            }
        }
        bytes
    }

    /// Returns whether any file spans `key`.
    pub fn covers(&self, key: &Bytes) -> bool {
        let is_settled = !self.settled_in(&(key.clone()..=key.clone())).is_empty();
        is_settled || self.flushed.iter().chain(&self.pending).any(|file| file.span.contains(key))
    }

    /// Returns the consecutive settled files from the position `first` on that together have at most `bytes_max`. The
    /// result has at least the file at `first`.
    pub fn settled_from(&self, first: usize, bytes_max: u64) -> &[Extent] {
        let mut end = first + 1;
        let mut bytes = self.settled[first].bytes;
        while let Some(file) = self.settled.get(end)
            && bytes + file.bytes <= bytes_max
        {
            bytes += file.bytes;
            end += 1;
        }
        &self.settled[first..end]
    }
}

fn overlap(one: &Span, other: &Span) -> bool {
    one.start() <= other.end() && other.start() <= one.end()
}

/// Returns the lowest key that is greater than `key`.
pub(super) fn key_after(key: &Bytes) -> Bytes {
    [key, &[0][..]].concat().into()
}
