//! Reads and writes the files below `--dir`. All are private, and each is replaced in one step.
#![allow(clippy::disallowed_methods, reason = "the operator's files, and no member's")]

use std::{
    fs::{self, DirBuilder},
    io::{self, ErrorKind},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use super::certificate::Certificate;
use crate::{
    cli::{
        fail::{Exit, Failure, Outcome},
        private_file::{PrivateFile, cannot_write},
    },
    go,
    storage::OsDisk,
};

pub fn cannot_read(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Io, format!("read {}: {}", path.display(), go::io_text(error)))
}

pub fn read(path: &Path) -> Result<String, Failure> {
    fs::read_to_string(path).map_err(|error| cannot_read(path, &error))
}

pub fn read_certificate(path: &Path) -> Result<Certificate, Failure> {
    let pem = read(path)?;
    Certificate::parse(pem)
        .ok_or_else(|| Failure::error(format!("{} is no certificate from kontiki init", path.display())))
}

/// Returns the sorted names in `directory`, which may be missing, without hidden ones.
pub fn list(directory: &Path) -> Result<Vec<String>, Failure> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|error| cannot_read(directory, &error))?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|error| cannot_read(directory, &error))?;
        if let Ok(name) = entry.file_name().into_string()
            && !name.starts_with('.')
        {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

/// Gives the file `path` the content `text`. It must not be a key.
pub fn replace(path: &Path, text: &str) -> Outcome {
    let mut file = PrivateFile::begin(path)?;
    file.write(text.as_bytes())?;
    file.replace()
}

pub fn rename(from: &Path, to: &Path) -> Outcome {
    fs::rename(from, to).and_then(|()| OsDisk.sync_parent(to)).map_err(|error| cannot_write(to, &error))
}

/// Moves the file `from` into `folder`, which may be missing, under `name`.
pub fn move_into(from: &Path, folder: &Path, name: &str) -> Outcome {
    DirBuilder::new()
        .mode(0o700)
        .recursive(true)
        .create(folder)
        .map_err(|error| cannot_write(folder, &error))?;
    rename(from, &folder.join(name))
}

/// The folders that a command has created. Dropping this removes them, so that a failed command can be repeated.
#[derive(Default)]
pub struct NewFolders(Vec<PathBuf>);

impl NewFolders {
    /// Creates the folder `path`, and any missing ones above it. Fails if it exists.
    pub fn create(&mut self, path: &Path) -> Outcome {
        let parent = path.parent().unwrap_or(path);
        DirBuilder::new()
            .mode(0o700)
            .recursive(true)
            .create(parent)
            .map_err(|error| cannot_write(path, &error))?;
        DirBuilder::new().mode(0o700).create(path).map_err(|error| cannot_write(path, &error))?;
        self.0.push(path.to_owned());
        OsDisk.sync_parent(path).map_err(|error| cannot_write(path, &error))
    }

    pub fn keep(mut self) {
        self.0.clear();
    }
}

impl Drop for NewFolders {
    fn drop(&mut self) {
        for path in &self.0 {
            // The command reports its own error.
            let _ = fs::remove_dir_all(path);
        }
    }
}
