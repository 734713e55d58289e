//! The flag `--backup-key-file` of the commands that read or write a backup, the decryption of snapshot files, and the
//! command that generates a key.

use std::{io, path::Path};

use bytes::Bytes;

use super::{
    emit,
    fail::{Exit, Failure, Outcome},
    gnu_flags::{Flag, Flags, Kind},
    private_file,
    scratch::Scratch,
    words,
};
use crate::{
    archive::{BackupKeys, Filter, KeyId},
    error::Fault,
    go,
    server::backup::encryption::{self, HEADER_BYTES_MAX, NewKey, PublicKey},
    storage::{Disk as _, DiskFile as _, OpenMode, OsDisk, OsFile},
};

const NAME: &str = "backup-key-file";

/// The flag of a command that reads a backup.
pub const FLAG: Flag = Flag::new(NAME, Kind::Text, "", "File with the secret keys of an encrypted backup");

/// The flag of `snapshot save`.
pub const SAVE_FLAG: Flag =
    Flag::new(NAME, Kind::Text, "", "Compress the snapshot, and encrypt it with the first key in this file");

/// How many bytes of an encrypted file are read at a time.
const CHUNK_BYTES: u64 = 1 << 20;

/// Returns the keys in `--backup-key-file`, or no keys without that flag.
pub fn secret_keys(flags: &Flags) -> Result<BackupKeys, Failure> {
    if flags.text(NAME).is_empty() {
        return Ok(BackupKeys::default());
    }
    BackupKeys::read(&words::path(flags.text(NAME))).map_err(|fault| Failure::args(fault.to_string()))
}

/// Returns the key with which `snapshot save` encrypts, or `None` without the flag.
pub fn public_key(flags: &Flags) -> Result<Option<PublicKey>, Failure> {
    // An empty value, as from an unset variable, is an error here: it must not give a plain backup.
    if !flags.is_given(NAME) {
        return Ok(None);
    }
    let path = words::path(flags.text(NAME));
    let key = PublicKey::read_first(&path).map_err(|fault| Failure::args(fault.to_string()))?;
    Ok(Some(key))
}

/// Fails if `path` is the file of `--backup-key-file`, which a snapshot with that name would replace.
pub fn check_is_no_key_file(path: &Path, flags: &Flags) -> Outcome {
    let Ok(key_file) = words::path(flags.text(NAME)).canonicalize() else { return Ok(()) };
    if path.canonicalize().is_ok_and(|path| path == key_file) {
        return Err(Failure::args(format!("{} is the key file, and is left as it is", path.display())));
    }
    Ok(())
}

/// Runs `utl archive new-key`: writes a new secret key to a new file, and prints its public key.
pub fn new_key(flags: &Flags) -> Outcome {
    let key = NewKey::generate();
    private_file::create(Path::new(&flags.args[0]), key.file_text.as_bytes())?;
    emit(format!("{}\n", key.public_key).into())
}

/// Returns `file` if it is a plain snapshot. If it is encrypted, returns a decrypted copy, which has no name in the
/// file system. `name` is how messages refer to the snapshot.
pub fn decrypt_if_encrypted(file: OsFile, name: &str, flags: &Flags) -> Result<OsFile, Failure> {
    let keys = secret_keys(flags)?;
    // The caller reports a file that can't be read, in etcd's words.
    let Ok(start) = read_chunk(&file, 0, HEADER_BYTES_MAX as u64) else { return Ok(file) };
    if !encryption::is_encrypted(&start) {
        return Ok(file);
    }
    let Some(key) = encryption::key_in_header(&start) else {
        return Err(Failure::error(format!(
            "{name} is encrypted, but not by Kontiki, or its header is damaged: try age -d on it"
        )));
    };

    let decryptor = keys.decryptor(&name, Some(key))?;
    let directory = std::env::temp_dir();
    let mut plain = unnamed_file(&directory).map_err(|why| cannot_store_copy(name, &directory, &why))?;
    match decrypt(&file, decryptor, &mut plain) {
        Ok(()) => Ok(plain),
        Err(DecryptError::Read(error)) => Err(Fault::io(format!("read {name}"), error).into()),
        Err(DecryptError::Write(error)) => Err(cannot_store_copy(name, &directory, &go::io_text(&error))),
        Err(DecryptError::Damaged) => Err(damaged_failure(name, key)),
    }
}

fn damaged_failure(name: &str, key: KeyId) -> Failure {
    Fault::corrupt(format!("{name} is damaged or truncated: it fails to decrypt with its key, {key}")).into()
}

fn cannot_store_copy(name: &str, directory: &Path, why: &str) -> Failure {
    let directory = directory.display();
    let text =
        format!("cannot decrypt {name} into {directory} ({why}): set TMPDIR to a directory that can hold it");
    Failure::new(Exit::Io, text)
}

/// Creates a file in `directory` that disappears when it is closed, even if the process is killed.
fn unnamed_file(directory: &Path) -> Result<OsFile, String> {
    let scratch = Scratch::within(directory).map_err(|failure| failure.text.unwrap_or_default())?;
    OsDisk.open(&scratch.path().join("decrypted"), OpenMode::Truncate).map_err(|error| go::io_text(&error))
}

enum DecryptError {
    Read(io::Error),
    Write(io::Error),
    Damaged,
}

fn decrypt(file: &OsFile, mut decryptor: Box<dyn Filter>, plain: &mut OsFile) -> Result<(), DecryptError> {
    let mut read_bytes = 0;
    let mut written_bytes = 0;
    loop {
        let chunk = read_chunk(file, read_bytes, CHUNK_BYTES).map_err(DecryptError::Read)?;
        let is_end = chunk.is_empty();
        read_bytes += chunk.len() as u64;
        if is_end {
            decryptor.end();
        } else {
            decryptor.push(chunk);
        }
        while let Some(chunk) = decryptor.pull().map_err(|_| DecryptError::Damaged)? {
            plain.write_at(written_bytes, &chunk).map_err(DecryptError::Write)?;
            written_bytes += chunk.len() as u64;
        }
        if is_end {
            return Ok(());
        }
    }
}

/// Reads up to `bytes_max` bytes of `file` from `offset`.
fn read_chunk(file: &OsFile, offset: u64, bytes_max: u64) -> io::Result<Bytes> {
    let length = file.len()?.saturating_sub(offset).min(bytes_max);
    let mut chunk = vec![0; length as usize];
    let read_bytes = file.read_at(offset, &mut chunk)?;
    chunk.truncate(read_bytes);
    Ok(chunk.into())
}
