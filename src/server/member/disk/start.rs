//! Boots a member on a disk that may be full. A start has to write, so it gives up the reserve file, and if that is not
//! enough, it waits for space instead of failing.

use std::time::Duration;

use super::MEASURE_EVERY;
use crate::{
    runtime::{Clock as _, Runtime},
    server::{
        member::{Booted, StopReason},
        startup::{Phase, Startup},
    },
    storage::{
        Disk, Paths,
        marks::{FULL_BYTES, free_bytes, low_mark},
        reserve,
    },
};

/// The free space that opening the WAL and the backend needs, in bytes.
const BOOT_BYTES: u64 = FULL_BYTES / 2;

/// The pause after a boot that has run out of space although there seemed to be enough.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Runs `boot` once the disks have space for it, and again whenever it runs out of space. Each run begins with crash
/// recovery, so no failed write is retried.
pub(crate) async fn boot_with_space<R: Runtime, F: Future<Output = Result<Booted<R>, StopReason>>>(
    runtime: &R,
    paths: &Paths,
    startup: &Startup,
    boot: impl Fn() -> F,
) -> Result<Booted<R>, StopReason> {
    let disk = runtime.disk();
    loop {
        if free_bytes(&disk, &paths.member) < low_mark(0, 0) {
            release_reserve(runtime, paths);
        }
        wait_for_space(runtime, paths, startup).await;
        match boot().await {
            // A file system that does not report its free space can't be waited for.
            Err(StopReason::OutOfSpace(error)) if free_bytes(&disk, &paths.data) < u64::MAX => {
                tracing::error!(%error, "the disk is full; the start is tried again");
                release_reserve(runtime, paths);
                runtime.clock().sleep(RETRY_AFTER).await;
            }
            booted => return booted,
        }
    }
}

fn release_reserve<R: Runtime>(runtime: &R, paths: &Paths) {
    if let Err(error) = reserve::release(&runtime.disk(), paths) {
        tracing::warn!(%error, "failed to remove the file that reserves disk space for a start");
    }
}

/// Returns how many more free bytes the fullest of the member's disks needs for a boot.
fn missing_bytes(disk: &impl Disk, paths: &Paths) -> u64 {
    let mut least = u64::MAX;
    for dir in [&paths.data, &paths.member, &paths.wal] {
        least = least.min(free_bytes(disk, dir));
    }
    BOOT_BYTES.saturating_sub(least)
}

/// Waits until the disks have enough free space to open the WAL and the backend.
async fn wait_for_space<R: Runtime>(runtime: &R, paths: &Paths, startup: &Startup) {
    let disk = runtime.disk();
    let needs_bytes = missing_bytes(&disk, paths);
    if needs_bytes == 0 {
        return;
    }
    tracing::error!(
        needs_bytes,
        data_dir = %paths.data.display(),
        wal_dir = %paths.wal.display(),
        "the disk is too full to start: free up `needs_bytes`, and this member resumes by itself"
    );
    let phase = startup.status().phase();
    startup.enter(Phase::Waiting);
    startup.explain_wait(Some(format!("this member needs {needs_bytes} more bytes of free disk space")));
    while missing_bytes(&disk, paths) > 0 {
        runtime.clock().sleep(MEASURE_EVERY).await;
    }
    startup.explain_wait(None);
    startup.enter(phase);
}
