//! Implements `ctl snapshot save`, which downloads a backup from one member to a file or to standard output.
//! `snapshot status` and `snapshot restore` work only on files, so, as in etcdctl, they print a deprecation notice and
//! run the `utl` (etcdutl) commands.

use std::{
    io::{IsTerminal as _, Write as _},
    path::Path,
};

use bytes::Bytes;

use super::{
    Context, Session,
    client::CallError,
    fail::{Exit, Failure, Outcome},
    flags::Flags,
    log,
};
use crate::{
    archive::{
        Filter,
        keys::Unchanged,
        snapshot_check::{HashError, TrailingHash},
    },
    cli::{backup_key, emit, progress, utl},
    go,
    server::{backup::encryption::PublicKey, discovery},
    storage::{Disk as _, DiskFile as _, OpenMode, OsDisk, OsFile},
    wire::etcdserverpb::{self as pb, maintenance_client::MaintenanceClient},
};

pub fn status(flags: &Flags) -> Outcome {
    diag!("Deprecated: Use `etcdutl snapshot status` instead.\n");
    utl::snapshot::status(flags)
}

pub fn restore(flags: &Flags) -> Outcome {
    diag!("Deprecated: Use `etcdutl snapshot restore` instead.\n");
    utl::snapshot::restore(flags)
}

/// Runs `snapshot save`. The backup is written to a `.part` file, which is renamed only when it is complete, verified
/// and synced.
pub async fn save(context: Context) -> Outcome {
    let [path] = context.flags.args.as_slice() else {
        return Err(Failure::args("snapshot save expects one argument"));
    };
    let path = path.clone();
    let has_timeout = context.flags.is_given("command-timeout");
    let key = backup_key::public_key(&context.flags)?;
    backup_key::check_is_no_key_file(Path::new(&path), &context.flags)?;
    if path == "-" && std::io::stdout().is_terminal() {
        return Err(Failure::args("standard output is a terminal, and a snapshot is no text"));
    }

    let session = context.connect().await?;
    let [endpoint] = session.settings.endpoints.as_slice() else {
        let endpoints = session.settings.endpoints.join(" ");
        return Err(save_failure(format!(
            "snapshot must be requested to one selected node, not multiple [{endpoints}]"
        )));
    };
    let download = async |output| {
        let fetched = fetch(&session, endpoint, SnapshotWriter::new(output, key.as_ref())?);
        if !has_timeout {
            return fetched.await;
        }
        let limit = session.settings.command_timeout;
        tokio::time::timeout(limit, fetched).await.unwrap_or_else(|_| Err(CallError::Deadline.to_string()))
    };
    if path == "-" {
        return download(Output::Stdout).await.map_err(save_failure);
    }

    let target = OsDisk
        .path_for_new_file(Path::new(&path))
        .map_err(|error| save_failure(format!("could not open {path} ({})", go::io_text(&error))))?;
    let part = format!("{}.part", target.display());
    let file = OsDisk.open(Path::new(&part), OpenMode::Truncate).map_err(|error| {
        save_failure(format!("could not open {part} (open {part}: {})", go::io_text(&error)))
    })?;
    log::info(None, "created temporary db file", &[("path", &part)]);

    let fetched = download(Output::File { file, offset: 0 }).await;
    let saved = fetched.and_then(|()| rename_durably(&part, &target, &path));
    if let Err(text) = saved {
        // If this fails, the file stays, but its `.part` suffix marks it as incomplete.
        let _ = OsDisk.remove_file(Path::new(&part));
        return Err(save_failure(text));
    }
    log::info(None, "saved", &[("path", &path)]);
    emit(format!("Snapshot saved at {path}\n").into())
}

/// Returns the failure of a snapshot that could not be saved.
fn save_failure(text: String) -> Failure {
    Failure::new(Exit::Interrupted, text)
}

/// Renames the file `part` to `target`, and syncs the directory. Errors name the target by `path`, as the user gave it.
fn rename_durably(part: &str, target: &Path, path: &str) -> Result<(), String> {
    OsDisk
        .rename(Path::new(part), target)
        .map_err(|error| format!("could not rename {part} to {path} ({})", go::io_text(&error)))?;
    OsDisk
        .sync_parent(target)
        .map_err(|error| format!("could not sync the directory of {path} ({})", go::io_text(&error)))
}

/// Logs that the snapshot stream failed with `status`, and returns the text of the error.
fn log_stream_failure(status: tonic::Status) -> String {
    let text = CallError::from(status).to_string();
    log::warn(Some("client"), "failed to receive from snapshot stream; closing", &[("error", &text)]);
    text
}

/// Downloads the snapshot of the member at `endpoint` into `writer`, and completes that.
async fn fetch(session: &Session, endpoint: &str, mut writer: SnapshotWriter) -> Result<(), String> {
    let start = tokio::time::Instant::now();
    // etcdctl waits for a slow name server here, and scheduled backups rely on that.
    discovery::look_up_ahead(&[session.settings.security.origin(endpoint)]).await;
    let dial = session.settings.dial_timeout;
    let Ok(picked) = tokio::time::timeout(dial, session.client.pick()).await else {
        return Err(format!("could not connect to {endpoint} within {}", go::format_duration(dial)));
    };

    // etcdctl logs these lines before the server has responded.
    log::info(Some("client"), "opened snapshot stream; downloading", &[]);
    log::info(None, "fetching snapshot", &[("endpoint", endpoint)]);
    let meter = progress::meter_with(|samples| {
        samples.filter(progress::is_large).for_each(|sample| log::info(None, &sample.to_string(), &[]));
    });
    let step = meter.step("saving the snapshot", 0);
    let request = session.client.request(pb::SnapshotRequest {});
    let response =
        MaintenanceClient::new(picked.channel).snapshot(request).await.map_err(log_stream_failure)?;
    let mut stream = response.into_inner();
    let mut size = 0;
    while let Some(message) = stream.message().await.map_err(log_stream_failure)? {
        size += message.blob.len() as u64;
        writer.write(message.blob)?;
        meter.set(size, size + message.remaining_bytes);
    }
    drop(step);
    log::info(Some("client"), "completed snapshot read; closing", &[]);
    writer.finish()?;

    let took = match start.elapsed().as_secs() {
        0 => "now".to_owned(),
        1 => "1 second ago".to_owned(),
        seconds => format!("{seconds} seconds ago"),
    };
    let fields = [("endpoint", endpoint), ("size", &go::human_size(size)), ("took", &took)];
    log::info(None, "fetched snapshot", &fields);
    Ok(())
}

enum Output {
    File { file: OsFile, offset: u64 },
    Stdout,
}

/// Checks a downloaded snapshot on its way to the output, and encrypts it if there is a key.
struct SnapshotWriter {
    hash: TrailingHash,
    encryptor: Box<dyn Filter>,
    output: Output,
}

impl SnapshotWriter {
    fn new(output: Output, key: Option<&PublicKey>) -> Result<Self, String> {
        let encryptor = match key {
            Some(key) => key.encryptor().map_err(|error| go::io_text(&error))?,
            None => Box::new(Unchanged::default()),
        };
        Ok(Self { hash: TrailingHash::new(), encryptor, output })
    }

    fn write(&mut self, chunk: Bytes) -> Result<(), String> {
        self.hash.push(&chunk);
        self.encryptor.push(chunk);
        self.flush().map_err(|error| go::io_text(&error))
    }

    /// Verifies the snapshot's trailing checksum, and syncs the file. After an error, an encrypted output lacks its
    /// end, so that nobody can take it for whole.
    fn finish(mut self) -> Result<(), String> {
        let hash = std::mem::replace(&mut self.hash, TrailingHash::new());
        hash.finish().map_err(|error| match error {
            HashError::Missing(bytes) => format!("sha256 checksum not found [bytes: {bytes}]"),
            HashError::Wrong => "snapshot corrupted in transit: its sha256 differs from the server's".into(),
        })?;
        self.encryptor.end();
        self.flush().map_err(|error| go::io_text(&error))?;
        let Output::File { file, .. } = &mut self.output else { return Ok(()) };
        file.sync().map_err(|error| format!("could not sync the snapshot ({})", go::io_text(&error)))
    }

    fn flush(&mut self) -> std::io::Result<()> {
        let bytes = self.encryptor.pull_all()?;
        match &mut self.output {
            Output::File { file, offset } => {
                file.write_at(*offset, &bytes)?;
                *offset += bytes.len() as u64;
                Ok(())
            }
            Output::Stdout => {
                let mut stdout = std::io::stdout().lock();
                stdout.write_all(&bytes)?;
                stdout.flush()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_corrupted_in_transit_is_detected() {
        let dir = tempfile::tempdir().expect("a directory");
        let body = vec![7; 5120];
        let hash = <sha2::Sha256 as sha2::Digest>::digest(&body).to_vec();
        let saved = |body: &[u8], hash: &[u8]| {
            let file = OsDisk.open(&dir.path().join("part"), OpenMode::Truncate).expect("a file");
            let mut writer = SnapshotWriter::new(Output::File { file, offset: 0 }, None)?;
            for chunk in body.chunks(999).chain([hash]) {
                writer.write(Bytes::copy_from_slice(chunk))?;
            }
            writer.finish()
        };
        assert_eq!(saved(&body, &hash), Ok(()));
        let mut other = body.clone();
        other[4000] = 8;
        assert!(saved(&other, &hash).is_err_and(|text| text.contains("sha256 differs")));
        assert_eq!(saved(&body, b""), Err("sha256 checksum not found [bytes: 5120]".into()));
    }
}
