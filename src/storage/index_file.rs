//! Stores a copy of the in-memory key index in the file `member/kontiki-index/REVISION` (in hex), so that startup need
//! not scan all revisions.
//!
//! The backend records which file is valid, and its checksum; any other file is a leftover. The file is optional: if it
//! can't be written, the member retries later, and if it can't be read, the member rebuilds the index from the backend.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::{
    Disk, DiskFile, OpenMode, Paths,
    frames_file::{FramesReader, FramesWriter},
};
use crate::{
    error::Fault,
    framed::MAGIC_BYTES,
    mvcc::{Cut, Overtaken, SavedIndexName, Store},
    table::Tables,
    types::Revision,
};

const MAGIC: &[u8; MAGIC_BYTES] = b"kontikii";

/// The reason why saving the key index to a file failed.
pub(crate) enum NotWritten {
    /// A compaction or a snapshot install happened while the key index was being saved, so the saved copy would be
    /// unusable.
    Overtaken,
    /// The file would be larger than the caller allows.
    TooLarge,
    /// An I/O error occurred while the key index file was being written.
    Failed(Fault),
}

impl From<Fault> for NotWritten {
    fn from(fault: Fault) -> Self {
        Self::Failed(fault)
    }
}

/// Returns the file name for the key index that was saved at revision `at`.
pub(super) fn name_of(at: Revision) -> String {
    format!("{:016x}", at.0)
}

fn path_of(dir: &Path, at: Revision) -> PathBuf {
    dir.join(name_of(at))
}

/// Writes the key index of `store`, as of the revision of `cut`, to a file and syncs it. Startup uses the file only
/// after the returned name has been recorded in the backend. On failure, removes the partial file to free its space.
pub(crate) fn write<T: Tables>(
    disk: &impl Disk,
    paths: &Paths,
    store: &Store<T>,
    cut: &mut Cut,
    bytes_max: u64,
) -> Result<SavedIndexName, NotWritten> {
    assert!(cut.at() <= store.revision(), "saved key index is ahead of the backend");
    let path = path_of(&paths.index, cut.at());
    let written = write_to(disk, &path, &paths.index, store, cut, bytes_max);
    if written.is_err() {
        let _ = disk.remove_file(&path);
    }
    written
}

fn write_to<T: Tables>(
    disk: &impl Disk,
    path: &Path,
    dir: &Path,
    store: &Store<T>,
    cut: &mut Cut,
    bytes_max: u64,
) -> Result<SavedIndexName, NotWritten> {
    // Don't recreate a data directory that has been deleted.
    if let Some(member) = dir.parent()
        && matches!(disk.exists(member), Ok(false))
    {
        return Err(Fault::io(format!("create {}", dir.display()), io::ErrorKind::NotFound.into()).into());
    }
    disk.create_dir_all(dir).map_err(|e| Fault::io(format!("create {}", dir.display()), e))?;

    let mut writer = FramesWriter::create(disk, path, MAGIC)?;
    let mut bytes = 0;
    while let Some(chunk) = cut.next_chunk(store).map_err(|Overtaken| NotWritten::Overtaken)? {
        bytes += chunk.len() as u64;
        if bytes > bytes_max {
            return Err(NotWritten::TooLarge);
        }
        writer.write_frame(|out| out.extend_from_slice(&chunk))?;
    }
    let (mut file, checksum) = writer.finish()?;

    file.sync().map_err(|e| Fault::io(format!("sync {}", path.display()), e))?;
    disk.sync_dir(dir).map_err(|e| Fault::io(format!("sync {}", dir.display()), e))?;
    Ok(SavedIndexName { at: cut.at(), checksum })
}

/// Opens the saved key index file that is recorded in the backend `tables`. Returns `None` if none is recorded, or if
/// the file can't be opened.
pub(crate) fn open<D: Disk>(
    disk: &D,
    paths: &Paths,
    tables: &impl Tables,
) -> Result<Option<FramesReader<D::File>>, Fault> {
    let Some(SavedIndexName { at, checksum }) = SavedIndexName::load(tables)? else { return Ok(None) };
    let path = path_of(&paths.index, at);
    let Ok(file) = disk.open(&path, OpenMode::Read) else { return Ok(None) };
    Ok(Some(FramesReader::new(file, path, MAGIC, Some(checksum))))
}

/// Removes all saved key index files except the one for revision `current`.
pub(crate) fn purge(disk: &impl Disk, paths: &Paths, current: Revision) -> Result<(), Fault> {
    let cleanup_error = |e| Fault::io(format!("clean up {}", paths.index.display()), e);
    let names = match disk.list(&paths.index) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        names => names.map_err(cleanup_error)?,
    };
    let current_name = name_of(current);
    for name in names {
        if name != current_name {
            disk.remove_file(&paths.index.join(name)).map_err(cleanup_error)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{
        mvcc::{Leases, PutRequest, StoreOptions},
        storage::{Backend, ENOSPC, MemBackend, MemDisk},
        table::Batch,
        types::LeaseId,
    };

    struct NoLeases;

    impl Leases for NoLeases {
        fn exists(&self, _: LeaseId) -> bool {
            false
        }

        fn attach(&mut self, _: LeaseId, _: &Bytes) {}

        fn detach(&mut self, _: LeaseId, _: &Bytes) {}
    }

    fn filled() -> (MemBackend, Store<MemBackend>) {
        let backend = MemBackend::new();
        let store = Store::open(backend.clone(), StoreOptions::default()).expect("it is empty");
        for n in 0..20 {
            put(&backend, &store, &format!("key{n}"));
        }
        (backend, store)
    }

    fn put(backend: &MemBackend, store: &Store<MemBackend>, key: &str) {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let request = PutRequest { key, value: "value".into(), ..PutRequest::default() };
        let mut batch = Batch::default();
        let put = store.writer().put(&request, &mut NoLeases, &mut batch, &mut Vec::new());
        put.expect("nothing refuses it");
        backend.write(batch).expect("memory has no faults");
        store.publish();
    }

    /// Opens the store as startup does. Returns whether a saved key index was found, and the reason if it could not be
    /// used.
    fn start(disk: &MemDisk, paths: &Paths, backend: &MemBackend) -> (bool, Option<String>) {
        let mut found = open(disk, paths, backend).expect("memory has no faults");
        let there = found.is_some();
        let pieces = found.as_mut().map(|pieces| pieces as &mut dyn Iterator<Item = _>);
        let (store, unusable) =
            Store::open_from(backend.clone(), StoreOptions::default(), pieces).expect("it is whole");
        assert_eq!(store.revision(), Revision(21));
        (there, unusable.map(|why| why.to_string()))
    }

    #[test]
    fn index_file_is_used_only_if_intact_and_recorded_in_the_backend() {
        let disk = MemDisk::new();
        let paths = Paths::new(Path::new("/data"), None);
        disk.create_dir_all(&paths.member).expect("no fault");
        let (backend, store) = filled();
        let mut cut = store.cut().expect("no fault").expect("no compaction is under way");
        let Ok(name) = write(&disk, &paths, &store, &mut cut, u64::MAX) else {
            panic!("memory has no faults")
        };
        assert_eq!(start(&disk, &paths, &backend), (false, None), "nobody has named it");
        backend.write(name.batch()).expect("memory has no faults");
        assert_eq!(start(&disk, &paths, &backend), (true, None));

        let path = path_of(&paths.index, name.at);
        let mut file = disk.open(&path, OpenMode::Write).expect("it is there");
        let good = crate::storage::read_all(&file).expect("it can be read");
        for at in 0..good.len() {
            file.write_at(at as u64, &[good[at] ^ 1]).expect("it can be written");
            assert!(start(&disk, &paths, &backend).1.is_some(), "byte {at}");
            file.write_at(at as u64, &good[at..=at]).expect("it can be written");
        }
        let other = SavedIndexName { checksum: name.checksum ^ 1, ..name };
        backend.write(other.batch()).expect("memory has no faults");
        let why = start(&disk, &paths, &backend).1.expect("it is another");
        assert!(why.contains("does not match the one recorded in the backend"), "{why}");

        purge(&disk, &paths, name.at).expect("nothing to do");
        assert!(disk.exists(&path).expect("no fault"));
        purge(&disk, &paths, name.at.next()).expect("no fault");
        assert_eq!(start(&disk, &paths, &backend), (false, None));
        backend.write(SavedIndexName::forget()).expect("memory has no faults");
        assert_eq!(SavedIndexName::load(&backend).expect("no fault"), None);
    }

    #[test]
    fn failed_write_removes_the_partial_index_file() {
        let disk = MemDisk::new();
        let paths = Paths::new(Path::new("/data"), None);
        let (_, store) = filled();
        disk.create_dir_all(&paths.index).expect("no fault");
        for step in 0.. {
            let disk = disk.fork();
            let before = disk.operations();
            disk.fail_at(before + step, ENOSPC);
            let mut cut = store.cut().expect("no fault").expect("no compaction is under way");
            match write(&disk, &paths, &store, &mut cut, u64::MAX) {
                Ok(_) => return assert!(step > 4, "it opens, writes, and syncs the file and its name"),
                Err(NotWritten::Failed(_)) => {}
                Err(NotWritten::Overtaken | NotWritten::TooLarge) => panic!("only the disk can fail"),
            }
            assert_eq!(disk.list(&paths.index).expect("it is there"), [""; 0], "step {step}");
        }
    }
}
