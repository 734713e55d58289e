//! Gathers what [`Survivor`] needs to decide on a request to force: the member's stored members, and its peers' reports.

use std::{collections::BTreeSet, future::Future};

use futures_util::future::join_all;

use crate::{
    membership::managed::{Reports, Survivor, Urls},
    runtime::{Absence, Runtime},
    server::{
        integrity::repair,
        member::{Foreseen, stored},
    },
    storage::{Paths, wal},
    types::NodeId,
};

/// Why the member in `paths` must not be forced. `probe` probes peers under an id; those in `listed` are among them.
pub(super) async fn objection<R: Runtime, F: Future<Output = Reports>>(
    runtime: &R,
    paths: &Paths,
    listed: BTreeSet<Urls>,
    probe: impl Fn(BTreeSet<Urls>, NodeId) -> F,
) -> Option<&'static str> {
    // What is wrong with an unreadable WAL is for the server to say.
    let own = &read_survivor(runtime, paths)?;
    let mut reports = probe(&listed | &own.targets(&Reports::new()), own.id).await;
    reports.extend(probe(own.targets(&reports), own.id).await);
    let missed = own.absences(&reports).into_iter().map(|(urls, id)| async move {
        (runtime.fetch_absence(urls.clone(), own.cluster, id).await == Some(Absence::Unknown)).then_some(urls)
    });
    own.objection(&reports, &join_all(missed).await.into_iter().flatten().collect())
}

fn read_survivor<R: Runtime>(runtime: &R, paths: &Paths) -> Option<Survivor> {
    let disk = runtime.disk();
    let wal::Identity { node: id, cluster } = wal::identity(&disk, &paths.wal)?;
    let (applied, roster) = stored::newest_roster(runtime, paths);
    let log = wal::salvage(&disk, paths).unwrap_or_default();
    let entries: Vec<_> = log.entries.into_values().collect();
    let Foreseen { members, removed, .. } = Foreseen::of(&roster, applied, log.commit, &entries, usize::MAX);
    Some(Survivor { id, cluster, members, removed, needs_repair: repair::is_marked(&disk, paths) })
}
