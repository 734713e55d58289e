//! Encodes and decodes deltas, the archive objects that hold the log entries between full snapshots. The archiver
//! encodes them; restores and verification decode them.
//!
//! ```text
//!   delta   frames (`framed`): its own name without the directories, then runs
//!   run     time | revision | count | (term | length | request)…                  numbers are varints
//! ```
//!
//! A run holds entries that were applied by the run's time, and the revision after them. An entry without a request has
//! the length 0. Release 0.3 removes a delta that it can't decode, so two extensions are encoded as requests that it
//! can apply:
//!
//! - a request that a restore does not need becomes an empty lease checkpoint with the same id, which preserves the
//!   entry's link;
//! - if a run may have been committed before its time, its first request begins with the field [`EARLIEST`]. The last
//!   run always has that field, which distinguishes the delta from one written by release 0.3.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint};

use super::{
    names::DeltaName,
    point::{Link, Point, UnixMillis},
};
use crate::{
    framed::{self, Broken, Frames},
    raft::{Entry, Payload},
    state::{AlarmAction, Command, QuotaChange, Request},
    types::{Index, Revision, Term},
    wire::command,
};

const MAGIC: &[u8; framed::MAGIC_BYTES] = b"kondelt1";

/// The target size of a frame in a delta, in bytes. A frame ends after the run of entries that brings it to this size.
const FRAME_BYTES: usize = 1 << 20;

/// The protobuf key of field 2047, a `fixed64` that etcd does not use. In a delta it precedes a request, and holds the
/// earliest time at which the request's run of entries may have been committed.
const EARLIEST: [u8; 2] = [0xf9, 0x7f];

/// One or more consecutive log entries that were applied together, and share a timestamp in a delta.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run<'a> {
    pub entries: &'a [Entry],
    /// The store's revision after the entries of the run were applied.
    pub revision: Revision,
    /// The earliest time at which the entries may have been committed. `time` is the latest.
    pub earliest: UnixMillis,
    pub time: UnixMillis,
}

impl Run<'_> {
    /// Returns whether this run, decoded from a delta, contains a request that a restore needs.
    pub(super) fn changes(&self) -> bool {
        self.entries.iter().any(|entry| entry.payload != Payload::Empty)
    }
}

/// Returns the id of an encoded request if a restore does not need the request, and `None` if it can change data that a
/// restore keeps. This keeps auth tokens, the v2 store, lease checkpoints and membership changes out of the archive.
fn id_if_unneeded(bytes: &Bytes) -> Option<u64> {
    // The keys of the fields `put`, `delete_range` and `txn`. Most entries need not be decoded.
    const WRITES: [u8; 3] = [4 << 3 | 2, 5 << 3 | 2, 6 << 3 | 2];
    if bytes.first().is_some_and(|key| WRITES.contains(key)) {
        return None;
    }
    let request = command::decode(bytes).ok()?;
    let changes = match request.command {
        Command::Put(_)
        | Command::Delete(_)
        | Command::Txn(_)
        | Command::Compact { .. }
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke { .. } => true,
        Command::Alarm { action, .. } => action != AlarmAction::Get,
        Command::Auth(action) => action.changes(),
        Command::SetMemberAttributes { .. } => QuotaChange::of(bytes).is_some(),
        Command::Range(_)
        | Command::LeaseCheckpoint(_)
        | Command::SetClusterVersion(_)
        | Command::SetDowngrade { .. }
        | Command::Nothing => false,
    };
    if changes { None } else { Some(request.id) }
}

/// Returns the request that takes the place of an unneeded one: an empty lease checkpoint with the same `id`.
fn placeholder(id: u64) -> Bytes {
    let command = Command::LeaseCheckpoint(Vec::new());
    command::encode(&Request { id, user: String::new(), auth_revision: 0, command })
}

fn file_name(name: &DeltaName) -> String {
    name.to_string().rsplit('/').next().unwrap_or_default().to_owned()
}

/// Encodes `runs` as the contents of the delta `name`. Panics unless they hold exactly the entries that `name` covers.
pub(crate) fn encode(name: &DeltaName, runs: &[Run<'_>]) -> Bytes {
    let entries = runs.iter().flat_map(|run| run.entries);
    assert!(
        entries.clone().map(|entry| entry.index.0).eq(name.after.index.0 + 1..=name.end.index.0),
        "entries of {name} are not those of its name"
    );

    let (magic, mut checksum) = framed::start(MAGIC);
    let entry_bytes: usize = entries.map(Entry::size).sum();
    let mut out = BytesMut::with_capacity(entry_bytes + 256);
    out.put_slice(&magic);
    let name_frame = framed::frame(&mut checksum, |out| out.put_slice(file_name(name).as_bytes()));
    out.put_slice(&name_frame);

    let mut runs = runs.iter().peekable();
    while runs.peek().is_some() {
        let frame = framed::frame(&mut checksum, |out| {
            while out.len() < FRAME_BYTES
                && let Some(run) = runs.next()
            {
                let is_last = runs.peek().is_none();
                put_run(run, is_last, out);
            }
        });
        out.put_slice(&frame);
    }
    out.put_slice(&framed::end(checksum));
    out.freeze()
}

fn put_run(run: &Run<'_>, is_last: bool, out: &mut BytesMut) {
    encode_varint(run.time.min(UnixMillis::MAX).0, out);
    encode_varint(run.revision.0 as u64, out);
    encode_varint(run.entries.len() as u64, out);

    // The last run always has the field, which distinguishes the delta from one of release 0.3.
    let mut earliest_field = Vec::new();
    if is_last || run.earliest < run.time {
        earliest_field = [&EARLIEST[..], &run.earliest.0.to_le_bytes()].concat();
    }
    for entry in run.entries {
        encode_varint(entry.term.0, out);
        let Payload::Command(request) = &entry.payload else {
            encode_varint(0, out);
            continue;
        };
        // Only the run's first request carries the field.
        let field = std::mem::take(&mut earliest_field);
        let placeholder = id_if_unneeded(request).map(placeholder);
        let request = placeholder.as_ref().unwrap_or(request);
        encode_varint((field.len() + request.len()) as u64, out);
        out.put_slice(&field);
        out.put_slice(request);
    }
}

/// The decoded contents of a delta, the archive object that holds a range of committed log entries. Its checksums have
/// been verified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delta {
    /// The delta's log entries, with consecutive indices. Entries that a restore does not need have an empty payload.
    pub entries: Vec<Entry>,
    /// The index, revision and time at the end of each run (entries applied together), in order. The last mark is at
    /// the last entry.
    pub marks: Vec<Point>,
    /// For each element of `marks`, the earliest time at which its entries may have been committed ([`Run::earliest`]).
    earliest: Vec<UnixMillis>,
    /// The links (index and digest) of the entries whose request was dropped because a restore does not need it, in log
    /// order.
    emptied: Vec<Link>,
    /// Whether the link of every request in the delta is known. False for a delta of release 0.3, in which an empty
    /// entry may have been a request.
    has_all_links: bool,
}

impl Delta {
    /// Decodes and checks the contents of the delta `name`. Returns an error, and never panics, if `bytes` are damaged.
    pub fn decode(name: &DeltaName, bytes: &[u8]) -> Result<Self, Broken> {
        let mut frames = Frames::new(MAGIC);
        frames.push(bytes);
        if frames.next_frame()?.is_some_and(|head| head != file_name(name).as_bytes()) {
            return Err(Broken("it was written under another name"));
        }
        let mut delta = Self::default();
        while let Some(mut frame) = frames.next_frame()? {
            while frame.has_remaining() {
                delta.take_run(name, &mut frame).ok_or(Broken("invalid run of entries"))?;
            }
        }
        frames.finish()?;

        let is_complete = match delta.marks.last() {
            Some(last) => *last == name.end,
            None => name.entries() == 0,
        };
        if !is_complete {
            return Err(Broken("it does not end where its name says"));
        }
        Ok(delta)
    }

    /// Decodes the next run of `frame`, and appends it to the delta. Returns `None` if the run is invalid.
    fn take_run(&mut self, name: &DeltaName, frame: &mut Bytes) -> Option<()> {
        let time = UnixMillis(decode_varint(frame).ok()?).min(UnixMillis::MAX);
        let revision = Revision(i64::try_from(decode_varint(frame).ok()?).ok()?);
        let count = decode_varint(frame).ok()?;
        if count == 0 {
            return None;
        }

        let mut index = self.entries.last().map_or(name.after.index, |last| last.index);
        let mut earliest = None;
        for _ in 0..count {
            let term = Term(decode_varint(frame).ok()?);
            let length = usize::try_from(decode_varint(frame).ok()?).ok()?;
            if length > frame.len() {
                return None;
            }
            let mut request = frame.split_to(length);
            if request.starts_with(&EARLIEST) {
                self.has_all_links = true;
                request.advance(EARLIEST.len());
                earliest = Some(UnixMillis(request.try_get_u64_le().ok()?).min(time));
            }

            index = index.next();
            let mut entry = Entry { term, index, payload: Payload::Empty };
            if !request.is_empty() {
                earliest.get_or_insert(time);
                match id_if_unneeded(&request) {
                    Some(id) => self.emptied.push(Link::new(index, term, id)),
                    None => entry.payload = Payload::Command(request),
                }
            }
            self.entries.push(entry);
        }
        self.marks.push(Point { index, revision, time });
        self.earliest.push(earliest.unwrap_or_default());
        Some(())
    }

    /// Returns the delta's entries with an index above `after`, up to and including `until`.
    pub(super) fn between(&self, after: Index, until: Index) -> &[Entry] {
        let start = self.entries.partition_point(|entry| entry.index <= after);
        let end = self.entries.partition_point(|entry| entry.index <= until);
        &self.entries[start..end]
    }

    /// Returns the delta's runs of entries, each with its end point, leaving out the entries up to and including
    /// `index`.
    pub(super) fn runs_after(&self, mut index: Index) -> impl Iterator<Item = (Point, Run<'_>)> {
        let passed = self.marks.partition_point(|mark| mark.index <= index);
        self.marks.iter().zip(&self.earliest).skip(passed).map(move |(&end, &earliest)| {
            let entries = self.between(index, end.index);
            index = end.index;
            (end, Run { entries, revision: end.revision, earliest, time: end.time })
        })
    }

    /// Returns whether the delta has a different entry at the index of `link`, and so belongs to another cluster
    /// history.
    pub(crate) fn contradicts(&self, link: Link) -> bool {
        let Ok(position) = self.entries.binary_search_by_key(&link.index, |entry| entry.index) else {
            return false;
        };
        if let Some(own) = Link::of(&self.entries[position]) {
            return own != link;
        }
        if let Ok(position) = self.emptied.binary_search_by_key(&link.index, |own| own.index) {
            return self.emptied[position] != link;
        }
        // A link names a request, and this entry has none, unless release 0.3 has dropped it without a trace.
        self.has_all_links
    }
}
