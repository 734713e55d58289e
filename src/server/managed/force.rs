//! The checks before a member is forced, from its stored members and its peers' reports. [`Survivor`] decides on the latter.

use std::{collections::BTreeSet, future::Future};

use futures_util::future::join_all;

use super::files::Files;
use crate::{
    error::Fault,
    membership::managed::{Reports, Survivor, Urls},
    runtime::{Absence, Runtime},
    server::{
        integrity::repair,
        member::{Foreseen, stored},
    },
    storage::{Paths, wal},
    types::{Index, NodeId},
};

/// Why the member in `paths` must not be forced. `probe` probes peers under an id; those in `listed` are among them.
pub(super) async fn objection<R: Runtime, F: Future<Output = Reports>>(
    runtime: &R,
    paths: &Paths,
    listed: BTreeSet<Urls>,
    probe: impl Fn(BTreeSet<Urls>, NodeId) -> F,
) -> Option<&'static str> {
    // What is wrong with an unreadable WAL is for the server to say.
    let own = &read_survivor(runtime, paths, None)?;
    let mut reports = probe(&listed | &own.targets(&Reports::new()), own.id).await;
    reports.extend(probe(own.targets(&reports), own.id).await);
    let missed = own.absences(&reports).into_iter().map(|(urls, id)| async move {
        (runtime.fetch_absence(urls.clone(), own.cluster, id).await == Some(Absence::Unknown)).then_some(urls)
    });
    own.objection(&reports, &join_all(missed).await.into_iter().flatten().collect())
}

/// A forced start may fail after it has removed the other members. They may have gone on since, so only another forced start,
/// which asks them first, may finish it.
pub(super) fn guard_start<R: Runtime>(
    runtime: &R,
    files: &Files<R::Disk>,
    forces: bool,
) -> Result<(), Fault> {
    let before = files.read_forcing()?;
    if before.is_none() && !forces {
        return Ok(());
    }
    // The WAL may end between the removals and their commit index.
    let own = read_survivor(runtime, &files.paths, Some(Index(u64::MAX)));
    let Some(own) = own.filter(|own| !own.members.is_empty()) else { return Ok(()) };
    let members: BTreeSet<NodeId> = own.members.iter().map(|member| member.id).collect();
    let is_unfinished = before.is_some_and(|before| members != before && members.is_subset(&before));
    match (is_unfinished, forces) {
        (true, false) => Err(Fault::Refused(
            "an earlier forced start removed the other members, and did not finish. If they have a quorum, delete this \
             member's data, and it joins them. Otherwise create the file force-new-cluster again"
                .into(),
        )),
        (false, true) => files.write_forcing(&members),
        (true, true) | (false, false) => Ok(()),
    }
}

/// `commit` replaces the stored commit index.
fn read_survivor<R: Runtime>(runtime: &R, paths: &Paths, commit: Option<Index>) -> Option<Survivor> {
    let disk = runtime.disk();
    let wal::Identity { node: id, cluster } = wal::identity(&disk, &paths.wal)?;
    let (applied, roster) = stored::newest_roster(runtime, paths);
    let log = wal::salvage(&disk, paths).unwrap_or_default();
    let entries: Vec<_> = log.entries.into_values().collect();
    let commit = commit.unwrap_or(log.commit);
    let Foreseen { members, removed, .. } = Foreseen::of(&roster, applied, commit, &entries, usize::MAX);
    Some(Survivor { id, cluster, members, removed, needs_repair: repair::is_marked(&disk, paths) })
}
