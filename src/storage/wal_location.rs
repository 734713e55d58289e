//! Reads and writes `member/kontiki-wal-dir`, which holds the path of a member's `--wal-dir`. A restore of
//! `member/snap/db` in place has no flag for the old WAL, and finds it through this file. It is only a hint: `pairing`
//! still checks that the WAL at that path is the directory's own.
//!
//! A copy of the data directory must not find the WAL of the original, which has later entries. So the file also has
//! its own identity and the directory's path. Its three fields are separated by zero bytes.

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use super::{Disk, DiskFile as _, OpenMode, OsDisk, Paths, read_all};

const NAME: &str = "kontiki-wal-dir";

/// Returns the identity of the file in `member_dir`, as text. A rename keeps it, and a copy has another.
fn identity(member_dir: &Path) -> Option<String> {
    let file = OsDisk.open(&member_dir.join(NAME), OpenMode::Read).ok()?;
    Some(file.identity()?.to_string())
}

/// Returns the directory in which the member in `member_dir` last had a separate WAL. Returns `None` if it has had
/// none, or if `member_dir` is a copy.
pub(crate) fn read(member_dir: &Path) -> Option<PathBuf> {
    let file = OsDisk.open(&member_dir.join(NAME), OpenMode::Read).ok()?;
    let bytes = read_all(&file).ok()?;
    let fields: Vec<&OsStr> = bytes.split(|byte| *byte == 0).map(OsStr::from_bytes).collect();
    let [stored_identity, original, wal] = fields[..] else { return None };

    let own_identity = identity(member_dir)?;
    // A snapshot of the file system keeps the identity, but unlike a rename it leaves the original in its place.
    let is_elsewhere = OsDisk.resolve(member_dir).ok()? != original;
    let is_snapshot = is_elsewhere && identity(Path::new(original)).as_ref() == Some(&own_identity);
    let is_copy = stored_identity != own_identity.as_str() || is_snapshot;
    if is_copy { None } else { Some(wal.into()) }
}

/// Records where the WAL is, unless it is in its usual place.
pub(crate) fn store(paths: &Paths) -> io::Result<()> {
    if paths.wal == Paths::new(&paths.data, None).wal {
        return Ok(());
    }
    let mut file = OsDisk.open(&paths.member.join(NAME), OpenMode::Create)?;
    let identity = file.identity().unwrap_or(0).to_string();
    let member = OsDisk.resolve(&paths.member)?;
    let wal = OsDisk.resolve(&paths.wal)?;
    let bytes = [identity.as_bytes(), member.as_os_str().as_bytes(), wal.as_os_str().as_bytes()].join(&0);
    if read_all(&file)? == bytes {
        return Ok(());
    }
    file.set_len(0)?;
    file.write_at(0, &bytes)?;
    file.sync()?;
    OsDisk.sync_dir(&paths.member)
}
