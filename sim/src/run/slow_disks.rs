//! A final check in which disks become slow and stay slow, as throttled or shared storage
//! does. That may only add latency. The cluster must keep serving, keep its leader unless another member is faster, and
//! elect a new one when it has to.

use futures_util::future::join_all;
use kontiki::wire::etcdserverpb as pb;

use super::{
    availability::{current_leader_and_term, is_steady},
    liveness::live_voters,
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::Exemption,
    clients::client::Client,
    cluster::simulated::{End, SimCluster},
    drivers::host::Host,
    plan::Plan,
};

const CLIENT: u32 = 876;

/// The client's timeout in the slow-disk check. It is longer than a member's own request timeout.
const CALL_TIMEOUT: Micros = 10_000_000;

/// The maximum duration of an fsync on a slow disk. A write may wait for several fsyncs, and must not reach the request
/// timeout.
const SYNC_MAX: Micros = 2_000_000;

/// How long clients put load on the slow cluster, in rounds. A round is one election timeout plus one fsync.
const LOAD_ROUNDS: Micros = 5;

/// The number of rounds within which the slow cluster must serve again after losing its leader. A round is one election
/// timeout plus one fsync.
const RECOVERY_ROUNDS: Micros = 20;

/// The limit on the size of Raft appends below which one append may not hold a write from each member. The slow-disk
/// check then allows extra time.
const ROUND_BYTES: usize = 512;

/// Slows down the disks of some or all members. Checks that the cluster keeps its leader and serves, and that it serves
/// again after the leader is killed. This must be the run's last step.
pub(super) async fn examine<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    let rng = Rng::of(plan.seed, "slow disks");
    let election = plan.knobs.election_timeout();
    // Without pre-vote, a member that times out aborts the election whose votes are still being synced.
    let slowest = if plan.knobs.pre_vote { 4 * election } else { election };
    let sync = rng.between(election / 4, slowest.min(SYNC_MAX));
    let range = (sync - sync * rng.pick(&[0, 10, 30]) / 100, sync);
    let share = *rng.pick(&[400_000, 700_000, 1_000_000, 1_000_000]);
    let mut slow = Vec::new();
    for member in cluster.living() {
        if rng.chance(share) {
            slow.push(member);
        }
    }

    cluster.probe.count("lasting slow disks");
    for member in &slow {
        if let Some(pace) = cluster.pace(*member) {
            pace.set_sync(range);
        }
    }

    let client = Client::new(cluster.clone(), CLIENT, CALL_TIMEOUT).as_root();
    let scenario = SlowCluster { cluster, client, rng, slow, sync, round: election + sync };
    if let Err(Violation { rule, what }) = scenario.examine().await {
        let ms = sync / 1_000;
        let slow = &scenario.slow;
        cluster.fail(format!("{rule}: an fsync takes up to {ms} ms on the members {slow:?}, and {what}"));
    }
}

/// The result of a step of the slow-disk check.
type Checked = Result<(), Violation>;

struct Violation {
    /// The name of the violated rule.
    rule: &'static str,
    /// A description of what happened.
    what: String,
}

struct SlowCluster<'a, H: Host> {
    cluster: &'a SimCluster<H>,
    client: Client<H>,
    rng: Rng,
    slow: Vec<Address>,
    sync: Micros,
    /// One election timeout plus the slowest fsync. The time limits of the slow-disk check are multiples of this.
    round: Micros,
}

impl<H: Host> SlowCluster<'_, H> {
    async fn examine(&self) -> Checked {
        self.check_keeps_leader().await?;
        self.check_serves().await?;
        self.lose_the_leader();
        self.check_serves().await
    }

    /// Checks that the leader and term don't change under load. One change is allowed if the leader has a slow disk and
    /// some voter does not; the new leader must then stay.
    async fn check_keeps_leader(&self) -> Checked {
        let cluster = self.cluster;
        let all_slow = live_voters(cluster).iter().all(|voter| self.slow.contains(voter));
        for _ in 0..2 {
            let before = current_leader_and_term(cluster);
            self.apply_load().await;
            let Some((leader, term)) = before else { break };
            if !is_steady(&cluster.knobs) {
                break;
            }

            let must_stay = all_slow || !self.slow.contains(&leader);
            if must_stay {
                judge::judged!("liveness/needless-election");
            }
            let now = current_leader_and_term(cluster);
            if now == before {
                break;
            }
            if must_stay {
                let what =
                    format!("member {leader} led in term {term}; none does better, yet now it is {now:?}");
                return Err(Violation { rule: "liveness/needless-election", what });
            }
            self.check_serves().await?;
        }
        Ok(())
    }

    async fn apply_load(&self) {
        let until = self.cluster.host.now() + LOAD_ROUNDS * self.round;
        let members = live_voters(self.cluster);
        join_all((0..3).map(|_| self.load_member(*self.rng.pick(&members), until))).await;
    }

    /// Keeps writing and reading at `member` until the time `until`.
    async fn load_member(&self, member: Address, until: Micros) {
        while self.cluster.host.now() < until {
            self.write_and_read(member).await;
        }
    }

    /// Waits until some voter serves a write and a read. Returns a violation if that takes longer than
    /// `RECOVERY_ROUNDS` rounds plus the call timeout.
    async fn check_serves(&self) -> Checked {
        judge::judged!("liveness/slow-disks");
        let began = self.cluster.host.now();
        let mut limit = RECOVERY_ROUNDS * self.round + CALL_TIMEOUT;
        while self.cluster.host.now() < began + limit {
            let calls = live_voters(self.cluster).into_iter().map(|member| self.write_and_read(member));
            let served = join_all(calls).await;
            if served.contains(&true) {
                return Ok(());
            }
            if Exemption::TinyAppends.applies(self.cluster.knobs.tuning.append_bytes_max < ROUND_BYTES) {
                let pause = served.len() as Micros * self.sync;
                self.cluster.host.sleep(pause).await;
                limit += pause;
            }
        }
        let what = format!("no member has served for {} ms", limit / 1_000);
        Err(Violation { rule: "liveness/slow-disks", what })
    }

    async fn write_and_read(&self, member: Address) -> bool {
        self.cluster.host.sleep(self.rng.below(self.sync)).await;
        let value = format!("{:x}", self.rng.bits()).into();
        let put = pb::PutRequest { key: "slow".into(), value, ..Default::default() };
        let get = pb::RangeRequest { key: "slow".into(), ..Default::default() };
        self.client.call(member, put).await.reply().is_some()
            && self.client.call(member, get).await.reply().is_some()
    }

    /// Kills the leader or all members, and restarts them. If only the leader was killed and the others form a quorum,
    /// it stays down.
    fn lose_the_leader(&self) {
        let cluster = self.cluster;
        let Some(leader) = cluster.leader() else { return };
        // A damaged member may not start again.
        if Exemption::KeepMajority.applies(!cluster.exempt_members().is_empty()) {
            return;
        }

        let has_spare_voter = live_voters(cluster).len() > cluster.voters().len() / 2 + 1;
        let kills_all = self.rng.chance(400_000);
        for member in cluster.living().into_iter().filter(|member| kills_all || *member == leader) {
            cluster.crash(member, End::Kill);
            if kills_all || !has_spare_voter {
                cluster.start(member);
            }
        }
    }
}
