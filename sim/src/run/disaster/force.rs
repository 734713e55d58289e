//! The `Fault::Forced` of a disaster run: the operator restarts one member with `--force-new-cluster`, and adds the
//! others again with empty disks. It checks that the cluster grows back, and that the forced member takes no writes
//! that the old cluster made without it.

use std::collections::{BTreeMap, BTreeSet};

use kontiki::{internals::FORCE_REACH_TIMEOUT, wire::etcdserverpb as pb};

use super::{Disaster, Keys, SECOND, SERVES_WITHIN, contents};
use crate::{
    base::units::{Address, Micros, peer_url},
    check::Exemption,
    cluster::simulated::{End, name, recovery::allow_second_force},
    drivers::host::Host,
};

/// How long a member that is being forced tries to reach its peers, with a second to read its log first.
const REACHES_OUT_FOR: Micros = FORCE_REACH_TIMEOUT.as_secs() * SECOND + SECOND;

impl<H: Host> Disaster<'_, H> {
    pub(super) async fn force(&mut self, survivor: Address) -> Result<(), String> {
        let cluster = self.cluster.clone();
        if Exemption::AlreadyDamaged.applies(self.damaged.contains(&survivor))
            || Exemption::NoForcedCopy.applies(cluster.is_unadmitted(survivor))
        {
            return Ok(());
        }

        self.note(survivor, "Forced".into());
        let missed = self.leave_behind(survivor).await?;
        self.held.retain(|member, _| *member == survivor);
        self.acknowledged = Some(Keys::new());
        self.damaged = BTreeSet::new();
        self.forced = Some(survivor);
        self.is_split = false;
        if let Some(disk) = cluster.disk(survivor) {
            allow_second_force(&disk);
        }
        cluster.set_forced(survivor, true);
        let others: Vec<_> = cluster.addresses().into_iter().filter(|member| *member != survivor).collect();
        if others.iter().any(|member| cluster.runs(*member)) {
            self.force_beside(survivor, &others).await;
        }
        // If the others were down, this is the first start. Otherwise it repeats a force that they have made fail.
        cluster.start(survivor);
        self.removed =
            cluster.addresses().into_iter().filter(|member| !cluster.living().contains(member)).collect();

        let mut initial_cluster = BTreeMap::from([(name(survivor), vec![peer_url(survivor)])]);
        for member in others {
            let until = cluster.host.now() + SERVES_WITHIN;
            initial_cluster.insert(name(member), vec![peer_url(member)]);
            cluster.wipe(member, initial_cluster.clone());
            self.removed.remove(&member);
            while !self.read().await?.contains(&member) {
                if cluster.host.now() > until {
                    return Err(format!("disaster/available: member {member} can't join a forced cluster"));
                }
                self.end_network_faults_before(until);
                let add = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(member)], is_learner: false };
                self.client.call(survivor, add).await;
                self.start(member);
                cluster.host.sleep(SECOND).await;
            }
        }

        if !missed.is_empty() {
            judge::judged!("disaster/splice");
        }
        if let Some(key) = self.held.values().find_map(|held| held.intersection(&missed).next()) {
            return Err(format!("disaster/splice: member {survivor} was forced without {key:?}, and has it"));
        }
        self.outer.probe.count("disaster: forced cluster grown");
        Ok(())
    }

    /// Starts `survivor` while the `others` run, and kills those a little later. A force is refused while they have a
    /// leader, so the links to them are cut for as long as the survivor tries to reach them.
    async fn force_beside(&mut self, survivor: Address, others: &[Address]) {
        let cluster = self.cluster.clone();
        let set_cut = |cut: bool| {
            for other in others {
                cluster.net.set_link(survivor, *other, |link| link.cut = cut);
                cluster.net.set_link(*other, survivor, |link| link.cut = cut);
            }
        };
        let was_exempt = cluster.exempt_members().contains(&survivor);
        cluster.allow_exits(survivor);
        set_cut(true);
        cluster.start(survivor);
        // A slow replay keeps the old members in the survivor's member list for a while.
        let replay = self.force_rng.log_between(1_000, 2 * SECOND);
        if let Some(pace) = cluster.pace(survivor) {
            pace.stall_apply_worker(cluster.host.now() + REACHES_OUT_FOR + replay);
        }
        cluster.host.sleep(REACHES_OUT_FOR).await;
        set_cut(false);
        cluster.host.sleep(replay + SECOND).await;
        if cluster.runs(survivor) {
            self.outer.probe.count("disaster: forced member runs beside the others");
        }

        for member in others {
            cluster.crash(*member, End::Kill);
        }
        // A response that is still on its way may make the force fail.
        let until = cluster.host.now() + 10 * SECOND;
        while cluster.runs(survivor) && cluster.handle(survivor).is_none() && cluster.host.now() < until {
            cluster.host.sleep(SECOND / 10).await;
        }
        if !was_exempt {
            cluster.forgive(survivor);
        }
    }

    /// Kills `survivor`, and either kills the other members too or lets them accept more writes. Returns the keys of
    /// the writes that were sent while `survivor` was down.
    async fn leave_behind(&mut self, survivor: Address) -> Result<Keys, String> {
        let all = self.cluster.addresses();
        let others_go_on = self.force_rng.chance(500_000)
            && !Exemption::OthersStopped.applies(self.cluster.may_fork() || self.read().await? != all);
        if !others_go_on {
            for member in all {
                self.cluster.crash(member, End::Kill);
            }
            return Ok(Keys::new());
        }
        self.outer.probe.count("disaster: forced beside the others");
        self.cluster.crash(survivor, End::Kill);
        let before = self.writes;
        self.write_and_check(SECOND).await?;
        Ok((before + 1..=self.writes).map(contents::key).collect())
    }
}
