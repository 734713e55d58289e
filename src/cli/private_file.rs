//! Writes files that only their owner may read, such as keys and exports. A file appears whole or not at all.
#![allow(clippy::disallowed_methods, reason = "the operator's files, and no member's")]

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use super::fail::{Exit, Failure};
use crate::{go, storage::OsDisk};

/// A file that is being written beside its target. Dropping it removes it.
pub struct PrivateFile {
    file: File,
    part: PathBuf,
    target: PathBuf,
}

impl PrivateFile {
    /// Begins the file that is to become `target`.
    pub fn begin(target: &Path) -> Result<Self, Failure> {
        let mut part = target.to_owned();
        part.as_mut_os_string().push(format!(".{:08x}.part", rand::random::<u32>()));
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&part)
            .map_err(|error| cannot_write(target, &error))?;
        Ok(Self { file, part, target: target.to_owned() })
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.file.write_all(bytes).map_err(|error| cannot_write(&self.target, &error))
    }

    /// Gives the file its name. Fails if a file has that name.
    pub fn create(self) -> Result<(), Failure> {
        self.publish(|part, target| {
            // Reserving the name works on each file system, unlike a hard link or a rename that replaces nothing.
            File::options().write(true).create_new(true).mode(0o600).open(target)?;
            fs::rename(part, target)
        })
    }

    /// Gives the file its name, in place of any file that has it.
    pub fn replace(self) -> Result<(), Failure> {
        self.publish(|part, target| fs::rename(part, target))
    }

    fn publish(self, rename: fn(&Path, &Path) -> io::Result<()>) -> Result<(), Failure> {
        self.file
            .sync_all()
            .and_then(|()| rename(&self.part, &self.target))
            .and_then(|()| OsDisk.sync_parent(&self.target))
            .map_err(|error| cannot_write(&self.target, &error))
    }
}

impl Drop for PrivateFile {
    fn drop(&mut self) {
        // The temporary file no longer exists if it has been renamed, so ignore the error.
        let _ = fs::remove_file(&self.part);
    }
}

/// Creates the file `path` with `bytes`. Fails if it exists.
pub fn create(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    let mut file = PrivateFile::begin(path)?;
    file.write(bytes)?;
    file.create()
}

/// Returns the failure for an `error` in writing `path`.
pub fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    match error.kind() {
        ErrorKind::AlreadyExists => {
            Failure::error(format!("{} exists, and is left as it is", path.display()))
        }
        _ => Failure::new(Exit::Io, format!("write {}: {}", path.display(), go::io_text(error))),
    }
}
