//! Reads and writes `member/kontiki-backlog`, which holds the marks of the entries that await their upload, so that
//! their revisions and times survive a restart. The archiver writes it only while the backup is behind.
//!
//! ```text
//!   file   frames (`framed`) of marks
//!   mark   index | term | link's digest, or 0 | revision | earliest | time | bytes | changed      each u64 LE
//! ```

use std::io;

use bytes::{Buf as _, BufMut as _};

use super::backlog::{Mark, Stamp};
use crate::{
    archive::{Link, UnixMillis},
    framed::{self, Frames},
    raft::LogId,
    storage::{Disk, OpenMode, Paths, StagedFile, read_all},
    types::{Index, Instant, Revision, Term},
};

const NAME: &str = "kontiki-backlog";
const MAGIC: &[u8; framed::MAGIC_BYTES] = b"konmark1";
const FIELDS: usize = 8;

/// Reads the backlog marks that were saved before a restart, and treats them as awaiting their upload from the instant
/// `since`. Returns `None` if the file is missing or damaged.
pub(super) fn read(disk: &impl Disk, paths: &Paths, since: Instant) -> Option<Vec<Mark>> {
    let file = disk.open(&paths.member.join(NAME), OpenMode::Read).ok()?;
    let mut frames = Frames::new(MAGIC);
    frames.push(&read_all(&file).ok()?);
    let frame = frames.next_frame().ok()??;
    Some(frame.chunks_exact(8 * FIELDS).map(|fields| decode_mark(fields, since)).collect())
}

/// Decodes one mark of the file. Its entries count as awaiting their upload from the instant `since`.
fn decode_mark(mut fields: &[u8], since: Instant) -> Mark {
    let [index, term, digest, revision, earliest, time, bytes, changed] =
        [(); FIELDS].map(|()| fields.get_u64_le());
    let index = Index(index);
    let earliest = UnixMillis(earliest);
    let time = UnixMillis(time);
    Mark {
        last: LogId { term: Term(term), index },
        link: if digest == 0 { None } else { Some(Link { index, digest }) },
        stamp: Stamp {
            revision: Revision(revision as i64),
            earliest_time: earliest,
            latest_time: time,
            waiting_since: since,
            changed: changed != 0,
        },
        bytes: bytes as usize,
    }
}

/// Atomically replaces the file of saved backlog marks with `marks`. Removes the file if `marks` is empty.
pub(super) fn write(disk: &impl Disk, paths: &Paths, marks: &[Mark]) -> io::Result<()> {
    if marks.is_empty() {
        let path = paths.member.join(NAME);
        return if disk.exists(&path)? { disk.remove_file(&path) } else { Ok(()) };
    }
    let (magic, mut checksum) = framed::start(MAGIC);
    let frame = framed::frame(&mut checksum, |out| {
        for Mark { last, link, stamp, bytes } in marks {
            let digest = link.map_or(0, |link| link.digest);
            let revision = stamp.revision.0 as u64;
            let fields: [u64; FIELDS] = [
                last.index.0,
                last.term.0,
                digest,
                revision,
                stamp.earliest_time.0,
                stamp.latest_time.0,
                *bytes as u64,
                stamp.changed.into(),
            ];
            for field in fields {
                out.put_u64_le(field);
            }
        }
    });
    StagedFile::replace(disk, &paths.member, NAME, &[magic, frame, framed::end(checksum)].concat())
}
