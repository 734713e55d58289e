//! Reads the durable bytes of a WAL that is open for appending, for the scrubber and the continuous backup.

use super::Wal;
use crate::{
    error::Fault,
    storage::{
        Disk, DiskFile, OpenMode,
        wal::{
            WalChunk, WalPosition,
            segment::{self, Name},
        },
    },
    types::Index,
};

impl<D: Disk> Wal<D> {
    /// Reads up to `bytes_max` durable WAL bytes from the storage device, bypassing the page cache, for a
    /// [`Scrub`](crate::storage::wal::Scrub). Starts at `from`, but skips segments that recovery no longer needs. Uses
    /// the WAL's open files, because closing another handle would release their locks.
    pub(crate) fn reread(&self, from: WalPosition, bytes_max: usize) -> Result<WalChunk, Fault> {
        let segments: Vec<_> = self.open_segments().collect();
        let first_needed = segments.iter().rposition(|(name, _)| name.index <= self.snapshot).unwrap_or(0);
        let next_segment = segments[first_needed..].iter().find(|(name, _)| name.seq >= from.seq);
        let (name, file) = next_segment.copied().unwrap_or((self.name, &self.tail));
        self.read_segment(name, file, from, bytes_max, DiskFile::read_device_at)
    }

    /// Reads up to `bytes_max` durable WAL bytes for a [`Lookup`](crate::storage::wal::Lookup) of the entries from the
    /// index `first`. Starts at `from`, or at the beginning of the segment that holds `first` if that is later. Fails
    /// if that segment was purged.
    pub(crate) fn read_for(
        &self,
        first: Index,
        from: WalPosition,
        bytes_max: usize,
    ) -> Result<WalChunk, Fault> {
        let all_names = segment::list(&self.disk, &self.dir)?;
        let names = segment::newest_run(&all_names);
        let Some(start) = names.iter().rposition(|name| name.index <= first) else {
            return Err(purged_error(first));
        };
        let Some(&name) = names[start..].iter().find(|name| name.seq >= from.seq) else {
            return Err(purged_error(first));
        };

        // Closing a second handle of a locked segment would release its lock.
        if let Some((_, file)) = self.open_segments().find(|(open_name, _)| *open_name == name) {
            return self.read_segment(name, file, from, bytes_max, DiskFile::read_at);
        }
        let file = match self.disk.open(&name.path(&self.dir), OpenMode::Read) {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Err(purged_error(first)),
            Err(error) => return Err(Fault::io(format!("opening {}", name.text()), error)),
        };
        self.read_segment(name, &file, from, bytes_max, DiskFile::read_at)
    }

    /// Returns the segments that the WAL holds open and locked, oldest first.
    fn open_segments(&self) -> impl Iterator<Item = (Name, &D::File)> {
        self.held.iter().map(|(name, file)| (*name, file)).chain([(self.name, &self.tail)])
    }

    fn read_segment(
        &self,
        name: Name,
        file: &D::File,
        from: WalPosition,
        bytes_max: usize,
        read: fn(&D::File, u64, &mut [u8]) -> std::io::Result<usize>,
    ) -> Result<WalChunk, Fault> {
        let path = name.path(&self.dir);
        let is_tail = name == self.name;
        let read_error = |error| Fault::reading(format!("reading {}", path.display()), error);
        let at = if name.seq == from.seq { from } else { WalPosition { seq: name.seq, offset: 0 } };
        let end = if is_tail { self.durable } else { file.len().map_err(read_error)? };
        let remaining = end.saturating_sub(at.offset);

        let mut bytes = vec![0; remaining.min(bytes_max as u64) as usize];
        // If the file was truncated, the missing bytes stay zeros, which the reader reports as damage.
        read(file, at.offset, &mut bytes).map_err(read_error)?;
        let ends_segment = bytes.len() as u64 == remaining;
        let log_end = WalPosition { seq: self.name.seq, offset: self.durable };
        Ok(WalChunk { path, at, ends_segment, log_end, bytes })
    }
}

fn purged_error(index: Index) -> Fault {
    Fault::corrupt(format!("the segment with entry {index} was purged"))
}
