//! Carries out the episodes of a managed-membership plan. It plays the operator who installs, scales and restarts the
//! StatefulSet, injects faults meanwhile, and checks after each episode that the members have converged to the pods.

use std::collections::BTreeSet;

use futures_util::future::{join, join_all};
use kontiki::server::api::MemberApi as _;

use super::{
    oracles::{Client, PODS_MAX},
    plan::{Action, Plan, draw_pod},
    pods::{FORCE, FORCING, Pods, SECOND},
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros, address_of},
    },
    check::Exemption,
    cluster::simulated::End,
    drivers::host::{Host, Process},
};

/// How long faults are injected in an episode. It is short because the manager removes a member that is on no pod's
/// member list once that member has been unreachable for much longer.
const FAULTS_FOR: Micros = 8 * SECOND;

/// The longest allowed gap between acknowledged writes in an episode without faults. It leaves time for a rolling
/// update to restart the leader.
const GAP_MAX: Micros = 15 * SECOND;

struct Operator {
    pods: Pods,
    client: Client,
    rng: Rng,
    /// Whether faults are injected in the current episode.
    faulty: bool,
}

/// Starts the kubelet and a writing client, and performs the plan's episodes in order. After each episode it checks
/// convergence, member identity and write availability. Stops at the first violation.
pub(super) async fn run(pods: Pods, plan: Plan) {
    let client = Client::new(pods.clone());
    pods.host.spawn(Process::SIMULATOR, Box::pin(pods.clone().kubelet()));
    pods.host.spawn(Process::SIMULATOR, Box::pin(client.clone().write(Rng::of(plan.seed, "managed writes"))));
    let mut replicas = 0;
    let mut ids = Vec::new();
    for (number, episode) in plan.episodes().iter().enumerate() {
        if pods.has_failed() {
            return;
        }
        // The number of random draws in an episode depends on the server, so each episode has its own stream.
        let rng = Rng::of(plan.seed, &format!("managed episode {number}"));
        let mut operator =
            Operator { pods: pods.clone(), client: client.clone(), rng, faulty: episode.faults };
        client.take_longest_gap();
        let replaced = operator.perform(&episode.action, replicas).await;
        let must_be_available =
            !episode.faults && !matches!(episode.action, Action::Install { .. } | Action::LoseAllBut(_));
        replicas = episode.action.replicas_after(replicas);

        let old_ids = ids;
        ids = client.converge(replicas).await;
        for (pod, (old, new)) in (1..).zip(old_ids.iter().zip(&ids)) {
            if replaced.contains(&pod) {
                continue;
            }
            judge::judged!("identity");
            if old != new {
                pods.fail(format!("identity: m{pod} was member {old} and is {new} now"));
            }
        }

        let gap = client.take_longest_gap();
        if must_be_available {
            judge::judged!("available");
            if gap > GAP_MAX {
                pods.fail(format!("available: no write for {} s, without a fault", gap / SECOND));
            }
        }
    }
}

impl Operator {
    /// Performs `action` on a StatefulSet that currently has `replicas` pods. Returns the pods that lost their volumes.
    async fn perform(&mut self, action: &Action, replicas: u32) -> BTreeSet<Address> {
        match action {
            Action::Install { replicas, early } => self.install(*replicas, *early).await,
            Action::Shrink { to } => self.scale_down(replicas, *to).await,
            Action::ForceInError(pod) => self.restart_forced(replicas, *pod).await,
            Action::RestartAll => self.restart_all(replicas).await,
            Action::Grow { to, rolls, forces } => return self.scale_up(replicas, *to, *rolls, *forces).await,
            Action::LoseVolumes(lost) => return self.lose_minority(replicas, lost.clone()).await,
            Action::LoseAllBut(survivor) => return self.lose_quorum(replicas, *survivor).await,
        }
        BTreeSet::new()
    }

    fn begin(&self, episode: &'static str, detail: String) {
        self.pods.probe.count(episode);
        self.pods.log(format!(
            "=== {episode} {detail}, {}",
            if self.faulty { "with faults" } else { "without faults" }
        ));
    }

    fn delay(&self, max: Micros) -> Micros {
        if self.rng.chance(400_000) { 0 } else { self.rng.below(max) }
    }

    /// If the episode has faults, kills pods and cuts links for `FAULTS_FOR`. Then heals the network and all disks.
    async fn inject_faults(&self, replicas: u32) {
        let pods = &self.pods;
        let rng = &self.rng;
        let until = pods.host.now() + if self.faulty { FAULTS_FOR } else { 0 };
        let pause_max = rng.between(SECOND / 2, 4 * SECOND);
        while pods.host.now() < until {
            let pod = draw_pod(rng, replicas);
            let time_left = until - pods.host.now();
            match rng.below(7) {
                0..=2 => {
                    let end = *rng.pick(&[End::Kill, End::Power]);
                    pods.log(format!("m{pod} is killed: {end:?}"));
                    pods.kill(pod, end, self.delay(time_left));
                }
                3 => pods.disk(pod).crash_at(pods.disk(pod).operations() + rng.below(40)),
                4 | 5 => {
                    let side: Vec<Address> =
                        (1..=replicas).filter(|other| *other == pod || rng.chance(250_000)).collect();
                    let one_way = rng.chance(250_000);
                    pods.log(format!("{side:?} are cut off, one way: {one_way}"));
                    for &inside in &side {
                        for outside in (1..=PODS_MAX).filter(|other| !side.contains(other)) {
                            pods.net.set_link(inside, outside, |link| link.cut = true);
                            pods.net.set_link(outside, inside, |link| link.cut |= !one_way);
                        }
                    }
                }
                _ => {
                    pods.log("the network heals".into());
                    pods.net.heal(pods.net.usual());
                }
            }
            pods.host.sleep(rng.below(pause_max).min(time_left) + 1).await;
        }

        pods.net.heal(pods.net.usual());
        for pod in 1..=PODS_MAX {
            if pods.disk(pod).is_off() {
                pods.kill(pod, End::Power, 0);
            }
            pods.disk(pod).heal();
        }
    }

    /// Performs a rolling update of pods 1 to `replicas`, last pod first, so that each has a member list of `listed`
    /// members.
    async fn rolling_update(&self, replicas: u32, listed: u32) {
        for pod in (1..=replicas).rev().filter(|pod| self.pods.listed(*pod) != Some(listed)) {
            self.pods.delete(pod).await;
            self.pods.create(pod, listed, self.delay(SECOND));
            self.wait_until_serving(pod).await;
        }
    }

    /// Waits until `pod` serves clients, for at most 30 s. The limit is needed because a pod that is not on its own
    /// member list stays unready once it has been removed from the cluster.
    async fn wait_until_serving(&self, pod: Address) {
        let until = self.pods.host.now() + 30 * SECOND;
        while self.pods.serving(pod).is_none() && self.pods.host.now() < until {
            self.pods.host.sleep(SECOND / 10).await;
        }
    }

    async fn install(&self, replicas: u32, early: u32) {
        self.begin("install", replicas.to_string());
        for pod in 1..=replicas {
            let listed = if pod <= early { early } else { replicas };
            self.pods.create(pod, listed, self.delay(6 * SECOND));
        }
        self.inject_faults(replicas).await;
    }

    /// Scales the StatefulSet up from `from` to `to` pods; `rolls` and `forces` are as in `Action::Grow`. Returns the
    /// pod that lost its volume meanwhile, if any.
    async fn scale_up(&self, from: u32, to: u32, rolls: bool, forces: bool) -> BTreeSet<Address> {
        self.begin("grow", format!("{from} to {to}"));
        for pod in from + 1..=to {
            self.pods.create(pod, to, self.delay(4 * SECOND));
        }
        if forces {
            self.force_in_error(from + 1..=to).await;
        }
        if self.faulty && self.rng.chance(300_000) {
            self.isolate_a_learner(from).await;
        }

        let victim = draw_pod(&self.rng, to);
        let loses =
            self.faulty && from >= 3 && self.pods.listed(victim) > Some(1) && self.rng.chance(400_000);
        let update = async {
            self.pods.host.sleep(self.rng.below(6 * SECOND)).await;
            if loses {
                self.pods.lose_volume(victim, self.delay(2 * SECOND));
            }
            if rolls {
                self.rolling_update(from, to).await;
            }
        };
        join(update, self.inject_faults(to)).await;
        if loses { BTreeSet::from([victim]) } else { BTreeSet::new() }
    }

    /// Mistakenly requests a forced new cluster on each of `pods` that has data, and waits until these requests are
    /// gone. Such a pod must not start until the operator cancels the request. The episode's faults and updates begin
    /// only afterwards.
    async fn force_in_error(&self, pods: impl IntoIterator<Item = Address>) {
        let old: Vec<Address> = pods.into_iter().filter(|pod| self.pods.has_file(*pod, "member")).collect();
        for pod in &old {
            self.pods.probe.count("pod forced in error");
            Exemption::UnreachedPeers.count();
            self.pods.force_new_cluster(*pod).expect("the disk works between episodes");
        }
        // A pod whose data were moved aside keeps the request until it has joined.
        let until = self.pods.host.now() + 120 * SECOND;
        while let Some(pod) =
            old.iter().find(|pod| [FORCE, FORCING].iter().any(|name| self.pods.has_file(**pod, name)))
        {
            if self.pods.waiting_for(*pod).is_some_and(|why| why.contains("--cancel")) {
                self.pods.probe.count("refused force canceled");
                self.pods.run_force_command(*pod, true).await;
            }
            if self.pods.host.now() >= until {
                self.pods.fail(format!("converges: m{pod} keeps the request to force"));
                return;
            }
            self.pods.host.sleep(SECOND / 10).await;
        }
    }

    /// Isolates the next learner as soon as it is added, for long enough that the other members remove it.
    async fn isolate_a_learner(&self, replicas: u32) {
        let pods = &self.pods;
        let until = self.pods.host.now() + 6 * SECOND;
        while pods.host.now() < until {
            let serving: Vec<_> = (1..=replicas).filter_map(|pod| pods.serving(pod)).collect();
            let learner = serving.iter().flat_map(|pod| pod.members()).find(|member| member.learner);
            if let Some(learner) = learner.and_then(|member| address_of(member.peer_urls.first()?)) {
                pods.probe.count("learner cut off");
                pods.log(format!("the learner m{learner} is cut off"));
                for other in 1..=PODS_MAX {
                    pods.net.set_link(learner, other, |link| link.cut = true);
                    pods.net.set_link(other, learner, |link| link.cut = true);
                }
                pods.host.sleep(35 * SECOND).await;
                pods.net.heal(pods.net.usual());
                return;
            }
            pods.host.sleep(SECOND / 50).await;
        }
    }

    async fn scale_down(&self, from: u32, to: u32) {
        let delete_surplus_pods = || join_all((to + 1..=from).map(|pod| self.pods.delete(pod)));
        if to > from / 2 {
            self.begin("shrink", format!("{from} to {to}"));
            let update = async {
                delete_surplus_pods().await;
                self.rolling_update(to, to).await;
            };
            join(update, self.inject_faults(from)).await;
        } else {
            self.begin("shrink in two steps", format!("{from} to {to}"));
            join(self.rolling_update(from, to), self.inject_faults(from)).await;
            // The second step needs a healthy cluster.
            self.pods.host.sleep(10 * SECOND).await;
            delete_surplus_pods().await;
        }

        for pod in to + 1..=from {
            if self.rng.chance(300_000) {
                self.pods.lose_volume(pod, 0);
            }
        }
    }

    async fn restart_all(&self, replicas: u32) {
        self.begin("restart all", replicas.to_string());
        let restarts = (1..=replicas).map(|pod| async move {
            let listed = self.pods.listed(pod).unwrap_or(replicas);
            self.pods.delete(pod).await;
            self.pods.create(pod, listed, self.delay(4 * SECOND));
        });
        join(join_all(restarts), self.inject_faults(replicas)).await;
    }

    async fn restart_forced(&self, replicas: u32, pod: Address) {
        self.begin("restart with the request to force", format!("m{pod}"));
        self.pods.kill(pod, End::Kill, 0);
        self.pods.create(pod, replicas, self.delay(4 * SECOND));
        self.force_in_error([pod]).await;
        self.inject_faults(replicas).await;
    }

    async fn lose_minority(&mut self, replicas: u32, lost: BTreeSet<Address>) -> BTreeSet<Address> {
        // If all pods on an outdated member list lose their volumes, only a request from another member stops them from
        // bootstrapping.
        let loses_whole_list = lost.iter().any(|pod| {
            let listed = self.pods.listed(*pod).unwrap_or(0);
            (1..=listed).all(|other| lost.contains(&other))
        });
        if loses_whole_list {
            self.pods.probe.count("all on a list lose their volumes");
            Exemption::NoFaultsForPods.applies(self.faulty);
            self.faulty = false;
        }
        self.begin("lose a minority of the volumes", format!("{lost:?}"));
        for pod in &lost {
            self.pods.lose_volume(*pod, self.delay(3 * SECOND));
        }
        self.inject_faults(replicas).await;
        lost
    }

    /// Wipes the volumes of all pods except `survivor`, and returns the wiped pods. All pods must wait and report the
    /// remedy, until the operator forces a new cluster on `survivor`.
    async fn lose_quorum(&self, replicas: u32, survivor: Address) -> BTreeSet<Address> {
        self.begin("lose all volumes but one", format!("at m{survivor}"));
        self.rolling_update(replicas, replicas).await;
        // Only the survivor's data will remain, so let it catch up with all acknowledged writes first.
        self.client.pause(true);
        self.pods.host.sleep(2 * SECOND).await;
        self.client.converge(replicas).await;

        let lost: BTreeSet<Address> = (1..=replicas).filter(|pod| *pod != survivor).collect();
        self.pods.kill(survivor, End::Kill, self.delay(12 * SECOND));
        for pod in &lost {
            self.pods.lose_volume(*pod, self.delay(2 * SECOND));
        }
        self.client.pause(false);
        self.inject_faults(replicas).await;
        self.pods.host.sleep(20 * SECOND).await;
        for pod in 1..=replicas {
            let why = self.pods.waiting_for(pod).unwrap_or_default();
            if !why.contains(&format!("with data: m{survivor};")) || !why.contains("force-new-cluster") {
                self.pods.fail(format!("converges: m{pod} reports no remedy to the operator: {why:?}"));
            }
        }

        self.pods.force_new_cluster(survivor).expect("the disk works between episodes");
        self.inject_faults(replicas).await;
        // After a kill at the wrong moment, the pod waits for a new request.
        for _ in 0..10 {
            self.pods.host.sleep(10 * SECOND).await;
            match self.pods.waiting_for(survivor) {
                Some(why) if why.contains("waiting to start") => {
                    self.pods.probe.count("unfinished force asked for again");
                    self.pods.run_force_command(survivor, false).await;
                }
                Some(why) if why.contains("force-new-cluster") => drop(self.pods.force_new_cluster(survivor)),
                _ if self.pods.serving(survivor).is_some() => break,
                _ => {}
            }
        }
        lost
    }
}
