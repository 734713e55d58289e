//! The routine maintenance that the nemesis performs as a simulated operator: changing the peer URLs of a member,
//! restarting it with other flags, and freeing space after a NOSPACE alarm.

use futures_util::future::join;
use kontiki::{server::api::MemberApi as _, state::AlarmKind, types::NodeId, wire::etcdserverpb as pb};

use super::{Nemesis, OPERATOR_MAX};
use crate::{
    base::units::{Address, Micros, peer_url_at},
    check::{Exemption, api::alarms::disarm_request},
    cluster::simulated::End,
    drivers::host::Host,
    history::{Outcome, Reply},
    plan::{Flags, ScenarioOption},
};

/// The minimum interval at which an operator checks for NOSPACE alarms.
const POLL_INTERVAL: Micros = 1_000_000;

/// The longest time that an operator waits for a member's graceful shutdown before killing it.
const STOP_MAX: Micros = 5_000_000;

/// How long an operator waits after restarting a member before restarting the next one.
const START_MAX: Micros = 1_000_000;

/// The distance from a member's peer port to one on which it never listens.
const SPARE_PORT_OFFSET: u16 = 1_000;

impl<H: Host> Nemesis<H> {
    /// Returns how long to wait for a graceful shutdown before killing the member. With `ScenarioOption::VariedFaults`
    /// it is random, so that some members are killed while they shut down.
    fn stop_timeout(&self) -> Micros {
        if self.cluster.has(ScenarioOption::VariedFaults) {
            self.rng.log_between(1_000, STOP_MAX)
        } else {
            STOP_MAX
        }
    }

    /// Stops `member` gracefully, and restarts it with `flags` after `down` microseconds.
    pub(super) async fn change_flags(&self, member: Address, flags: Flags, down: Micros) {
        self.cluster.stop(member, self.stop_timeout()).await;
        self.wait(down).await;
        self.cluster.set_flags(member, flags);
        self.cluster.start(member);
    }

    /// Moves `member` to another peer port: updates its peer URL in the cluster, and then restarts it on that port
    /// after `down` microseconds.
    pub(super) async fn move_away(&self, member: Address, down: Micros) {
        let Some(id) = self.cluster.id(member) else { return };

        // A damaged member is not listening, so it would not learn of the move.
        if Exemption::AlreadyDamaged.applies(!self.cluster.exempt_members().is_empty()) {
            return;
        }
        // A member that still awaits admission knows its peers only from its flags, and would miss the move.
        if Exemption::UnknownToPeers.applies(!self.is_known_to_all(id) || self.is_any_unadmitted()) {
            return;
        }

        let port = self.cluster.port(member) + 1;
        let update = pb::MemberUpdateRequest { id: id.0, peer_ur_ls: vec![peer_url_at(member, port)] };
        let outcome = self.operator.call(self.any_member(), update).await;
        if matches!(outcome, Outcome::Refused { .. }) {
            return;
        }
        self.cluster.stop(member, self.stop_timeout()).await;
        // Without a response, the update may take effect later or never, so the member listens on both ports.
        self.cluster.listen(member, port, outcome.reply().is_some());
        self.wait(down).await;
        self.cluster.start(member);
        if outcome.reply().is_none() {
            // A member that loses its id is identified by its peer URLs, so the operator must settle the update.
            self.update_peer_urls(member).await;
        }
    }

    /// Returns whether some member has never started, or still awaits admission.
    fn is_any_unadmitted(&self) -> bool {
        let cluster = &self.cluster;
        cluster.living().into_iter().any(|member| cluster.id(member).is_none() || cluster.waits(member))
    }

    /// Adds a second peer URL to those of `member`, and withdraws it while the member is down. Its peers try both URLs
    /// in turn meanwhile.
    pub(super) async fn list_spare_peer_url(&self, member: Address, down: Micros) {
        let Some(NodeId(id)) = self.cluster.id(member) else { return };
        let spare = peer_url_at(member, self.cluster.port(member) + SPARE_PORT_OFFSET);
        self.request_change(pb::MemberUpdateRequest {
            id,
            peer_ur_ls: vec![self.cluster.peer_url(member), spare],
        })
        .await;
        if self.cluster.fault_phase_left() == 0 || !self.cluster.living().contains(&member) {
            return;
        }
        self.cluster.probe.count("member with two peer URLs");
        self.cluster.crash(member, End::Kill);
        let restart = async {
            self.wait(down).await;
            self.cluster.start(member);
        };
        let withdrawal = async {
            self.wait(down / 2).await;
            self.update_peer_urls(member).await;
        };
        join(restart, withdrawal).await;
    }

    /// Frees space whenever the backend quota raises a NOSPACE alarm during the fault phase. Afterwards, restarts the
    /// members without a quota and disarms the remaining alarms.
    pub(super) async fn watch_quota(&self) {
        while self.cluster.host.now() < self.calm_from {
            self.wait(self.rng.between(POLL_INTERVAL, 4 * POLL_INTERVAL)).await;
            if !self.members_with_nospace_alarm().is_empty() {
                self.free_space().await;
            }
        }
        self.cluster.lift_quotas();
        // Repeat: an earlier alarm may commit only once there is a leader, and a member whose removal failed returns
        // late.
        loop {
            self.restart_those_with_a_quota().await;
            self.disarm().await;
            if self.cluster.host.now() >= self.calm_from + 2 * OPERATOR_MAX {
                return;
            }
        }
    }

    async fn restart_those_with_a_quota(&self) {
        for member in self.cluster.living() {
            // A member that was permanently lost meanwhile must not be restarted.
            if !self.cluster.living().contains(&member) {
                continue;
            }
            let handle = self.cluster.handle(member);
            if handle.is_some_and(|handle| handle.limits().quota_bytes_max < u64::MAX) {
                self.cluster.crash(member, End::Kill);
                self.cluster.start(member);
                self.cluster.until(self.cluster.host.now() + START_MAX).await;
            }
        }
    }

    /// Returns the ids of the members for which any serving member reports a NOSPACE alarm.
    fn members_with_nospace_alarm(&self) -> Vec<NodeId> {
        let handles = self.cluster.living().into_iter().filter_map(|member| self.cluster.handle(member));
        let alarms = handles.flat_map(|handle| handle.status().alarms);
        let mut full: Vec<NodeId> =
            alarms.filter(|alarm| alarm.kind == AlarmKind::NoSpace).map(|alarm| alarm.member).collect();
        full.sort_unstable();
        full.dedup();
        full
    }

    /// Recovers from a NOSPACE alarm as etcd's documentation describes: compacts to the current revision, defragments,
    /// and disarms the alarm. Half of the time it also deletes all keys.
    async fn free_space(&self) {
        let member = self.any_member();
        if let Outcome::Ok(Reply::Status(status)) = self.operator.call(member, pb::StatusRequest {}).await {
            let revision = status.header.map_or(0, |header| header.revision);
            self.operator.call(member, pb::CompactionRequest { revision, physical: true }).await;
        }
        if self.rng.chance(500_000) {
            let all =
                pb::DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), prev_kv: false };
            self.operator.call(member, all).await;
        }
        for member in self.cluster.living() {
            self.operator.call(member, pb::DefragmentRequest {}).await;
        }
        self.disarm().await;
        self.cluster.probe.count("room made");
    }

    async fn disarm(&self) {
        for NodeId(member_id) in self.members_with_nospace_alarm() {
            let member = self.cluster.leader().unwrap_or_else(|| self.any_member());
            self.operator.call(member, disarm_request(member_id, pb::AlarmType::Nospace)).await;
        }
        self.cluster.host.sleep(POLL_INTERVAL / 2).await;
    }
}
