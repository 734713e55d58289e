//! The command `utl force-new-cluster`. It asks the `kontiki managed` process that is running on a data directory to
//! force a new one-member cluster. The request and the response pass through a file in that directory.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "it waits for another process")]

use std::{
    fs, io,
    os::unix::fs::{MetadataExt as _, lchown},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use super::directory::failed;
use crate::{
    cli::{emit, fail::Outcome, gnu_flags::Flags},
    error::Fault,
    server::managed::{FORCING, request::ForceCommand},
    storage::{OsDisk, Paths},
};

const POLL: Duration = Duration::from_millis(100);

pub fn force_new_cluster(flags: &Flags) -> Outcome {
    let name = flags.text("data-dir");
    let cancels = flags.is_on("cancel");
    let timeout = flags.duration("timeout");
    let data = Path::new(name);
    let cannot_send = |error| Fault::io(format!("sending a request through {name}"), error);

    let Some(command) = poll(timeout, || send(data, cancels)).map_err(cannot_send)? else {
        return Err(failed(format!("another force-new-cluster is running on {name}")));
    };
    let Some(response) = poll(timeout, || command.response()).map_err(cannot_send)? else {
        return Err(failed(format!(
            "no `kontiki managed` on {name} has responded within --timeout, and the request is withdrawn. Start it, and run this \
             command again. A member without managed membership is forced by one start with --force-new-cluster"
        )));
    };
    drop(command);
    response.map_err(|why| failed(format!("nothing was changed, because {why}")))?;
    if cancels {
        return emit("The member has no request to force a new cluster now.\n".to_owned().into());
    }

    let marker = Paths::new(data, None).member.join(FORCING);
    let finished = poll(timeout, || if marker.try_exists()? { Ok(None) } else { Ok(Some(())) });
    if finished.map_err(cannot_send)?.is_none() {
        return Err(failed(
            "the member has begun to force a new cluster, and has not finished within --timeout; its log has the result"
                .into(),
        ));
    }
    emit("The member is a cluster of one now. The others join it by themselves.\n".to_owned().into())
}

/// Writes the request to force a new cluster, or to cancel that, into a file in `data`. If run as root, it gives the
/// file to the member's user, so that the member can respond. Returns `None` if the caller should retry, as when
/// another such command holds the file.
fn send(data: &Path, cancels: bool) -> io::Result<Option<ForceCommand<OsDisk>>> {
    let path = ForceCommand::<OsDisk>::path(data);
    let directory = fs::metadata(data)?;
    if path.is_symlink() {
        fs::remove_file(&path)?;
    }
    let command = ForceCommand::send(OsDisk, data, cancels)?;
    if command.is_some() && rustix::process::geteuid().is_root() {
        // The data directory may be a mount point that belongs to root.
        let owner = fs::metadata(Paths::new(data, None).member).unwrap_or(directory);
        lchown(&path, Some(owner.uid()), Some(owner.gid()))?;
    }
    Ok(command)
}

/// Calls `attempt` repeatedly until it returns a value or an error. Returns `None` if `timeout` passes first.
fn poll<T>(timeout: Duration, attempt: impl Fn() -> io::Result<Option<T>>) -> io::Result<Option<T>> {
    let began = Instant::now();
    loop {
        match attempt()? {
            None if began.elapsed() < timeout => thread::sleep(POLL),
            result => return Ok(result),
        }
    }
}
