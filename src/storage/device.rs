//! Detects corruption on the storage device that the page cache hides. The scrubber runs it over the backend's files.
//!
//! RocksDB verifies its checksums on the bytes that the operating system returns, which may come from the page cache.
//! If the device has the same bytes, it is intact too. Comparing the two needs no knowledge of the file formats, and no
//! second open database.

use std::{io, path::Path};

use super::{Disk, DiskFile as _, OpenMode};
use crate::{error::Fault, types::common_prefix_len};

/// Compares the page cache with the storage device for up to `bytes_max` bytes at `offset` of an append-only file, and
/// returns a corruption error if they differ. Returns the number of bytes compared, which is 0 at the end of the file
/// or if the file was removed.
pub(crate) fn compare_with_page_cache(
    disk: &impl Disk,
    path: &Path,
    offset: u64,
    bytes_max: usize,
) -> Result<usize, Fault> {
    let read_error = |error| Fault::reading(format!("read {}", path.display()), error);
    let file = match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        opened => opened.map_err(read_error)?,
    };

    let mut cached = vec![0; bytes_max];
    let cached_len = file.read_at(offset, &mut cached).map_err(read_error)?;
    // The file may grow meanwhile, so read no more from the device than the cache has returned.
    let mut stored = vec![0; cached_len];
    let count = file.read_device_at(offset, &mut stored).map_err(read_error)?;
    if cached[..count] == stored[..count] {
        return Ok(count);
    }

    let equal_bytes = common_prefix_len(&cached, &stored);
    Err(Fault::corrupt(format!(
        "the backend is corrupt: the device and the page cache differ in {} at offset {}",
        path.display(),
        offset + equal_bytes as u64
    )))
}
