//! The bytes of a delta.
//!
//! ```text
//!   delta   frames (`framed`): its own name without the directories, then runs
//!   run     time | revision | count | (term | length | request)…                  numbers are varints
//! ```
//!
//! A run has entries that were applied by its time, and the revision after them. An entry without a request has the
//! length 0. Release 3 removes a delta that it can't decode, so two things are said in requests that it can apply:
//!
//! - a request that a restore does not need becomes an empty lease checkpoint with the same id, which keeps its link;
//! - if a run may have been committed before its time, its first request begins with the field [`EARLIEST`]. The last
//!   run always has that field, which tells a delta from one of release 3.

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

/// A frame ends after the run that brings it to this size.
const FRAME_BYTES: usize = 1 << 20;

/// The key of protobuf's field 2047, a `fixed64`, which etcd does not use.
const EARLIEST: [u8; 2] = [0xf9, 0x7f];

/// Entries that were applied together; at least one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run<'a> {
    pub entries: &'a [Entry],
    /// The revision after them.
    pub revision: Revision,
    /// They were committed between these times.
    pub earliest: UnixMillis,
    pub time: UnixMillis,
}

impl Run<'_> {
    /// Whether a decoded run has a request that a restore needs.
    pub(super) fn changes(&self) -> bool {
        self.entries.iter().any(|entry| entry.payload != Payload::Empty)
    }
}

/// The id of a request, unless it can change what a snapshot file holds and a restore keeps. So tokens stay out of the
/// archive, and so do the v2 store, lease checkpoints and changes of the members.
fn needless(bytes: &Bytes) -> Option<u64> {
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
    (!changes).then_some(request.id)
}

fn placeholder(id: u64) -> Bytes {
    let command = Command::LeaseCheckpoint(Vec::new());
    command::encode(&Request { id, user: String::new(), auth_revision: 0, command })
}

fn file_name(name: &DeltaName) -> String {
    name.to_string().rsplit('/').next().unwrap_or_default().to_owned()
}

/// Encodes the runs that `name` stands for.
pub(crate) fn encode(name: &DeltaName, runs: &[Run<'_>]) -> Bytes {
    let entries = || runs.iter().flat_map(|run| run.entries);
    assert!(
        entries().map(|entry| entry.index.0).eq(name.after.index.0 + 1..=name.end.index.0),
        "entries of {name} are not those of its name"
    );
    let (magic, mut checksum) = framed::start(MAGIC);
    let mut out = BytesMut::with_capacity(entries().map(Entry::size).sum::<usize>() + 256);
    out.put_slice(&magic);
    out.put_slice(&framed::frame(&mut checksum, |out| out.put_slice(file_name(name).as_bytes())));
    let mut runs = runs.iter().peekable();
    while runs.peek().is_some() {
        out.put_slice(&framed::frame(&mut checksum, |out| {
            while out.len() < FRAME_BYTES
                && let Some(run) = runs.next()
            {
                put_run(run, runs.peek().is_none(), out);
            }
        }));
    }
    out.put_slice(&framed::end(checksum));
    out.freeze()
}

fn put_run(run: &Run<'_>, is_last: bool, out: &mut BytesMut) {
    encode_varint(run.time.min(UnixMillis::MAX).0, out);
    encode_varint(run.revision.0 as u64, out);
    encode_varint(run.entries.len() as u64, out);
    let mut earliest =
        (is_last || run.earliest < run.time).then(|| [&EARLIEST[..], &run.earliest.0.to_le_bytes()].concat());
    for entry in run.entries {
        encode_varint(entry.term.0, out);
        let Payload::Command(request) = &entry.payload else {
            encode_varint(0, out);
            continue;
        };
        let (field, placeholder) = (earliest.take().unwrap_or_default(), needless(request).map(placeholder));
        let request = placeholder.as_ref().unwrap_or(request);
        encode_varint((field.len() + request.len()) as u64, out);
        out.put_slice(&field);
        out.put_slice(request);
    }
}

/// A delta that was read and checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delta {
    /// Its entries, without a gap. Those that a restore does not need are empty.
    pub entries: Vec<Entry>,
    /// The ends of its runs, in order. The last one is at the last entry.
    pub marks: Vec<Point>,
    /// [`Run::earliest`] for each mark.
    earliest: Vec<UnixMillis>,
    /// The links of the requests that were emptied, in order.
    emptied: Vec<Link>,
    /// False for release 3, in whose deltas an empty entry may have been a request.
    has_all_links: bool,
}

impl Delta {
    /// Decodes the object `name`, which may hold any bytes.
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
        let complete = delta.marks.last().map_or(name.entries() == 0, |last| *last == name.end);
        if complete { Ok(delta) } else { Err(Broken("it does not end where its name says")) }
    }

    fn take_run(&mut self, name: &DeltaName, frame: &mut Bytes) -> Option<()> {
        let time = UnixMillis(decode_varint(frame).ok()?).min(UnixMillis::MAX);
        let revision = Revision(i64::try_from(decode_varint(frame).ok()?).ok()?);
        let count = decode_varint(frame).ok().filter(|count| *count > 0)?;
        let mut index = self.entries.last().map_or(name.after.index, |last| last.index);
        let mut earliest = None;
        for _ in 0..count {
            let term = Term(decode_varint(frame).ok()?);
            let length = usize::try_from(decode_varint(frame).ok()?).ok()?;
            let mut request = (length <= frame.len()).then(|| frame.split_to(length))?;
            if request.starts_with(&EARLIEST) {
                self.has_all_links = true;
                request.advance(EARLIEST.len());
                earliest = Some(UnixMillis(request.try_get_u64_le().ok()?).min(time));
            }
            index = index.next();
            let mut entry = Entry { term, index, payload: Payload::Empty };
            if !request.is_empty() {
                earliest.get_or_insert(time);
                match needless(&request) {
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

    /// Its entries after one index, up to another.
    pub(super) fn between(&self, after: Index, until: Index) -> &[Entry] {
        let offset = |index| self.entries.partition_point(|entry| entry.index <= index);
        &self.entries[offset(after)..offset(until)]
    }

    /// Its runs without the entries up to `index`, each with its end.
    pub(super) fn runs_after(&self, mut index: Index) -> impl Iterator<Item = (Point, Run<'_>)> {
        let passed = self.marks.partition_point(|mark| mark.index <= index);
        self.marks.iter().zip(&self.earliest).skip(passed).map(move |(&end, &earliest)| {
            let entries = self.between(std::mem::replace(&mut index, end.index), end.index);
            (end, Run { entries, revision: end.revision, earliest, time: end.time })
        })
    }

    /// Whether it has another entry in the place of `link`, and so is of another history.
    pub(crate) fn contradicts(&self, link: Link) -> bool {
        let entry = self.entries.binary_search_by_key(&link.index, |entry| entry.index).ok();
        let emptied = self.emptied.binary_search_by_key(&link.index, |own| own.index).ok();
        let own = entry.and_then(|at| Link::of(&self.entries[at])).or(emptied.map(|at| self.emptied[at]));
        own.map_or(entry.is_some() && self.has_all_links, |own| own != link)
    }
}
