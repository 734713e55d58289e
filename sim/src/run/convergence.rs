//! Convergence checks for the liveness phase. Without any client request, each member must finish its background work:
//! publishing its client URLs, following its peers' URLs, compacting, taking checkpoints, deleting sent snapshots, and
//! repairing its backend.

use futures_util::FutureExt as _;
use kontiki::{
    server::{api::MemberApi as _, settings::MemberOptions},
    storage::{Disk as _, Paths, snapshot_file::list_snapshots},
    types::Revision,
};

use super::liveness::live_voters;
use crate::{
    base::units::{Address, Micros, parse_peer_url},
    check::Exemption,
    cluster::{
        observer::finished_compaction,
        simulated::{DATA, SimCluster, SimHandle},
    },
    drivers::host::Host,
};

/// How long members may take to finish their background work. It is several times the longest retention period of
/// automatic compaction in a plan.
const DONE_WITHIN: Micros = 60_000_000;

const POLL_INTERVAL: Micros = 500_000;

/// The longest pause between compaction batches, in milliseconds, at which a compaction must finish in time. With
/// longer pauses it may take any time.
const COMPACTION_PAUSE_MAX_MS: u64 = 10;

/// Waits until each live voter has finished its background work, and fails the run if that takes longer than
/// `DONE_WITHIN`.
pub(super) async fn are_done<H: Host>(cluster: &SimCluster<H>) {
    let members = live_voters(cluster);
    let revisions = members.iter().filter_map(|member| Some(cluster.handle(*member)?.header().revision));
    let Some(written) = revisions.min() else { return };
    let until = cluster.host.now() + DONE_WITHIN;
    for member in members {
        judge::judged!("liveness/duty");
        while let Some(pending) = pending_work(cluster, member, written) {
            if cluster.host.now() >= until {
                cluster.fail(format!("liveness/duty: member {member} {pending}"));
                return;
            }
            cluster.host.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Whether all live voters have already finished their background work. Does not wait.
pub(super) fn are_done_now<H: Host>(cluster: &SimCluster<H>) -> bool {
    for member in live_voters(cluster) {
        let Some(handle) = cluster.handle(member) else { return false };
        if pending_work(cluster, member, handle.header().revision).is_some() {
            return false;
        }
    }
    true
}

/// Describes background work that `member` has not finished yet, or returns `None` if there is none. `written` is the
/// revision up to which automatic compaction has to proceed.
fn pending_work<H: Host>(cluster: &SimCluster<H>, member: Address, written: Revision) -> Option<String> {
    let handle = cluster.handle(member)?;
    describe_unpublished_attributes(&handle, cluster.started_with(member)?)
        .or_else(|| outdated_peer_url(cluster, member, &handle))
        .or_else(|| describe_overdue_compaction(cluster, member, &handle, written))
        .or_else(|| describe_unpurged_files(cluster, member, &handle))
        .or_else(|| cluster.unrepaired_damage(member, handle.members().len() > 1))
}

fn describe_unpublished_attributes<H: Host>(handle: &SimHandle<H>, options: MemberOptions) -> Option<String> {
    let listed = handle.members().into_iter().find(|listed| listed.id == handle.header().member)?;
    let listed = (listed.name, listed.client_urls);
    let flags = (options.name, options.client_urls);
    if listed != flags {
        return Some(format!("is listed as {listed:?}, and its flags say {flags:?}"));
    }
    if handle.status().cluster_version.is_none() {
        return Some("has no cluster version".into());
    }
    None
}

/// Describes a peer that `member` dials elsewhere than its own member list says. The peer's own connections hide that
/// until it needs a snapshot, or becomes the leader.
fn outdated_peer_url<H: Host>(
    cluster: &SimCluster<H>,
    member: Address,
    handle: &SimHandle<H>,
) -> Option<String> {
    for peer in handle.members() {
        let listed = peer.peer_urls.iter().find_map(|url| parse_peer_url(url));
        let dialled = cluster.net.location_of_peer(member, peer.id);
        if peer.id != handle.header().member && dialled != listed {
            return Some(format!("dials {} at {dialled:?}, and lists it at {listed:?}", peer.id));
        }
    }
    None
}

fn describe_overdue_compaction<H: Host>(
    cluster: &SimCluster<H>,
    member: Address,
    handle: &SimHandle<H>,
    written: Revision,
) -> Option<String> {
    let compacted = Revision(cluster.compacted());
    if cluster.knobs.retention_ms > 0 && compacted < written {
        return Some(format!("keeps revisions {compacted} to {written} longer than its retention"));
    }
    let finished = handle.compaction_finished(compacted).now_or_never().is_some()
        && !has_unfinished_compaction(cluster, member);
    if finished
        || Exemption::SlowCompaction.applies(cluster.knobs.compaction_pause_ms > COMPACTION_PAUSE_MAX_MS)
    {
        return None;
    }
    Some(format!("has not finished the compaction to {compacted}"))
}

/// Whether a member's backend records an unfinished compaction, regardless of what the member reports. For a finished
/// compaction, the audits check the remaining rows.
fn has_unfinished_compaction<H: Host>(cluster: &SimCluster<H>, member: Address) -> bool {
    let Some(tables) = cluster.copy_of_tables(member) else { return false };
    cluster.has_sound_data(member) && finished_compaction(&tables).is_none()
}

/// Describes what would eventually fill the disk of `member`: an overdue checkpoint, or a file of a snapshot that its
/// peer no longer needs. Returns `None` if there is neither.
fn describe_unpurged_files<H: Host>(
    cluster: &SimCluster<H>,
    member: Address,
    handle: &SimHandle<H>,
) -> Option<String> {
    let disk = cluster.disk(member)?;
    let Paths { snap: dir, backend, .. } = Paths::new(DATA.as_ref(), None);
    let (Ok(snapshots), Ok(files)) = (list_snapshots(&disk, &dir), disk.list(&dir)) else {
        return Some(format!("has no readable {}", dir.display()));
    };
    let newest = snapshots.first().map_or(0, |last| last.index.0);
    let applied = handle.status().applied.0;
    if applied >= newest + cluster.started_with(member)?.snapshot_entries {
        return Some(format!("has applied {applied} entries, and its last checkpoint is at {newest}"));
    }

    let peer_ids: Vec<String> = live_voters(cluster)
        .into_iter()
        .filter_map(|peer| cluster.id(peer))
        .map(|id| id.to_string())
        .collect();
    let body = files
        .into_iter()
        .chain(disk.list(&backend).unwrap_or_default())
        .find(|file| peer_ids.iter().any(|id| file.contains(id)))?;
    Some(format!("keeps the snapshot file {body}, which its peer no longer needs"))
}
