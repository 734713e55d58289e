//! Convergence checks: background work that each member must finish in the liveness phase, without a client request.

use futures_util::FutureExt as _;
use kontiki::{
    server::{api::MemberApi as _, settings::MemberOptions},
    storage::{Disk as _, Paths, snapshot_file::list_snapshots},
    types::Revision,
};

use super::liveness::votes_and_serves;
use crate::{
    base::units::{Address, Micros},
    check::Excuse,
    cluster::{
        observer::finished_compaction,
        world::{DATA, SimHandle, World},
    },
    drivers::host::Host,
};

/// How long members may take: some times the longest retention.
const DONE_WITHIN: Micros = 60_000_000;

const LOOK_EVERY: Micros = 500_000;

/// A compaction that pauses longer between its steps may take any time.
const COMPACTION_PAUSE_MAX_MS: u64 = 10;

/// Waits until each member that is counted on has converged, and fails the run if that takes too long.
pub(super) async fn are_done<H: Host>(world: &World<H>) {
    let members = votes_and_serves(world);
    let revisions = members.iter().filter_map(|member| Some(world.handle(*member)?.header().revision));
    let Some(written) = revisions.min() else { return };
    let until = world.host.now() + DONE_WITHIN;
    for member in members {
        while let Some(pending) = undone(world, member, written) {
            if world.host.now() >= until {
                return world.fail(format!("liveness/duty: member {member} {pending}"));
            }
            world.host.sleep(LOOK_EVERY).await;
        }
    }
}

/// Whether all members that are counted on have converged by now.
pub(super) fn are_done_now<H: Host>(world: &World<H>) -> bool {
    let done = |member: &Address| {
        world.handle(*member).is_some_and(|handle| undone(world, *member, handle.header().revision).is_none())
    };
    votes_and_serves(world).iter().all(done)
}

/// What a member has yet to do, when the cluster has reached the revision `written`.
fn undone<H: Host>(world: &World<H>, member: Address, written: Revision) -> Option<String> {
    let handle = world.handle(member)?;
    unpublished(&handle, world.started_with(member)?)
        .or_else(|| uncompacted(world, member, &handle, written))
        .or_else(|| untidy(world, member, &handle))
        .or_else(|| world.unchecked(member, handle.members().len() > 1))
}

fn unpublished<H: Host>(handle: &SimHandle<H>, options: MemberOptions) -> Option<String> {
    let listed = handle.members().into_iter().find(|listed| listed.id == handle.header().member)?;
    let (listed, flags) = ((listed.name, listed.client_urls), (options.name, options.client_urls));
    if listed != flags {
        return Some(format!("is listed as {listed:?}, and its flags say {flags:?}"));
    }
    handle.status().cluster_version.is_none().then(|| "has no cluster version".into())
}

fn uncompacted<H: Host>(
    world: &World<H>,
    member: Address,
    handle: &SimHandle<H>,
    written: Revision,
) -> Option<String> {
    let compacted = Revision(world.compacted());
    if world.knobs.retention_ms > 0 && compacted < written {
        return Some(format!("keeps revisions {compacted} to {written} longer than its retention"));
    }
    let finished = handle.compaction_finished(compacted).now_or_never().is_some()
        && !has_unfinished_compaction(world, member);
    (!finished && !Excuse::SlowCompaction.applies(world.knobs.compaction_pause_ms > COMPACTION_PAUSE_MAX_MS))
        .then(|| format!("has not finished the compaction to {compacted}"))
}

/// Whether a member's backend still has a compaction to do, whatever the member reports. The audits check the rows of one that is done.
fn has_unfinished_compaction<H: Host>(world: &World<H>, member: Address) -> bool {
    let tables = world.copy_of_tables(member).filter(|_| world.has_sound_data(member));
    tables.is_some_and(|tables| finished_compaction(&tables).is_none())
}

/// What would fill a disk in time: a log without checkpoints, and bodies of snapshots that were sent.
fn untidy<H: Host>(world: &World<H>, member: Address, handle: &SimHandle<H>) -> Option<String> {
    let (disk, Paths { snap: dir, backend, .. }) = (world.disk(member)?, Paths::new(DATA.as_ref(), None));
    let (Ok(snapshots), Ok(files)) = (list_snapshots(&disk, &dir), disk.list(&dir)) else {
        return Some(format!("has no readable {}", dir.display()));
    };
    let newest = snapshots.first().map_or(0, |last| last.index.0);
    let applied = handle.status().applied.0;
    if applied >= newest + world.started_with(member)?.snapshot_entries {
        return Some(format!("has applied {applied} entries, and its last checkpoint is at {newest}"));
    }
    let served = votes_and_serves(world).into_iter().filter_map(|peer| world.id(peer));
    let served: Vec<String> = served.map(|id| id.to_string()).collect();
    let body = files
        .into_iter()
        .chain(disk.list(&backend).unwrap_or_default())
        .find(|file| served.iter().any(|id| file.contains(id)))?;
    Some(format!("keeps the snapshot file {body}, which its peer no longer needs"))
}
