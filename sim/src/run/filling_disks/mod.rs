//! Runs in which the members' disks have a size and fill up (`ScenarioOption::FillingDisks`). They replace the plan's
//! faults and clients with a few episodes, each of which ends with free space and with every member taking writes.
//!
//! In `own_data` the clients fill the disks, and in `other_program` something else does. The sizes are real, so the
//! members use their production marks. `check::space` has the rules, and the usual oracles apply too.

mod calls;
mod other_program;
mod own_data;

use kontiki::wire::etcdserverpb as pb;

use super::{
    convergence,
    liveness::{check_voters_serve, query_final_state},
    settings,
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::space,
    clients::client::Client,
    cluster::{
        knobs::is_memory_small,
        probe::Event,
        simulated::{End, SimCluster},
        volume::Volume,
    },
    drivers::host::Host,
    history::{Op, Reply},
    plan::{Plan, ScenarioOption},
};

const MIB: u64 = 1 << 20;
const SECOND: Micros = 1_000_000;

/// How long members may take to start, to connect, or to transfer the leadership.
const REACTS_WITHIN: Micros = 20 * SECOND;

/// The time within which a member measures its free space and reports it to its peers.
const MEASURED_WITHIN: Micros = 3 * SECOND;

const POLL_INTERVAL: Micros = 100_000;

/// The result of a step. The error is the text of a violation.
type Checked<T = ()> = Result<T, String>;

struct Filling<'w, H: Host> {
    cluster: &'w SimCluster<H>,
    client: Client<H>,
    rng: Rng,
    members: Vec<Address>,
    /// A lease that outlives the run, for renewals.
    lease: i64,
}

/// Runs the episodes that the seed of `plan` draws. Violations are recorded in `cluster`.
pub(super) async fn run<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    let mut filling = Filling {
        cluster,
        client: Client::new(cluster.clone(), Op::OPERATOR, 2 * SECOND),
        rng: Rng::of(plan.seed, "filling disks"),
        members: cluster.addresses(),
        lease: 0,
    };
    let ended = filling.run_episodes().await;
    for violation in cluster.record(|history| space::check(history)) {
        cluster.fail(violation.to_string());
    }
    if let Err(violation) = &ended {
        cluster.fail(violation.clone());
    }

    let plan = Plan { calm_from: cluster.host.now(), ..plan.clone() };
    if ended.is_ok() {
        check_voters_serve(cluster, &plan).await;
        convergence::are_done(cluster).await;
        query_final_state(cluster).await;
        cluster.host.sleep(2 * SECOND).await;
    }
    let mut settings = settings::for_run(cluster, &plan, 0, cluster.host.now());
    if ended.is_err() {
        settings.calm_from = None;
    }
    cluster.record(|history| history.settings = settings);
}

impl<H: Host> Filling<'_, H> {
    async fn run_episodes(&mut self) -> Checked {
        // A drawn memory budget may shorten the log, and is known only once the members have started.
        let is_small =
            self.keeps_long_log() && !self.cluster.has(ScenarioOption::Knobs) && self.rng.chance(400_000);
        let size = if is_small { self.rng.between(26 * MIB, 28 * MIB) } else { 1_024 * MIB };
        for member in &self.members {
            self.cluster.set_disk_size(*member, size);
            self.cluster.start(*member);
        }
        let grant = pb::LeaseGrantRequest { ttl: 100_000, id: 0 };
        if let Reply::LeaseGrant(granted) =
            self.call_until_served("space/quorum", &self.members, grant).await?
        {
            self.lease = granted.id;
        }
        for episode in 0..self.rng.between(1, 3) {
            // A member counts only the space of the peers that it is connected to.
            self.require_soon(|| self.missing_stream()).await?;
            // Filling a disk with real data takes most of a run's CPU time, so clients do it at most once.
            if episode == 0 && (is_small || self.rng.chance(150_000)) {
                self.clients_fill_the_disks().await?;
            } else if !is_small {
                self.other_program_fills_disks().await?;
            }
            self.free_space().await;
            self.check_all_accept_writes().await?;
            // A member may have taken that write before it has measured its space again.
            self.cluster.host.sleep(MEASURED_WITHIN).await;
        }
        self.client.call(self.members[0], pb::LeaseRevokeRequest { id: self.lease }).await;
        Ok(())
    }

    /// Takes the other program's files off all disks. Sometimes each member but one is down meanwhile, as when an
    /// operator enlarges its disk.
    async fn free_space(&self) {
        let restarts = self.cluster.has(ScenarioOption::VariedFaults) && self.rng.chance(400_000);
        if restarts {
            self.cluster.probe.count("space: freed while members are down");
            let running = *self.rng.pick(&self.members);
            for member in self.members.iter().copied().filter(|member| *member != running) {
                self.take_down(member).await;
                self.volume(member).remove_other_files();
                self.cluster.start(member);
            }
        }
        for member in &self.members {
            self.volume(*member).remove_other_files();
        }
        self.note(0, "the other program has freed its space".into());
    }

    /// Returns whether a member that lags can catch up from the leader's log. A leader that is low on space may be
    /// unable to write a snapshot for it.
    fn keeps_long_log(&self) -> bool {
        self.cluster.knobs.catchup_entries >= 1_000 && !is_memory_small()
    }

    /// Checks that every member takes a write again, and then serves all keys.
    async fn check_all_accept_writes(&self) -> Checked {
        // A crash may have left a connection half open, which TCP keepalive would notice only after the time limit.
        self.cluster.net.heal(self.cluster.knobs.link);
        for member in &self.members {
            self.write_at("space/resume", &[*member]).await?;
            self.call_until_served("space/resume", &[*member], calls::read_all()).await?;
        }
        self.call_until_served("space/resume", &self.members, pb::AlarmRequest::default()).await?;
        Ok(())
    }

    /// Checks that `members` take writes while some disk is still low. All must if they can catch up from the log, and
    /// otherwise one.
    async fn take_writes(&self, rule: &str, members: &[Address]) -> Checked {
        if !self.keeps_long_log() {
            return self.write_at(rule, members).await;
        }
        for member in members {
            self.write_at(rule, &[*member]).await?;
        }
        Ok(())
    }

    fn missing_stream(&self) -> Option<String> {
        let (from, to) = self.cluster.net.missing_stream(&self.members)?;
        Some(format!("space/resume: member {from} has no stream to member {to}"))
    }

    fn volume(&self, member: Address) -> Volume {
        self.cluster.volume(member).expect("each disk has been given a size")
    }

    fn note(&self, member: Address, text: String) {
        self.cluster.probe.event(|| Event::Fault { member, text });
    }

    /// Ends the process of `member` by a shutdown, a kill or a power loss.
    async fn take_down(&self, member: Address) {
        match self.rng.below(3) {
            0 => self.cluster.stop(member, 5 * SECOND).await,
            1 => self.cluster.crash(member, End::Kill),
            _ => self.cluster.crash(member, End::Power),
        }
    }

    /// Waits until `violation` returns `None`. Fails with its last result if that takes too long.
    async fn require_soon(&self, violation: impl Fn() -> Option<String>) -> Checked {
        let until = self.cluster.host.now() + REACTS_WITHIN;
        while let Some(violation) = violation() {
            if self.cluster.host.now() >= until {
                return Err(violation);
            }
            self.cluster.host.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
