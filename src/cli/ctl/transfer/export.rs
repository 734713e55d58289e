//! Implements `ctl export`, which writes the keys of a prefix to a file, all at one revision.

use std::path::Path;

use bytes::Bytes;

use super::file::{self, FILE_BYTES_MAX};
use crate::{
    cli::{
        ctl::{
            Context,
            client::CallError,
            undo::{
                cluster::{Cluster, Pages},
                until_interrupted,
            },
        },
        emit,
        fail::{Failure, Outcome},
        private_file::{self, PrivateFile},
        words,
    },
    error::Refusal,
    go,
    storage::OsDisk,
    types::{KeyRange, Revision, prefix_end},
    wire::etcdserverpb as pb,
};

pub async fn export(context: Context) -> Outcome {
    let [prefix, path] = context.flags.args.as_slice() else {
        return Err(Failure::args("export takes a prefix and a file"));
    };
    let range = range_of(words::bytes(prefix));
    let path = words::path(path);
    let revision = context.flags.int("rev");
    if revision < 0 {
        return Err(Failure::args("--rev must not be negative"));
    }
    let session = context.connect().await?;
    let cluster = Cluster::reach(&session, &range).await?;
    // A signal would leave the unfinished file behind.
    until_interrupted(write_file(&cluster, &range, revision, &path)).await
}

/// Writes the keys of `range` at `revision`, or at the latest one for 0, to `path`.
async fn write_file(cluster: &Cluster, range: &KeyRange, revision: i64, path: &Path) -> Outcome {
    let request = pb::RangeRequest {
        key: range.start.clone(),
        range_end: range.wire_end(),
        revision,
        count_only: true,
        ..Default::default()
    };
    let mut header = cluster.call(request).await?.header.unwrap_or_default();
    if revision > 0 {
        header.revision = revision;
    }

    let mut output = Output::open(path)?;
    output.write(file::head(&header))?;
    let mut pages = Pages::new(range, Revision(header.revision));
    let mut count = 0;
    loop {
        let page = pages.next(cluster).await.map_err(|error| unfinished_failure(&error, header.revision))?;
        let mut lines = String::new();
        for kv in &page.keys {
            lines += &file::line(kv, count);
            count += 1;
        }
        output.write(lines)?;
        if page.last {
            break;
        }
    }
    output.write(file::tail(count))?;

    if output.bytes > FILE_BYTES_MAX {
        diag!(
            "Warning: an import takes at most {}, which this export exceeds.",
            go::human_size(FILE_BYTES_MAX)
        );
    }
    let summary = format!(
        "Exported {} at revision {}",
        super::import::format_key_count(count as usize),
        header.revision
    );
    let Some(file) = output.file else {
        diag!("{summary}");
        return Ok(());
    };
    file.replace()?;
    emit(format!("{summary} to {}\n", path.display()).into())
}

fn range_of(prefix: Bytes) -> KeyRange {
    if prefix.is_empty() {
        return KeyRange::from_wire(Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
    }
    let end = prefix_end(&prefix);
    KeyRange::from_wire(prefix, end)
}

fn unfinished_failure(error: &CallError, revision: i64) -> Failure {
    if error.is_refusal(Refusal::Compacted) {
        return Failure::error(format!(
            "revision {revision} was compacted during the export, so no file was saved"
        ));
    }
    Failure::error(format!("failed to read from the cluster, so no file was saved: {error}"))
}

/// Where an export goes.
struct Output {
    /// `None` for standard output.
    file: Option<PrivateFile>,
    bytes: u64,
}

impl Output {
    fn open(path: &Path) -> Result<Self, Failure> {
        if path == Path::new("-") {
            return Ok(Self { file: None, bytes: 0 });
        }
        // The new file replaces the old one, which must not be a device or a pipe.
        if path.exists() && !path.is_file() {
            return Err(Failure::args(format!(
                "{} is no regular file; - stands for standard output",
                path.display()
            )));
        }
        let target = match path.canonicalize() {
            Ok(existing) => existing,
            Err(_) => {
                OsDisk.path_for_new_file(path).map_err(|error| private_file::cannot_write(path, &error))?
            }
        };
        Ok(Self { file: Some(PrivateFile::begin(&target)?), bytes: 0 })
    }

    fn write(&mut self, text: String) -> Outcome {
        self.bytes += text.len() as u64;
        match &mut self.file {
            Some(file) => file.write(text.as_bytes()),
            None => emit(text.into()),
        }
    }
}
