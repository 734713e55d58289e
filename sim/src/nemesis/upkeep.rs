//! What operators do to keep a cluster going: they move members, start them with other flags, and make room where the
//! store is full.

use kontiki::{server::api::MemberApi as _, state::AlarmKind, types::NodeId, wire::etcdserverpb as pb};

use super::{Nemesis, OPERATOR_MAX};
use crate::{
    base::units::{Address, Micros, peer_url_at},
    check::{Excuse, api::alarms::disarm_request},
    cluster::world::End,
    drivers::host::Host,
    history::{Outcome, Reply},
    plan::{Extra, Flags},
};

/// How often operators look whether there is room.
const LOOKED_EVERY: Micros = 1_000_000;

/// How long they wait for a member to stop before they kill it.
const STOP_MAX: Micros = 5_000_000;

/// How long they give a member to start.
const START_MAX: Micros = 1_000_000;

impl<H: Host> Nemesis<H> {
    /// Some operators kill a member in the middle of its shutdown.
    fn stop_timeout(&self) -> Micros {
        if self.world.has(Extra::VariedFaults) { self.rng.log_between(1_000, STOP_MAX) } else { STOP_MAX }
    }

    /// Stops a member and starts it with other flags.
    pub(super) async fn change_flags(&self, member: Address, flags: Flags, down: Micros) {
        self.world.stop(member, self.stop_timeout()).await;
        self.wait(down).await;
        self.world.set_flags(member, flags);
        self.world.start(member);
    }

    /// A member moves to another port: first the others are told, then it is started there.
    pub(super) async fn move_away(&self, member: Address, down: Micros) {
        let Some(id) = self.world.id(member) else { return };
        // Whoever still waits for a place in the cluster knows the others from its flags alone.
        let waits = |other: &Address| self.world.id(*other).is_none() || self.world.waits(*other);
        // A damaged one does not listen, so it would not learn of the move.
        if Excuse::AlreadyDamaged.applies(!self.world.excused().is_empty())
            || Excuse::UnknownToPeers
                .applies(!self.is_known_to_all(id) || self.world.living().iter().any(waits))
        {
            return;
        }
        let port = self.world.port(member) + 1;
        let update = pb::MemberUpdateRequest { id: id.0, peer_ur_ls: vec![peer_url_at(member, port)] };
        let told = self.operator.call(self.anybody(), update).await;
        if matches!(told, Outcome::Refused { .. }) {
            return;
        }
        self.world.stop(member, self.stop_timeout()).await;
        // Without an answer the others may be told later, or never. It listens at both then.
        self.world.listen(member, port, told.reply().is_some());
        self.wait(down).await;
        self.world.start(member);
        if told.reply().is_none() {
            // A member that loses its id is known by its peer URLs, so the operator must not leave this open.
            self.update(member).await;
        }
    }

    /// Looks after a store that may grow only so far, until the liveness phase; then it may grow as it wants to.
    pub(super) async fn keep_room(&self) {
        while self.world.host.now() < self.calm_from {
            self.wait(self.rng.between(LOOKED_EVERY, 4 * LOOKED_EVERY)).await;
            if !self.full().is_empty() {
                self.make_room().await;
            }
        }
        self.world.lift_quotas();
        // An alarm from before may be committed only when there is a leader again. A member whose removal fails is back late.
        loop {
            self.restart_those_with_a_quota().await;
            self.disarm().await;
            if self.world.host.now() >= self.calm_from + 2 * OPERATOR_MAX {
                return;
            }
        }
    }

    async fn restart_those_with_a_quota(&self) {
        for member in self.world.living() {
            // One that was lost for good meanwhile must stay so.
            let handle = self.world.handle(member).filter(|_| self.world.living().contains(&member));
            if handle.is_some_and(|handle| handle.limits().quota_bytes_max < u64::MAX) {
                self.world.crash(member, End::Kill);
                self.world.start(member);
                self.world.until(self.world.host.now() + START_MAX).await;
            }
        }
    }

    /// The members who say that they are full, as far as anybody knows.
    fn full(&self) -> Vec<NodeId> {
        let handles = self.world.living().into_iter().filter_map(|member| self.world.handle(member));
        let alarms = handles.flat_map(|handle| handle.status().alarms);
        let mut full: Vec<NodeId> =
            alarms.filter(|alarm| alarm.kind == AlarmKind::NoSpace).map(|alarm| alarm.member).collect();
        full.sort_unstable();
        full.dedup();
        full
    }

    /// As etcd's documents have it: compact to now, defragment, disarm.
    async fn make_room(&self) {
        let member = self.anybody();
        if let Outcome::Ok(Reply::Status(status)) = self.operator.call(member, pb::StatusRequest {}).await {
            let revision = status.header.map_or(0, |header| header.revision);
            self.operator.call(member, pb::CompactionRequest { revision, physical: true }).await;
        }
        if self.rng.chance(500_000) {
            let all =
                pb::DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), prev_kv: false };
            self.operator.call(member, all).await;
        }
        for member in self.world.living() {
            self.operator.call(member, pb::DefragmentRequest {}).await;
        }
        self.disarm().await;
        self.world.probe.count("room made");
    }

    async fn disarm(&self) {
        for NodeId(member_id) in self.full() {
            let asked = self.world.leader().unwrap_or_else(|| self.anybody());
            self.operator.call(asked, disarm_request(member_id, pb::AlarmType::Nospace)).await;
        }
        self.world.host.sleep(LOOKED_EVERY / 2).await;
    }
}
