//! Reads snapshots and deltas from an archive store, and checks them for damage. Restores and verification share this
//! code, so both make the same checks.

use std::{fmt, io, path::Path};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesOrdered};

use super::{
    catalog::Timeline,
    delta::Delta,
    keys::{BackupKeys, filter_whole},
    names::{DeltaName, SnapshotName},
    snapshot_check::{SnapshotCheck, Take, UNDECRYPTABLE},
    store::{ArchiveStore, Call},
};
use crate::{
    error::Fault,
    interchange::{self, bbolt::Database},
    mvcc::{self, FINISHED, SCHEDULED},
    storage::{Disk, DiskFile, MemDisk, OpenMode, snapshot_body},
    types::Revision,
};

/// The number of bytes of a snapshot that one ranged read fetches from the store.
pub(crate) const CHUNK_BYTES: u64 = 8 << 20;

/// The maximum number of concurrent reads from the store. `READ_BYTES_MAX` limits their total size.
const READS_MAX: usize = 32;
const READ_BYTES_MAX: u64 = 4 * CHUNK_BYTES;

/// An archive object that can't be used for a restore, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Damage {
    /// The full name of the damaged object.
    pub object: String,
    /// A description of what is wrong with the object, such as "checksum mismatch".
    pub why: String,
}

impl Damage {
    pub(super) fn new(object: &impl ToString, why: impl ToString) -> Self {
        Self { object: object.to_string(), why: why.to_string() }
    }

    pub(super) fn foreign(object: &impl ToString) -> Self {
        Self::new(object, "another cluster has written it")
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is damaged ({})", self.object, self.why)
    }
}

/// The result of reading and checking an archive object. The inner error means that the object is damaged; the outer
/// error is a failure of the store or a missing key, and says nothing about the object.
pub(super) type Checked<T> = Result<Result<T, Damage>, Fault>;

/// A prefetching queue of reads from an archive store. It runs several reads concurrently, and returns their results in
/// order.
pub(super) struct ReadAhead<'a> {
    waiting: Box<dyn Iterator<Item = (u64, Call<'a, Bytes>)> + Send + 'a>,
    running: FuturesOrdered<Call<'a, Bytes>>,
    lengths: std::collections::VecDeque<u64>,
}

impl<'a> ReadAhead<'a> {
    fn new(reads: impl Iterator<Item = (u64, Call<'a, Bytes>)> + Send + 'a) -> Self {
        Self { waiting: Box::new(reads), running: FuturesOrdered::new(), lengths: Default::default() }
    }

    pub fn deltas(store: &'a dyn ArchiveStore, names: &'a [DeltaName]) -> Self {
        Self::new(names.iter().map(move |name| {
            let read: Call<'a, Bytes> = Box::pin(async move { store.get(&name.to_string()).await });
            (name.bytes, read)
        }))
    }

    /// Reads the object `name`, which has `bytes` bytes, in chunks of `CHUNK_BYTES`.
    fn chunks(store: &'a dyn ArchiveStore, name: &'a str, bytes: u64) -> Self {
        Self::new((0..bytes.div_ceil(CHUNK_BYTES)).map(move |chunk| {
            let start = chunk * CHUNK_BYTES;
            let end = bytes.min(start + CHUNK_BYTES);
            (CHUNK_BYTES, store.get_range(name, start..end))
        }))
    }

    /// Returns the next prefetched delta, decoded and checked. `name` must be the name of that delta.
    pub async fn delta(&mut self, name: &DeltaName, keys: &BackupKeys) -> Checked<Delta> {
        let decryptor = keys.decryptor(name, name.key)?;
        let object = match self.next(name.to_string()).await? {
            Ok(object) => object.unwrap_or_default(),
            Err(damage) => return Ok(Err(damage)),
        };
        let Ok(plain) = filter_whole(decryptor, object) else {
            return Ok(Err(Damage::new(name, UNDECRYPTABLE)));
        };
        Ok(Delta::decode(name, &plain).map_err(|why| Damage::new(name, why)))
    }

    async fn next(&mut self, name: String) -> Checked<Option<Bytes>> {
        while self.running.len() < READS_MAX
            && self.lengths.iter().sum::<u64>() < READ_BYTES_MAX
            && let Some((bytes, read)) = self.waiting.next()
        {
            self.lengths.push_back(bytes.min(READ_BYTES_MAX));
            self.running.push_back(read);
        }
        self.lengths.pop_front();
        match self.running.next().await.transpose() {
            Ok(bytes) => Ok(Ok(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(Err(Damage::new(&name, "it was removed after the archive was listed")))
            }
            Err(error) => Err(Fault::io(format!("read {name}"), error)),
        }
    }
}

pub(super) async fn read_delta(
    store: &dyn ArchiveStore,
    keys: &BackupKeys,
    name: DeltaName,
) -> Checked<Delta> {
    ReadAhead::deltas(store, &[name]).delta(&name, keys).await
}

/// Reads snapshots from an archive store. A snapshot that can't be read while listings still work counts as damaged, so
/// that the caller can fall back to another snapshot.
pub(super) struct SnapshotReader<'a> {
    store: &'a dyn ArchiveStore,
    keys: BackupKeys,
    /// The store's error for the first snapshot that could not be read although listings worked.
    pub denied: Option<Fault>,
}

impl<'a> SnapshotReader<'a> {
    pub fn new(store: &'a dyn ArchiveStore, keys: &BackupKeys) -> Self {
        Self { store, keys: keys.clone(), denied: None }
    }

    /// Checks that `snapshot` and the delta that continues it belong to the same cluster history. If that delta begins
    /// before the snapshot, their names can't show this, so the delta is read.
    pub async fn check_history(&self, timeline: &Timeline, snapshot: &SnapshotName) -> Checked<()> {
        let link = snapshot.link();
        if let Some(&next) = timeline.path(link).first()
            && next.after != link
            && let Ok(delta) = read_delta(self.store, &self.keys, next).await?
            && delta.contradicts(link)
        {
            return Ok(Err(Damage::foreign(snapshot)));
        }
        Ok(Ok(()))
    }

    /// Downloads `snapshot` to `path`, checks it and opens it. Calls `count` with the length of each chunk of the
    /// object, for progress reports.
    pub async fn fetch<D: Disk>(
        &mut self,
        snapshot: &SnapshotName,
        disk: &D,
        path: &Path,
        count: &mut (dyn FnMut(u64) + Send),
    ) -> Checked<Database<D::File>> {
        let cannot_write = |error| Fault::io(format!("write {}", path.display()), error);
        let mut file = disk.open(path, OpenMode::Truncate).map_err(cannot_write)?;
        let mut offset = 0;
        let mut take = |chunk: &[u8]| {
            file.write_at(offset, chunk).map_err(cannot_write)?;
            offset += chunk.len() as u64;
            Ok(())
        };
        if let Err(damage) = self.read(snapshot, &mut take, count).await? {
            return Ok(Err(damage));
        }
        match open(file, snapshot) {
            Err(Fault::Corrupt(why) | Fault::Refused(why)) => Ok(Err(Damage::new(snapshot, why))),
            opened => opened.map(Ok),
        }
    }

    /// Reads `snapshot` from the store, passes its plain bytes to `take`, and checks its SHA-256.
    async fn read(
        &mut self,
        snapshot: &SnapshotName,
        take: Take<'_>,
        count: &mut (dyn FnMut(u64) + Send),
    ) -> Checked<()> {
        let mut check = SnapshotCheck::new(self.keys.decryptor(snapshot, snapshot.key)?);
        let store = self.store;
        let name = snapshot.to_string();
        let mut chunks = ReadAhead::chunks(store, &name, snapshot.bytes);
        let fault = loop {
            match chunks.next(name.clone()).await {
                Ok(Ok(Some(chunk))) => {
                    count(chunk.len() as u64);
                    check.push(chunk, take)?;
                }
                Ok(Ok(None)) => return Ok(check.finish(take)?.map_err(|why| Damage::new(snapshot, why))),
                Ok(Err(damage)) => return Ok(Err(damage)),
                Err(fault) => break fault,
            }
        };
        drop(chunks);

        // If the store still lists objects, the failure concerns only this snapshot, and another one may be readable.
        let store_works = store.list(&snapshot.timeline.snapshots_dir(), "", 1).await.is_ok();
        if store_works && let Fault::Io { source, .. } = &fault {
            let damage = Damage::new(snapshot, format!("it can't be read: {source}"));
            self.denied.get_or_insert(fault);
            return Ok(Err(damage));
        }
        Err(fault)
    }
}

/// Opens a downloaded snapshot file, reads all its rows, and checks that its revision and index agree with those in
/// `name`.
fn open<F: DiskFile>(file: F, name: &SnapshotName) -> Result<Database<F>, Fault> {
    let database = Database::open(file, "the snapshot")?;
    interchange::check_version(&database, "the snapshot")?;
    let newest = interchange::summarize(&database)?.revision.max(Revision(1));
    let scheduled_compaction = mvcc::compaction_revision(&database, SCHEDULED)?;
    let finished_compaction = mvcc::compaction_revision(&database, FINISHED)?;
    let revision = newest.max(scheduled_compaction).max(finished_compaction);
    let index = snapshot_body::applied_index(&database)?;
    if revision != name.at.revision || index < name.at.index {
        return Err(Fault::corrupt(format!(
            "it is at entry {index} and revision {revision}, unlike its name"
        )));
    }
    Ok(database)
}

/// Reads all snapshots and deltas of a timeline, and returns the damaged ones. Pass their names to
/// [`Timeline::without`] to see what can still be restored. `progress` is called with the number of bytes read so far,
/// out of [`Timeline::bytes`].
///
/// # Errors
/// Fails if the store fails, or an object is encrypted: see [`verify_encrypted`]. Damaged objects are not errors.
pub async fn verify(
    store: &dyn ArchiveStore,
    timeline: &Timeline,
    progress: &(dyn Fn(u64) + Sync),
) -> Result<Vec<Damage>, Fault> {
    verify_encrypted(store, &BackupKeys::default(), timeline, progress).await
}

/// Like [`verify`], for a timeline that may have objects which are encrypted with `keys`.
///
/// # Errors
/// Fails if the store fails, or the key of an object is missing.
pub async fn verify_encrypted(
    store: &dyn ArchiveStore,
    keys: &BackupKeys,
    timeline: &Timeline,
    progress: &(dyn Fn(u64) + Sync),
) -> Result<Vec<Damage>, Fault> {
    verify_with(store, keys, timeline, None::<(&MemDisk, _)>, progress).await
}

/// Reads all snapshots and deltas of a timeline and returns the damaged ones, like [`verify`]. Given a `scratch` file,
/// it also downloads each snapshot there and opens it as a restore would.
pub(crate) async fn verify_with(
    store: &dyn ArchiveStore,
    keys: &BackupKeys,
    timeline: &Timeline,
    scratch: Option<(&impl Disk, &Path)>,
    progress: &(dyn Fn(u64) + Sync),
) -> Result<Vec<Damage>, Fault> {
    let mut damaged = Vec::new();
    let mut done = 0;
    let mut count = |bytes: u64| {
        done += bytes;
        progress(done);
    };
    let mut reader = SnapshotReader::new(store, keys);
    for name in &timeline.snapshots {
        let read = match scratch {
            Some((disk, path)) => reader.fetch(name, disk, path, &mut count).await?.map(drop),
            None => reader.read(name, &mut |_| Ok(()), &mut count).await?,
        };
        let history = reader.check_history(timeline, name).await?;
        if let Err(damage) = read.and(history) {
            damaged.push(damage);
        }
    }
    // If no snapshot is usable and the store has denied a read, the store's error is the one to report.
    if let Some(fault) = reader.denied
        && damaged.len() == timeline.snapshots.len()
    {
        return Err(fault);
    }

    let mut deltas = ReadAhead::deltas(store, &timeline.deltas);
    for name in &timeline.deltas {
        if let Err(damage) = deltas.delta(name, keys).await? {
            damaged.push(damage);
        }
        count(name.bytes);
    }
    Ok(damaged)
}
