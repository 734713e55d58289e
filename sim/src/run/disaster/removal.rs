//! The last episode of a disaster run: members are removed, and then come back as the initial members of a cluster with
//! the same id. It checks the rule `disaster/split`: they must exit, and must not disturb the remaining members.

use std::collections::BTreeMap;

use kontiki::{server::api::MemberApi as _, wire::etcdserverpb as pb};

use super::{Disaster, SECOND, SERVES_WITHIN};
use crate::{
    base::units::{Address, peer_url},
    check::Exemption,
    cluster::simulated::{End, name},
    drivers::host::Host,
    run::liveness::disarm_corrupt_except,
};

impl<H: Host> Disaster<'_, H> {
    /// Removes some members, and starts them again with their initial flags, from a backup, or with
    /// `--force-new-cluster`. Checks that they exit, and that the other members keep serving their data.
    pub(super) async fn revive_removed(&mut self) -> Result<(), String> {
        let cluster = self.cluster.clone();
        let all = self.cluster.addresses();
        let mut remaining = self.draw_members();
        self.damaged.retain(|member| cluster.is_damaged(*member));
        remaining.retain(|member| !Exemption::AlreadyDamaged.applies(self.damaged.contains(member)));
        // Only a majority of the initial members can bootstrap.
        let remaining_max = if self.rng.chance(800_000) { (all.len() - 1) / 2 } else { all.len() - 1 };
        remaining.truncate(remaining_max);
        if remaining.is_empty() || self.is_split || self.may_lose_writes || self.read().await? != all {
            Exemption::NoRevival.count();
            return Ok(());
        }

        let gone: Vec<Address> = all.iter().copied().filter(|member| !remaining.contains(member)).collect();
        for member in &all {
            cluster.set_forced(*member, false);
        }
        self.forced = None;
        self.removed.extend(&gone);
        // Sometimes one member is down during its removal, and is started with `--force-new-cluster` afterwards.
        let forces = self.force_rng.chance(400_000)
            && !Exemption::KeepMajority.applies(all.len() < 3 || !self.damaged.is_empty());
        if forces {
            cluster.crash(gone[0], End::Kill);
        }
        for member in &gone {
            if !self.remove(*member, remaining[0]).await? {
                return Ok(());
            }
        }
        for member in &gone {
            cluster.crash(*member, End::Kill);
        }
        self.serve_without(&remaining, &gone).await?;
        if forces {
            self.force_removed(gone[0]);
            self.serve_without(&remaining, &gone).await?;
            cluster.set_forced(gone[0], false);
        }

        if self.rng.chance(800_000) {
            for member in &remaining {
                self.stop(*member).await;
            }
        }
        self.bootstrap_again(&gone, &all).await?;
        self.serve_without(&remaining, &gone).await
    }

    /// Starts the removed members in `gone` with `all` as their initial cluster, on empty disks or from the backup, and
    /// lets them run for a while.
    async fn bootstrap_again(&self, gone: &[Address], all: &[Address]) -> Result<(), String> {
        let cluster = &self.cluster;
        let initial_cluster: BTreeMap<_, _> =
            all.iter().map(|member| (name(*member), vec![peer_url(*member)])).collect();
        let backup = match self.backup.clone() {
            Some(backup) if self.rng.chance(300_000) => Some(backup),
            _ => None,
        };
        for member in gone.iter().copied() {
            self.note(member, "it was removed, and starts with its first flags".into());
            cluster.add_slot(member, initial_cluster.clone(), false);
            if let Some(backup) = &backup {
                judge::judged!("disaster/restore");
                let restored = cluster.restore_member(member, 1..=cluster.knobs.members, backup, 0);
                restored.map_err(|fault| format!("disaster/restore: {fault}"))?;
            }
            cluster.allow_exits(member);
            cluster.start(member);
        }

        cluster.host.sleep(self.rng.between(0, 10 * SECOND)).await;
        let have_leader = gone
            .iter()
            .filter_map(|member| cluster.handle(*member))
            .any(|handle| handle.leader().borrow().is_some());
        if have_leader {
            self.outer.probe.count("disaster: removed members form a cluster");
        }
        Ok(())
    }

    fn force_removed(&self, member: Address) {
        let cluster = &self.cluster;
        self.note(member, "it was removed, and starts with --force-new-cluster".into());
        self.outer.probe.count("disaster: removed member forced");
        Exemption::UnreachedPeers.count();
        cluster.net.heal(cluster.net.usual());
        cluster.allow_exits(member);
        cluster.set_forced(member, true);
        cluster.start(member);
    }

    /// Removes `member` by sending requests to the member `through`, until that one no longer lists it. Returns
    /// `Ok(false)` if this times out while members are damaged, since there may be no quorum then.
    async fn remove(&mut self, member: Address, through: Address) -> Result<bool, String> {
        let cluster = self.cluster.clone();
        let until = self.cluster.host.now() + SERVES_WITHIN;
        let id = cluster.id(member).expect("it has served");
        self.note(member, "it is removed".into());
        while cluster
            .handle(through)
            .is_none_or(|handle| handle.members().iter().any(|listed| listed.id == id))
        {
            if cluster.host.now() > until {
                if Exemption::NoQuorum.applies(!self.damaged.is_empty()) {
                    return Ok(false);
                }
                return Err(format!("disaster/available: member {member} can't be removed"));
            }
            self.end_network_faults_before(until);
            self.client.call(through, pb::MemberRemoveRequest { id: id.0 }).await;
            cluster.host.sleep(SECOND).await;
        }
        Ok(true)
    }

    /// Starts the `remaining` members, and waits until all of them serve and none of the removed members in `gone` is
    /// running. Returns a violation after `SERVES_WITHIN`.
    async fn serve_without(&mut self, remaining: &[Address], gone: &[Address]) -> Result<(), String> {
        let cluster = self.cluster.clone();
        let until = self.cluster.host.now() + SERVES_WITHIN;
        let sound: Vec<_> = remaining
            .iter()
            .chain(gone)
            .filter(|member| !self.damaged.contains(member))
            .filter_map(|member| cluster.id(*member))
            .collect();
        judge::judged!("disaster/split");
        loop {
            for member in remaining {
                cluster.start(*member);
            }
            cluster.host.sleep(SECOND).await;
            disarm_corrupt_except(&cluster, remaining[0], &sound).await;
            let running = gone.iter().find(|member| cluster.runs(**member));
            if running.is_none() && self.write().await && self.read().await?.len() == remaining.len() {
                return Ok(());
            }
            if cluster.host.now() > until {
                return Err(match running {
                    Some(member) => format!("disaster/split: member {member} was removed, and keeps running"),
                    None => {
                        format!("disaster/available: {remaining:?} don't serve after the removal of {gone:?}")
                    }
                });
            }
            self.end_network_faults_before(until);
        }
    }
}
