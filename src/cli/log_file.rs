//! A log file with optional rotation, used by `logging` for each file in `--log-outputs`.
//!
//! On rotation, `etcd.log` is renamed to `etcd-2026-11-21T02-05-10.824.log`, as in etcd, so that existing log
//! collectors find it. The thread that writes a log line also renames the file and deletes expired ones. If compression
//! is enabled, a separate thread compresses the rotated files, giving `etcd-2026-11-21T02-05-10.824.log.gz`.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "log files are not member state")]

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    thread::JoinHandle,
    time::Duration,
};

use flate2::{Compression, write::GzEncoder};

use super::clock::{local, now, rfc3339};
use crate::server::settings::LogRotation;

const DAY: Duration = Duration::from_secs(86_400);

/// A log file that is opened for appending and, if rotation is configured, rotated when it reaches its size limit.
pub(super) struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    rotation: Option<LogRotation>,
    /// The most recently started thread that compresses rotated log files.
    compressing: Option<JoinHandle<()>>,
}

impl LogFile {
    /// Opens the log file at `path` for appending. A new file gets the same mode as in etcd: 0600 with rotation, and
    /// otherwise 0666 minus the umask.
    pub fn open(path: &Path, rotation: Option<LogRotation>) -> io::Result<Self> {
        let mode = if rotation.is_some() { 0o600 } else { 0o666 };
        let file = OpenOptions::new().create(true).append(true).mode(mode).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { path: path.into(), file, bytes, rotation, compressing: None })
    }

    /// Appends a log line, first rotating the file if the line would exceed its size limit.
    pub fn write_all(&mut self, line: &[u8]) -> io::Result<()> {
        let bytes_with_line = self.bytes + line.len() as u64;
        if let Some(rotation) = self.rotation
            && self.bytes > 0
            && bytes_with_line > rotation.bytes_max()
        {
            let timestamp = if rotation.localtime { local(now()) } else { now() };
            // If rotation fails, keep writing to the current file: a large log is better than none.
            let _ = self.rotate(rotation, timestamp);
        }
        self.file.write_all(line)?;
        self.bytes += line.len() as u64;
        Ok(())
    }

    fn rotate(&mut self, rotation: LogRotation, now: Duration) -> io::Result<()> {
        let pattern = RotatedNames::of(&self.path);
        match fs::rename(&self.path, self.path.with_file_name(pattern.name_at(now))) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            // The file may already have been moved by another process.
            Ok(()) | Err(_) => {}
        }
        // The operator may have changed the file's mode, so copy it to the new file.
        let next = Self::open(&self.path, Some(rotation))?;
        copy_mode(&self.file, &next.file);
        *self = Self { compressing: self.compressing.take(), ..next };

        let dir = match self.path.parent() {
            Some(dir) if !dir.as_os_str().is_empty() => dir,
            _ => Path::new("."),
        };
        let all_names =
            fs::read_dir(dir)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect();
        let mut rotated_names = pattern.rotated_names(all_names);
        for outdated in pattern.outdated_names(&rotated_names, rotation, now) {
            fs::remove_file(self.path.with_file_name(&outdated))?;
            rotated_names.retain(|name| *name != outdated);
        }

        // If a compression is still running, the remaining files wait for the next rotation.
        if rotation.compress && self.compressing.as_ref().is_none_or(JoinHandle::is_finished) {
            let uncompressed: Vec<_> = rotated_names
                .iter()
                .filter(|name| !name.ends_with(ZIPPED))
                .map(|name| self.path.with_file_name(name))
                .collect();
            self.compressing = Some(std::thread::spawn(move || {
                for path in &uncompressed {
                    // A file that can't be compressed is left as it is.
                    let _ = compress(path);
                }
            }));
        }
        Ok(())
    }
}

/// The file name suffix of a compressed log file.
const ZIPPED: &str = ".gz";

fn copy_mode(from: &File, to: &File) {
    // If it fails, the new file stays private to its owner.
    if let Ok(metadata) = from.metadata() {
        let _ = to.set_permissions(metadata.permissions());
    }
}

/// Replaces the file at `path` with a gzip-compressed copy that has the same mode. On failure, the original is kept.
fn compress(path: &Path) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(ZIPPED);
    let mut plain = File::open(path)?;
    let file = OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(&name)?;
    copy_mode(&plain, &file);
    let mut zipped = GzEncoder::new(file, Compression::default());
    let written = io::copy(&mut plain, &mut zipped).and_then(|_| zipped.finish()?.sync_all());
    let obsolete = if written.is_ok() { path } else { Path::new(&name) };
    fs::remove_file(obsolete)?;
    written
}

/// The naming pattern of a log's rotated files: the log's file name with a timestamp inserted before the extension.
struct RotatedNames {
    prefix: String,
    suffix: String,
}

impl RotatedNames {
    fn of(path: &Path) -> Self {
        let stem = path.file_stem().unwrap_or_default().to_string_lossy();
        let extension = path.extension().unwrap_or_default().to_string_lossy();
        let suffix = if extension.is_empty() { String::new() } else { format!(".{extension}") };
        Self { prefix: format!("{stem}-"), suffix }
    }

    fn name_at(&self, since: Duration) -> String {
        let time = rfc3339(since).replace(':', "-");
        format!("{}{}{}", self.prefix, time.trim_end_matches('Z'), self.suffix)
    }

    /// Returns the file names in `names` that belong to rotated files of this log, newest first.
    fn rotated_names(&self, mut names: Vec<String>) -> Vec<String> {
        let length = self.name_at(Duration::ZERO).len();
        names.retain(|name| {
            let name = name.strip_suffix(ZIPPED).unwrap_or(name);
            name.len() == length && name.starts_with(&self.prefix) && name.ends_with(&self.suffix)
        });
        // The names sort in the order of their timestamps.
        names.sort_by(|a, b| b.cmp(a));
        names
    }

    /// Returns the rotated files that exceed the count or age limit of `rotation`, and should be deleted. `older` lists
    /// all rotated files, newest first.
    fn outdated_names(&self, older: &[String], rotation: LogRotation, now: Duration) -> Vec<String> {
        // A limit of 0 means no limit, and no name sorts before the empty one.
        let oldest_allowed = match rotation.days_max {
            0 => String::new(),
            days => {
                let age_max = DAY.saturating_mul(u32::try_from(days).unwrap_or(u32::MAX));
                self.name_at(now.saturating_sub(age_max))
            }
        };
        let count_max = if rotation.backups_max == 0 { usize::MAX } else { rotation.backups_max };

        let mut outdated = Vec::new();
        for (position, name) in older.iter().enumerate() {
            if position >= count_max || *name < oldest_allowed {
                outdated.push(name.clone());
            }
        }
        outdated
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::Permissions, os::unix::fs::PermissionsExt as _, path::Path, time::Duration};

    use flate2::read::GzDecoder;

    use super::{DAY, LogFile, RotatedNames};
    use crate::server::settings::LogRotation;

    #[test]
    fn rotated_files_expire_by_count_and_by_age() {
        let names = RotatedNames::of(Path::new("/var/log/etcd.log"));
        assert_eq!(
            names.name_at(Duration::from_millis(1_795_226_710_824)),
            "etcd-2026-11-21T02-05-10.824.log"
        );
        let days = |days: u32| names.name_at(days * DAY);
        let others = ["etcd.log", "etcd-notes.log", "other-2026-11-21T02-05-10.824.log"].map(str::to_owned);
        let all = [vec![days(1), days(4), days(2), days(3)], others.to_vec()].concat();
        for (backups_max, days_max, gone) in
            [(0, 0, vec![]), (2, 0, vec![2, 1]), (0, 2, vec![2, 1]), (3, 9, vec![1]), (3, 1, vec![3, 2, 1])]
        {
            let rotation = LogRotation { backups_max, days_max, ..LogRotation::default() };
            let gone: Vec<_> = gone.into_iter().map(days).collect();
            assert_eq!(
                names.outdated_names(&names.rotated_names(all.clone()), rotation, 5 * DAY),
                gone,
                "{rotation:?}"
            );
        }
    }

    #[test]
    fn full_log_file_is_rotated() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("etcd.log");
        let rotation = LogRotation { megabytes_max: 1, backups_max: 1, ..LogRotation::default() };
        let mut log = LogFile::open(&path, Some(rotation)).expect("a file");
        let lines = [b'a', b'b', b'c'].map(|letter| vec![letter; 700 << 10]);
        for line in &lines {
            log.write_all(line).expect("it is written");
        }
        let read = |path: &Path| std::fs::read(path).expect("it is there");
        assert!(read(&path) == lines[2]);
        let names = std::fs::read_dir(dir.path()).expect("it is there");
        let older: Vec<_> = names.map(|name| name.expect("a name").path()).filter(|p| *p != path).collect();
        assert_eq!(older.len(), 1, "{older:?}");
        assert!(read(&older[0]) == lines[1]);
    }

    #[test]
    fn rotated_files_are_compressed_and_keep_their_mode() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("etcd.log");
        let rotation = LogRotation { megabytes_max: 1, compress: true, ..LogRotation::default() };
        let mut log = LogFile::open(&path, Some(rotation)).expect("a file");
        std::fs::set_permissions(&path, Permissions::from_mode(0o640)).expect("it is there");
        for letter in [b'a', b'b'] {
            log.write_all(&vec![letter; 700 << 10]).expect("it is written");
        }
        log.compressing.take().expect("it has begun").join().expect("it ends well");
        let names = std::fs::read_dir(dir.path()).expect("it is there");
        let older: Vec<_> = names.map(|name| name.expect("a name").path()).filter(|p| *p != path).collect();
        assert!(older.len() == 1 && older[0].extension().is_some_and(|end| end == "gz"), "{older:?}");
        let mode = |path: &Path| path.metadata().expect("it is there").permissions().mode() & 0o777;
        assert_eq!([mode(&path), mode(&older[0])], [0o640; 2]);
        let file = std::fs::File::open(&older[0]).expect("it is there");
        assert!(std::io::read_to_string(GzDecoder::new(file)).expect("it is gzip") == "a".repeat(700 << 10));
    }
}
