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
    storage::{Disk, wal},
    types::{Index, NodeId},
};

/// Why `own` must not be forced. `probe` probes peers under an id; those in `listed` are among them.
pub(super) async fn objection<R: Runtime, F: Future<Output = Reports>>(
    runtime: &R,
    own: &Survivor,
    listed: BTreeSet<Urls>,
    probe: impl Fn(BTreeSet<Urls>, NodeId) -> F,
) -> Option<&'static str> {
    let mut reports = probe(&listed | &own.targets(&Reports::new()), own.id).await;
    reports.extend(probe(own.targets(&reports), own.id).await);
    let missed = own.absences(&reports).into_iter().map(|(urls, id)| async move {
        (runtime.fetch_absence(urls.clone(), own.cluster, id).await == Some(Absence::Unknown)).then_some(urls)
    });
    own.objection(&reports, &join_all(missed).await.into_iter().flatten().collect())
}

/// The membership in a member's backend and WAL.
pub(super) struct StoredMembers {
    pub committed: Survivor,
    /// The members after all changes in the WAL, which may end between a force's removals and their commit index.
    logged: BTreeSet<NodeId>,
    /// Whether a forced start has removed members, and then failed.
    is_half_forced: bool,
}

impl StoredMembers {
    /// None if no force is asked for or unfinished. It reads the whole WAL, so call it before the probes, whose results age.
    pub fn read<R: Runtime>(
        runtime: &R,
        files: &Files<R::Disk>,
        is_asked: bool,
    ) -> Result<Option<Self>, Fault> {
        let before = files.read_forcing()?;
        if before.is_none() && !is_asked {
            return Ok(None);
        }
        let (disk, paths) = (runtime.disk(), &files.paths);
        // What is wrong with an unreadable WAL is for the server to say.
        let Some(wal::Identity { node: id, cluster }) = wal::identity(&disk, &paths.wal) else {
            return Ok(None);
        };
        let (applied, roster) = stored::newest_roster(runtime, paths);
        let log = wal::salvage_members(&disk, paths, applied).unwrap_or_default();
        let entries: Vec<_> = log.entries.into_values().collect();
        let up_to = |commit| Foreseen::of(&roster, applied, commit, &entries, usize::MAX);
        let Foreseen { members, removed, .. } = up_to(log.commit);
        let committed =
            Survivor { id, cluster, members, removed, needs_repair: repair::is_marked(&disk, paths) };
        let logged: BTreeSet<_> = up_to(Index(u64::MAX)).members.iter().map(|member| member.id).collect();
        let is_half_forced = before.is_some_and(|before| logged != before && logged.is_subset(&before));
        Ok(Some(Self { committed, logged, is_half_forced }))
    }

    /// The members that a failed force has removed may have gone on since. So only another forced start, which asks them
    /// first, may finish it.
    pub fn guard_start(&self, files: &Files<impl Disk>, forces: bool) -> Result<(), Fault> {
        match (self.is_half_forced, forces) {
            _ if self.logged.is_empty() => Ok(()),
            (true, false) => Err(Fault::Refused(
                "an earlier forced start removed the other members, and did not finish. If they have a quorum, delete this \
                 member's data, and it joins them. Otherwise create the file force-new-cluster again"
                    .into(),
            )),
            (false, true) => files.write_forcing(&self.logged),
            (true, true) | (false, false) => Ok(()),
        }
    }
}
