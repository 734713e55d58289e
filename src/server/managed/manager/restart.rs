//! The part of the `Manager` for a member with data: it determines whether the member starts normally, forces a new
//! cluster, or waits. [`Survivor`] makes the decisions.
//!
//! The member waits instead of exiting, because an operator can run a command only in a running pod.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use super::{LONG_PAUSE_MS, Manager, PROBE_MS, Transport};
use crate::{
    error::{Advice, Fault},
    membership::managed::{Contact, LogReport, Probe, Reports, Survivor, Urls},
    raft::LogId,
    runtime::{Absence, Runtime},
    server::{
        integrity::repair,
        managed::request::Request,
        member::{UnappliedMembership, stored},
    },
    storage::{BackendState, wal},
    types::{Index, NodeId},
};

/// The message for a member whose forced start removed the other members but did not finish. Those members may have
/// continued since, so only another force, which probes them first, may finish it.
const HALF_FORCED: &str = "an earlier forced start removed the other members, and did not finish. Run `kontiki utl \
     force-new-cluster` again. If it refuses because the others have a quorum, delete this member's volume, and it joins them";

/// What a member's backend and WAL say about it before it starts.
struct StoredMembers {
    own: Survivor,
    /// The member ids after all changes in the WAL, even uncommitted ones, because the WAL may end between a force's
    /// removals and their commit index.
    logged: BTreeSet<NodeId>,
}

impl<R: Runtime, T: Transport> Manager<R, T> {
    /// Waits until a member with data may start, and returns whether it is to force a new cluster. Call it before each
    /// restart, and answer probes meanwhile. `is_requested` is true if `--force-new-cluster` or the result of
    /// [`Self::prepare`] requests a force.
    pub(crate) async fn wait_for_restart(&self, is_requested: bool) -> Result<bool, Fault> {
        let StoredMembers { own, logged } = self.read_members();
        let (term, index) = own.last;
        self.state().stored_last = Some(LogId { term, index });
        let before = self.files.read_forcing()?;
        let is_half_forced = !logged.is_empty()
            && before.as_ref().is_some_and(|before| logged != *before && logged.is_subset(before));
        let mut refusal =
            before.map(|_| "an earlier start has refused the request, or has failed".to_owned());
        let mut first = if is_requested { Some(Request::Alias) } else { None };
        let data = self.files.paths.data.display();

        let forces = loop {
            match first.take().or_else(|| self.requests.next()) {
                None => {}
                Some(Request::Cancel) if is_half_forced => self.requests.refuse(Request::Cancel, HALF_FORCED),
                Some(Request::Cancel) => {
                    self.files.remove_forcing()?;
                    self.requests.accept(Request::Cancel);
                    refusal = None;
                }
                Some(request) => match self.objection(&own).await {
                    Some(why) => {
                        self.requests.refuse(request, &why);
                        // A command shows the rejection to the operator itself, so it does not block the start.
                        if request == Request::Alias {
                            refusal = Some(why);
                        }
                    }
                    // The command has exited during the checks, which withdraws its request.
                    None if request == Request::Force && self.requests.command() != Some(request) => {}
                    None => {
                        if !is_half_forced {
                            self.files.write_forcing(&logged)?;
                        }
                        self.requests.accept(request);
                        break true;
                    }
                },
            }
            self.state().is_forcing = false;

            let obstacle = if is_half_forced { Some(HALF_FORCED.into()) } else { self.obstacle(&own).await };
            let why = match (obstacle, &refusal) {
                (Some(obstacle), _) => obstacle,
                (None, Some(why)) => format!(
                    "no new cluster was forced, because {why}. To let this member rejoin its cluster, run `kontiki utl \
                     force-new-cluster --cancel --data-dir {data}`. Its flags must not keep --force-new-cluster"
                ),
                (None, None) => break false,
            };
            self.log_wait(Some(format!("this member is waiting to start: {why}")));
            self.sleep(LONG_PAUSE_MS).await;
        };
        self.log_wait(None);
        Ok(forces)
    }

    /// Reads the member's stored state from its backend and WAL. Read errors are left for the server to report.
    fn read_members(&self) -> StoredMembers {
        let disk = self.runtime.disk();
        let paths = &self.files.paths;
        let (id, cluster) =
            wal::identity(&disk, &paths.wal).map(|own| (own.node, own.cluster)).unwrap_or_default();
        let backend = self.read_backend().ok().flatten();
        let (applied, roster) = stored::newest_roster(&disk, paths, backend.as_ref());
        let log = wal::salvage_members(&disk, paths, applied).unwrap_or_default();
        let last = stored::newest_entry(&log, backend.as_ref());
        let needs_repair = repair::is_marked(&disk, paths);

        let entries: Vec<_> = log.entries.into_values().collect();
        let UnappliedMembership { members, removed, .. } =
            UnappliedMembership::of(&roster, applied, log.commit, &entries, usize::MAX);
        let with_uncommitted =
            UnappliedMembership::of(&roster, applied, Index(u64::MAX), &entries, usize::MAX);
        let logged = with_uncommitted.members.iter().map(|member| member.id).collect();
        let peer_urls = self.peer_urls.clone();
        let last = (last.term, last.index);
        let own = Survivor { id, cluster, peer_urls, members, removed, last, needs_repair };
        StoredMembers { own, logged }
    }

    /// Probes the members in `--initial-cluster` and in the stored membership, and then any further members that their
    /// reports name.
    async fn probe_members(&self, own: &Survivor) -> Reports {
        let listed = self.list.values().filter(|urls| **urls != self.peer_urls).cloned();
        let targets = listed.chain(own.targets(&Reports::new())).collect();
        let mut reports = self.probe_all(targets, own.id).await;
        let further = own.targets(&reports);
        if !further.is_empty() {
            reports.extend(self.probe_all(further, own.id).await);
        }
        reports
    }

    /// Opens the member's backend read-only. Returns `None` if there is none, or if the data directory belongs to etcd.
    fn read_backend(&self) -> Result<Option<R::Backend>, Fault> {
        if BackendState::of(&self.files.disk, &self.files.paths)? == BackendState::Superseded {
            return Ok(None);
        }
        self.runtime.read_backend(&self.files.paths.backend)
    }

    fn check_data(&self) -> Result<(), Fault> {
        let backend = self.read_backend()?;
        stored::check_whole(&self.files.disk, &self.files.paths, backend.as_ref())
    }

    /// Checks the member's data and probes its peers. Returns the reason why the member must not force a new cluster,
    /// or `None` if it may.
    async fn objection(&self, own: &Survivor) -> Option<String> {
        // This check is slow, so it runs before the probes, whose results would otherwise be stale.
        if let Err(fault) = self.check_data() {
            return Some(format!(
                "this member is damaged ({fault}). Force a sound one. If there is none with as new a log, this member has the best \
                 copy. {}",
                Advice::SALVAGE_NEWEST
            ));
        }
        // Of two members that are forced at once, at least one sees the other's flag.
        self.state().is_forcing = true;
        let reports = self.probe_members(own).await;
        let requests = own.absences(&reports).into_iter().map(|(urls, id)| async move {
            let absence = self.runtime.fetch_absence(urls.clone(), own.cluster, id).await;
            if absence == Some(Absence::Unknown) { Some(urls) } else { None }
        });
        let missed = join_all(requests).await.into_iter().flatten().collect();
        let logs = self.last_entries(own, &reports).await;
        match own.objection(&reports, &missed) {
            // Give specific advice: every peer would refer the operator back to this member.
            Some(_) if own.needs_repair && own.has_newest_log(&logs) => Some(format!(
                "this member has the newest log, and needs a repair. {}",
                Advice::SALVAGE_NEWEST
            )),
            Some(why) => Some(why.into()),
            None => own.newer_log_objection(&reports, &logs).or_else(|| own.other_force_objection(&logs)),
        }
    }

    /// Requests the last log entry from each peer that may have a log. Returns the responses, each with the peer's
    /// URLs.
    async fn last_entries(&self, own: &Survivor, reports: &Reports) -> Vec<(LogReport, Urls)> {
        let requests = own.peers_with_logs(reports).into_iter().map(|urls| async move {
            let response = self.within(PROBE_MS, self.transport.last_entry(urls.clone())).await?;
            response.map(|log| (log, urls))
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// Returns the reason why the member must not start normally, or `None` if it may. It checks whether the member's
    /// stored peer URLs still lead to this process, and probes the peers if that is in doubt.
    async fn obstacle(&self, own: &Survivor) -> Option<String> {
        let stored = own.urls_for_peers(&Reports::new())?;
        let reaches_old_urls = self.reaches_itself(stored.clone()).await;
        if reaches_old_urls && (stored == self.peer_urls || self.reaches_itself(self.peer_urls.clone()).await)
        {
            return None;
        }
        let reports = self.probe_members(own).await;
        // Peers that are also waiting to start send no report, but do respond with their last entry.
        let reaches_peer =
            reports.values().any(Option::is_some) || !self.last_entries(own, &reports).await.is_empty();
        let contact =
            Contact { reaches_old_urls, reaches_peer, was_called: !self.state().callers.is_empty() };
        own.obstacle(&self.peer_urls, &reports, contact, &self.files.paths.data.display().to_string())
    }

    /// Returns whether a probe sent to `urls` arrives at this process. The probe carries no peer URLs, so that another
    /// process at `urls` does not probe back.
    async fn reaches_itself(&self, urls: Urls) -> bool {
        let probe = Probe { peer_urls: Urls::new(), id: self.state().newcomer.state.id };
        self.within(PROBE_MS, self.transport.probe(urls, probe)).await;
        std::mem::take(&mut self.state().has_reached_itself)
    }
}
