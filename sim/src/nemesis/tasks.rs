//! Carries out the [`Task`]s of a scenario.

use bytes::Bytes;
use kontiki::{
    raft::{Body, Message, Payload},
    types::Term,
};

use super::Nemesis;
use crate::{
    base::units::{Address, Micros},
    clients::{closed_watch, endpoint, lifetimes, lock_waiter},
    cluster::probe::Event,
    drivers::host::Host,
    plan::{Peers, Plan, ScenarioOption, Task, Timed, link::Link},
};

impl<H: Host> Nemesis<H> {
    /// Schedules `tasks`, and the task of [`ScenarioOption::UnsafeRequests`], beside the faults of `plan`.
    pub(crate) fn schedule_tasks(&self, plan: &Plan, tasks: &[Timed<Task>]) {
        let mut tasks = tasks.to_vec();
        if self.cluster.has(ScenarioOption::UnsafeRequests) {
            tasks.push(Timed {
                at: self.rng.between(plan.calm_from / 2, plan.calm_from),
                what: Task::RequestInvalidChanges,
            });
        }
        let changes_members = plan.changes_members();
        for Timed { at, what: task } in tasks {
            let nemesis = self.clone();
            self.spawn(async move {
                nemesis.cluster.until(at).await;
                if at < nemesis.calm_from {
                    nemesis.cluster.probe.event(|| Event::Fault { member: 0, text: format!("{task:?}") });
                    nemesis.run_task(task, changes_members).await;
                }
            });
        }
    }

    /// Returns `None` if the task's member has left the cluster, or the task could not get going.
    async fn run_task(&self, task: Task, changes_members: bool) -> Option<()> {
        let cluster = &self.cluster;
        match task {
            Task::FailLinks { who, to, holds, span } => {
                self.fail_links(self.resolve_target(who)?, to, holds, span).await
            }
            Task::ResetRelayConnections { who, span } => {
                cluster.net.reset_relay_connections(self.resolve_target(who)?, self.end_after(span))
            }
            Task::ListSparePeerUrl { who, down } => {
                let member = self.resolve_target(who)?;
                self.run_exclusively(member, self.list_spare_peer_url(member, down)).await;
            }
            Task::StayAtEndpoint { who, span, is_go_client } => {
                let until = self.end_after(span);
                let member = self.resolve_target(who)?;
                endpoint::stay_at(cluster.clone(), self.rng.clone(), member, until, is_go_client).await;
            }
            Task::CloseWatch { who } => closed_watch::close_watch(cluster, self.resolve_target(who)?).await?,
            Task::AbandonLock { who, timeout } => {
                lock_waiter::abandon_lock(cluster, self.resolve_target(who)?, timeout).await
            }
            Task::AwaitLock { who, held_for, is_election } => {
                lock_waiter::await_lock(cluster, self.resolve_target(who)?, held_for, is_election).await
            }
            Task::UseToken { who, span } => {
                lifetimes::use_token(cluster, &self.rng, self.resolve_target(who)?, self.end_after(span))
                    .await
            }
            // A leader owes checkpoints only in the liveness phase, so this task may outlast the faults.
            Task::AgeLease { span } => {
                lifetimes::age_lease(cluster, &self.rng, cluster.host.now() + span).await
            }
            Task::PauseAll { span } => {
                lifetimes::grant_short_lease(cluster, cluster.leader()?).await;
                cluster.pause_all_until(self.end_after(span)).await;
            }
            Task::RequestInvalidChanges => self.request_invalid_changes(changes_members).await,
            Task::EndangerQuorum { who } => self.endanger_quorum(self.resolve_target(who)?).await?,
            Task::ForwardUnknownOperation => self.forward_unknown_operation().await?,
        }
        Some(())
    }

    /// Hands the leader a follower's proposal that it can't apply, and fails the run if that gets into its log. There
    /// it would stop all members.
    async fn forward_unknown_operation(&self) -> Option<()> {
        const OPERATION: &[u8] = b"\x08\x07\xc2\xb2\x04\x04what";
        let cluster = &self.cluster;
        let leader = cluster.leader()?;
        let follower = cluster.voters().into_iter().find(|voter| *voter != leader)?;
        let from = cluster.id(follower)?;
        let to = cluster.id(leader)?;
        let payloads = vec![Payload::Command(Bytes::from_static(OPERATION))];
        cluster.probe.count("entry of a newer version");
        cluster.net.bring(leader, Message { from, to, term: Term(0), body: Body::Propose { payloads } });
        self.wait(cluster.knobs.write_time()).await;

        judge::judged!("state/unknown-operation");
        let disk = cluster.disk(leader)?;
        // Search for the raw bytes, because the oracles decode entries in the same way as the members.
        let mut files = cluster.files(leader).into_iter().filter_map(|path| disk.contents(&path).ok());
        if files.any(|bytes| bytes.windows(OPERATION.len()).any(|part| part == OPERATION)) {
            cluster.fail(format!(
                "state/unknown-operation: member {leader} has logged an operation that it does not know"
            ));
        }
        Some(())
    }

    async fn fail_links(&self, member: Address, to: Peers, holds: bool, span: Micros) {
        let cluster = &self.cluster;
        let leader = cluster.leader();
        let mut peers = cluster.addresses();
        peers.retain(|peer| *peer != member);
        peers.retain(|peer| match to {
            // The leader has no link to itself, so it loses all.
            Peers::Leader => Some(*peer) == leader || Some(member) == leader,
            Peers::Followers => Some(*peer) != leader,
            Peers::All => true,
        });

        let set_failed = |has_failed: bool| {
            let change = |link: &mut Link| if holds { link.held = has_failed } else { link.cut = has_failed };
            for peer in &peers {
                cluster.net.set_link(member, *peer, change);
                cluster.net.set_link(*peer, member, change);
            }
        };
        cluster.probe.count("some links of a member fail");
        set_failed(true);
        self.wait(span).await;
        set_failed(false);
    }
}
