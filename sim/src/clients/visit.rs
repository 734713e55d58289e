//! Captures a member's state when a request arrives and when its response leaves. The oracles of [`check::api`] check
//! that the response is consistent with these two states.
//!
//! [`check::api`]: crate::check::api

use std::time::Duration;

use futures_util::FutureExt as _;
use kontiki::{
    runtime::Clock as _,
    server::api::MemberApi as _,
    types::{Instant, NodeId, Revision},
};
use tokio::sync::watch;

use crate::{
    base::units::{Address, Micros},
    check::{
        Exemption,
        api::responses::{Served, State, is_linearizable},
    },
    cluster::{
        clock::SimClock,
        simulated::{SimCluster, SimHandle},
    },
    drivers::host::{Host, Process},
    history::Call,
};

/// A request in progress at a member, with the member's state at its arrival. It holds no handle that would keep the
/// member's state alive after its process exits.
pub(super) struct Visit<H: Host> {
    member: Address,
    process: Process,
    arrived_at: Micros,
    /// The member's clock.
    clock: SimClock<H>,
    /// The reading of `clock` when the request arrived.
    clock_at_arrival: Instant,
    leader: watch::Receiver<Option<NodeId>>,
    served: Served,
}

fn state<H: Host>(handle: &SimHandle<H>, call: Option<&Call>) -> State {
    let mut state = State::default();
    state.header = handle.header();
    state.leader = *handle.leader().borrow();
    state.learner = handle.is_learner();
    state.auth_revision = handle.auth_revision();
    match call {
        Some(Call::Status(_)) => state.status = Some(handle.status()),
        Some(Call::MemberList(_)) => state.members = handle.members(),
        Some(Call::Compact(compact)) => {
            state.has_compacted =
                handle.compaction_finished(Revision(compact.revision)).now_or_never().is_some();
        }
        _ => {}
    }
    state
}

impl<H: Host> Visit<H> {
    /// Captures the state of `member` as a request arrives. `call` is the equivalent unary call, if there is one.
    /// Returns `None` if the member is not running.
    pub fn begin(
        cluster: &SimCluster<H>,
        member: Address,
        call: Option<&Call>,
        wants_leader: bool,
    ) -> Option<Self> {
        let process = cluster.process(member)?;
        let handle = cluster.handle(member)?;
        let mut leader = handle.leader().clone();
        leader.mark_unchanged();
        let mut served = Served::default();
        served.before = state(&handle, call);
        served.wants_leader = wants_leader;
        served.quota_bytes = handle.limits().quota_bytes_max;
        served.request_bytes_max = handle.limits().request_bytes_max;
        if call.is_some_and(is_linearizable) {
            let headers =
                cluster.living().into_iter().filter_map(|other| Some(cluster.handle(other)?.header()));
            let peers = headers.filter(|header| header.cluster == served.before.header.cluster);
            served.committed = peers.map(|header| header.revision.0).max().unwrap_or(0);
        }
        let clock = cluster.clock(member)?;
        let clock_at_arrival = clock.now();
        Some(Self {
            member,
            process,
            arrived_at: cluster.host.now(),
            clock,
            clock_at_arrival,
            leader,
            served,
        })
    }

    /// Returns how long the request has been at the member, by the member's own clock.
    pub fn time_at_member(&self) -> Duration {
        Duration::from_millis(self.clock.now().since(self.clock_at_arrival))
    }

    /// Returns the member's state at the request's arrival and now. Returns `None` if the process that received the
    /// request has exited.
    pub fn so_far(&self, cluster: &SimCluster<H>, call: Option<&Call>) -> Option<Served> {
        let handle = cluster.handle(self.member)?;
        if cluster.process(self.member) != Some(self.process) {
            return None;
        }

        let mut served = self.served.clone();
        served.after = state(&handle, call);
        served.may_be_relayed = cluster.net.has_relayed(self.member, self.arrived_at);
        // A member that stops closes the channel.
        served.leader_changed = self.leader.has_changed().unwrap_or(true);
        let was_behind = served.committed > served.before.header.revision.0;
        if Exemption::LostDisk.applies(cluster.may_fork() && was_behind) {
            served.committed = 0;
        }
        // A restored cluster may have compactions from before the restore, which this simulated cluster has not
        // recorded.
        served.compacted = if cluster.knobs.members == 0 { i64::MAX } else { cluster.compacted() };
        Some(served)
    }
}
