//! Finds damage on the device that the page cache hides.
//!
//! RocksDB verifies its checksums on what the system gives it, which may be a cached page. The device is sound, too, if it
//! has the same bytes. This needs no knowledge of the files' formats, and no second open database.

use std::{io, path::Path};

use super::{Disk, DiskFile as _, OpenMode};
use crate::error::Fault;

/// Compares up to `bytes_max` bytes of an append-only file with the device. Returns how many: 0 at the end of the file, or
/// if it has been removed.
pub(crate) fn compare(disk: &impl Disk, path: &Path, offset: u64, bytes_max: usize) -> Result<usize, Fault> {
    let fault = |error| Fault::reading(format!("read {}", path.display()), error);
    let file = match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        opened => opened.map_err(fault)?,
    };
    let mut cached = vec![0; bytes_max];
    let mut stored = vec![0; file.read_at(offset, &mut cached).map_err(fault)?];
    let count = file.read_device_at(offset, &mut stored).map_err(fault)?;
    if cached[..count] == stored[..count] {
        return Ok(count);
    }
    let equal = cached.iter().zip(&stored).take_while(|(cached, stored)| cached == stored).count();
    Err(Fault::corrupt(format!(
        "the backend is corrupt: the device and the page cache differ in {} at offset {}",
        path.display(),
        offset + equal as u64
    )))
}
