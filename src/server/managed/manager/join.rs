//! The part of the `Manager` for a process without data: it probes the peers until the process may bootstrap a cluster
//! or join one. [`Newcomer`] makes the decisions.

use std::collections::BTreeSet;

use super::{BOOTSTRAP_MS, ClientRequest, LONG_PAUSE_MS, Manager, SHORT_PAUSE_MS, Start, Transport, draw_id};
use crate::{
    membership::managed::{Decision, LISTEN_MS, Newcomer, Report, Reports},
    runtime::Runtime,
};

impl<R: Runtime, T: Transport> Manager<R, T> {
    /// Probes the peers until this process, which has no data, may bootstrap a cluster or has been added to one.
    /// Returns how the server is to start.
    pub async fn wait_for_cluster(&self) -> Start {
        let began = self.now();
        // Keep probing any process that has reported an established cluster: if it then falls silent, that prevents a
        // bootstrap.
        let mut reports = Reports::new();
        let mut with_data = BTreeSet::new();
        loop {
            if let Some(request) = self.requests.next_force() {
                self.requests.refuse(request, "this member has no data. Force one that has");
            }
            let listened = self.now().since(began) >= LISTEN_MS;
            let targets = self.state().newcomer.targets(&reports);
            let id = self.state().newcomer.state.id;
            reports = self.probe_all(&targets | &with_data, id).await;
            for (urls, report) in &reports {
                if let Some(Report::Running(peer)) = report
                    && peer.established
                {
                    with_data.insert(urls.clone());
                }
            }

            let decision = {
                let mut state = self.state();
                // A process that contacted this one during the round counts as unreachable until it has been probed.
                for urls in state.callers.keys() {
                    reports.entry(urls.clone()).or_default();
                }
                if Newcomer::needs_new_id(&reports) {
                    state.newcomer.state.id = draw_id(&self.runtime);
                }
                state.newcomer.state.listened = listened;
                let decision = state.newcomer.decide(&reports);
                state.newcomer.state.joins = if let Decision::Apply(id) = decision { Some(id) } else { None };
                decision
            };
            let why = match decision {
                Decision::Bootstrap(list) => break self.log_decision(Start::Bootstrap(list)),
                Decision::Join(list) => break self.log_decision(Start::Join(list)),
                Decision::Apply(cluster) => format!(
                    "cluster {cluster} has not added this member yet. If this persists, check that its members can reach {}, and \
                     list it in --initial-cluster",
                    self.peer_urls.join(",")
                ),
                Decision::RemoveAsClient(id) => self.request(&reports, ClientRequest::Remove(id)).await,
                Decision::AddAsClient(urls) => self.request(&reports, ClientRequest::AddLearner(urls)).await,
                Decision::Wait(why) => why,
            };
            self.log_wait(Some(format!("this member has no data and is waiting: {why}")));
            let is_early = self.now().since(began) < BOOTSTRAP_MS;
            self.sleep(if is_early { SHORT_PAUSE_MS } else { LONG_PAUSE_MS }).await;
        }
    }

    fn log_decision(&self, start: Start) -> Start {
        match start {
            Start::Bootstrap(_) => {
                tracing::info!("no member has existing data; bootstrapping the cluster")
            }
            Start::Join(_) | Start::Restart { .. } => {
                tracing::info!("this member was added; joining the cluster")
            }
        }
        let mut state = self.state();
        state.start = Some(start.clone());
        state.waiting = None;
        start
    }

    /// Sends a membership change to the client API of the voters in `reports`. Returns a message that says what this
    /// process is now waiting for.
    async fn request(&self, reports: &Reports, request: ClientRequest) -> String {
        let mut endpoints = BTreeSet::new();
        for report in reports.values() {
            let Some(Report::Running(running)) = report else { continue };
            for member in &running.members {
                if !member.learner && member.peer_urls != self.peer_urls {
                    endpoints.extend(member.client_urls.iter().cloned());
                }
            }
        }

        let result = self.transport.request(endpoints.into_iter().collect(), request).await;
        self.sleep(LONG_PAUSE_MS).await;
        match result {
            Ok(()) => "membership change in progress through the client API".into(),
            Err(error) => format!(
                "no voter has managed membership enabled, and the client API rejected the change ({error}). \
                 If this persists, restart one voter with managed membership"
            ),
        }
    }
}
