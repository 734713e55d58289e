//! Injects damage that a start does not detect, and that consistency checks and the scrubber must find: corruption in
//! the WAL or backend of a running member. It also removes a backend's state hash, as if etcd had written that backend.

use std::time::Duration;

use super::{Nemesis, rot};
use crate::{
    base::units::{Address, Micros},
    check::Exemption,
    cluster::{flaw::Flaw, simulated::End},
    drivers::host::Host,
    plan::ScenarioOption,
};

impl<H: Host> Nemesis<H> {
    /// Injects `Fault::Rot` into `member`. The upper bits of `offset` choose between bit rot while the member is down,
    /// corruption while it runs, and the loss of its state hash.
    pub(super) async fn rot(&self, member: Address, (file, offset, mask): (u64, u64, u8), down: Micros) {
        let cluster = &self.cluster;
        let options = self.cluster.integrity_options();
        // With the default interval between consistency checks, the repair would fall into the liveness phase.
        let is_checked = options.repair && options.check_interval != Duration::ZERO;
        let damage = rot::rot(file, offset, mask);
        let flaw = match (offset >> 16) % 8 {
            3 => {
                self.lose_state_hash(member, down).await;
                return;
            }
            4 | 5 if is_checked => {
                let bits = if cluster.has(ScenarioOption::VariedFaults) { self.rng.bits() } else { 0 };
                Some(Flaw::WrongRow(bits))
            }
            6 if is_checked => Some(Flaw::BadBlock),
            // Damage the files of the running member instead of its backend.
            7 if is_checked => None,
            kind => {
                Exemption::RareChecks.applies(kind > 3);
                self.damage(member, damage, down).await;
                return;
            }
        };

        if Exemption::AlreadyDamaged.applies(cluster.exempt_members().contains(&member))
            || cluster.handle(member).is_none()
            || !self.may_lose(member)
        {
            return;
        }
        match flaw {
            Some(flaw) => {
                cluster.probe.count(if flaw == Flaw::BadBlock { "unreadable tables" } else { "wrong row" });
                cluster.set_flaw(member, Some(flaw));
            }
            None if self.apply_damage(member, damage) => cluster.probe.count("damage while its member runs"),
            None => return,
        }
        cluster.exempt_from_starting(member);
        self.supervise(member).await;
    }

    async fn lose_state_hash(&self, member: Address, down: Micros) {
        let cluster = &self.cluster;
        if cluster.handle(member).is_none() {
            return;
        }
        cluster.crash(member, End::Kill);
        cluster.probe.count("state hash lost");
        cluster.lose_state_hash(member);
        self.wait(down).await;
        cluster.start(member);
    }
}
