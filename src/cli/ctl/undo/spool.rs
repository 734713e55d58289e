//! Buffers the writes of an undo plan until the user confirms it: in memory, spilling to a temporary file if the plan
//! is large.
//!
//! This ensures that `ctl undo` carries out exactly the plan that it showed, even if the past revision is compacted in
//! the meantime.

#![allow(clippy::disallowed_methods, reason = "a file that only this process sees")]

use std::{
    fs::{self, File},
    io::{self, BufReader, Cursor, Read, Seek as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
};

use super::plan::Write;
use crate::{
    cli::fail::{Exit, Failure, Outcome},
    go,
    mvcc::{KvBytes, KvRef},
};

const MEMORY_BYTES_MAX: usize = 32 << 20;

/// A first-in, first-out buffer of planned writes that spills to disk. Each write is stored as a length and an encoded
/// key-value, in which version 0 marks a deletion.
pub struct Spool {
    /// The temporary file with the older writes, once the buffer has outgrown its memory limit.
    file: Option<File>,
    memory: Vec<u8>,
    memory_bytes_max: usize,
    count: u64,
}

impl Default for Spool {
    fn default() -> Self {
        Self { file: None, memory: Vec::new(), memory_bytes_max: MEMORY_BYTES_MAX, count: 0 }
    }
}

impl Spool {
    pub fn push(&mut self, write: &Write) -> Outcome {
        let kv = KvRef {
            key: &write.key,
            modified: write.seen_mod_revision,
            version: write.value.is_some().into(),
            value: write.value.as_deref().unwrap_or_default(),
            lease: write.lease,
            ..KvRef::default()
        };
        let KvBytes(bytes) = kv.encode();
        self.memory.extend(bytes.len().to_ne_bytes());
        self.memory.extend_from_slice(&bytes);
        self.count += 1;
        if self.memory.len() > self.memory_bytes_max {
            self.spill().map_err(|error| {
                let text = format!(
                    "failed to keep the plan in {}: {}. Nothing was changed: set TMPDIR to a directory with room for \
                     the keys and values",
                    std::env::temp_dir().display(),
                    go::io_text(&error)
                );
                Failure::new(Exit::Io, text)
            })?;
        }
        Ok(())
    }

    fn spill(&mut self) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(unnamed_file()?),
        };
        file.write_all(&self.memory)?;
        self.memory.clear();
        Ok(())
    }

    pub fn into_writes(self) -> io::Result<impl Iterator<Item = io::Result<Write>>> {
        let memory = Cursor::new(self.memory);
        let mut bytes: Box<dyn Read> = match self.file {
            Some(mut file) => {
                file.rewind()?;
                Box::new(BufReader::new(file).chain(memory))
            }
            None => Box::new(memory),
        };
        Ok((0..self.count).map(move |_| read(&mut bytes)))
    }
}

fn read(from: &mut impl Read) -> io::Result<Write> {
    let mut length = [0; size_of::<usize>()];
    from.read_exact(&mut length)?;
    let mut bytes = vec![0; usize::from_ne_bytes(length)];
    from.read_exact(&mut bytes)?;
    let kv = KvBytes(bytes.into()).decode().map_err(io::Error::other)?;
    let value = if kv.version > 0 { Some(kv.value) } else { None };
    Ok(Write { key: kv.key, seen_mod_revision: kv.modified, value, lease: kv.lease })
}

/// Creates a temporary file and unlinks it at once. The values written to it may be secrets, so it must not be
/// reachable by name or outlive the process.
fn unnamed_file() -> io::Result<File> {
    let path = std::env::temp_dir().join(format!("kontiki-undo-{:016x}", rand::random::<u64>()));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(&path)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{LeaseId, Revision};

    #[test]
    fn writes_come_back_in_order_from_the_file_and_from_memory() {
        let write = |n: u8| Write {
            key: vec![n].into(),
            seen_mod_revision: Revision((n % 2).into()),
            value: (n % 3).checked_sub(1).map(|length| vec![n; length.into()].into()),
            lease: LeaseId(-i64::from(n)),
        };
        let writes: Vec<_> = (0..50).map(write).collect();
        for memory_bytes_max in [0, 100, MEMORY_BYTES_MAX] {
            let mut spool = Spool { memory_bytes_max, ..Spool::default() };
            writes.iter().for_each(|write| spool.push(write).unwrap());
            assert!(spool.memory.len() <= memory_bytes_max);
            assert_eq!(spool.into_writes().unwrap().collect::<io::Result<Vec<_>>>().unwrap(), writes);
        }
    }
}
