//! The bytes of a delta.
//!
//! ```text
//!   delta   frames (`framed`): its own name without the directories, then runs
//!   run     time | revision | count | (term | length | request)…                  numbers are varints
//! ```
//!
//! A run has the entries that were applied in one millisecond, and the revision after them. An entry that a restore does
//! not need has the length 0: see [`needed`].

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint};

use super::{
    names::DeltaName,
    point::{Point, UnixMillis},
};
use crate::{
    framed::{self, Broken, Frames},
    raft::{Entry, Payload},
    state::{AlarmAction, Command},
    types::{Revision, Term},
    wire::command,
};

const MAGIC: &[u8; framed::MAGIC_BYTES] = b"kondelt1";

/// A frame ends after the run that brings it to this size.
const FRAME_BYTES: usize = 1 << 20;

/// Entries that were applied together; at least one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run<'a> {
    pub entries: &'a [Entry],
    /// The revision after them.
    pub revision: Revision,
    pub time: UnixMillis,
}

/// The request of an entry, if it can change what a snapshot file holds and a restore keeps. So tokens stay out of the
/// archive, and so do the v2 store, lease checkpoints and changes of the members.
fn needed(entry: &Entry) -> &[u8] {
    // The keys of the fields `put`, `delete_range` and `txn`. Most entries need not be decoded.
    const WRITES: [u8; 3] = [4 << 3 | 2, 5 << 3 | 2, 6 << 3 | 2];
    let Payload::Command(bytes) = &entry.payload else { return &[] };
    if bytes.first().is_some_and(|key| WRITES.contains(key)) {
        return bytes;
    }
    let Ok(request) = command::decode(bytes) else { return bytes };
    let changes = match request.command {
        Command::Put(_)
        | Command::Delete(_)
        | Command::Txn(_)
        | Command::Compact { .. }
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke { .. } => true,
        Command::Alarm { action, .. } => action != AlarmAction::Get,
        Command::Auth(action) => action.changes(),
        Command::Range(_)
        | Command::LeaseCheckpoint(_)
        | Command::SetClusterVersion(_)
        | Command::SetMemberAttributes { .. }
        | Command::SetDowngrade { .. }
        | Command::Nothing => false,
    };
    if changes { bytes } else { &[] }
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
    let mut merged = runs.chunk_by(|a, b| a.time == b.time).peekable();
    while merged.peek().is_some() {
        out.put_slice(&framed::frame(&mut checksum, |out| {
            while out.len() < FRAME_BYTES
                && let Some(runs) = merged.next()
            {
                put_runs(runs, out);
            }
        }));
    }
    out.put_slice(&framed::end(checksum));
    out.freeze()
}

/// Writes runs of the same time as one.
fn put_runs(runs: &[Run<'_>], out: &mut BytesMut) {
    let Some(last) = runs.last() else { return };
    encode_varint(last.time.min(UnixMillis::MAX).0, out);
    encode_varint(last.revision.0 as u64, out);
    encode_varint(runs.iter().map(|run| run.entries.len() as u64).sum(), out);
    for entry in runs.iter().flat_map(|run| run.entries) {
        let request = needed(entry);
        encode_varint(entry.term.0, out);
        encode_varint(request.len() as u64, out);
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
        let time = UnixMillis(decode_varint(frame).ok()?);
        let revision = Revision(i64::try_from(decode_varint(frame).ok()?).ok()?);
        let count = decode_varint(frame).ok().filter(|count| *count > 0)?;
        let mut index = self.entries.last().map_or(name.after.index, |last| last.index);
        for _ in 0..count {
            let term = Term(decode_varint(frame).ok()?);
            let length = usize::try_from(decode_varint(frame).ok()?).ok()?;
            let payload = match length {
                0 => Payload::Empty,
                _ => Payload::Command((length <= frame.len()).then(|| frame.split_to(length))?),
            };
            index = index.next();
            self.entries.push(Entry { term, index, payload });
        }
        self.marks.push(Point { index, revision, time });
        Some(())
    }
}
