//! Runs the steps of a scenario's prologue, one after another, with the same clients and nemesis as the rest of the
//! run. If they take longer than the plan has allowed for, they overlap with its faults.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::{join, join_all};
use kontiki::{server::api::MemberApi as _, types::Index, wire::etcdserverpb as pb};

use crate::{
    base::units::{Address, Micros},
    clients::{
        client::Client,
        names::{key, user_name},
        planned::PROLOGUE_CLIENTS,
        quotas::Quotas,
        worker::Worker,
        workload::Setup,
    },
    cluster::{probe::Event, simulated::SimCluster},
    drivers::host::Host,
    nemesis::Nemesis,
    plan::PrologueStep,
};

/// The number of the first of the keys that are written while a member is away. The plan's clients use lower ones.
const FIRST_MISSED_KEY: u8 = 50;
const MISSED_KEYS: u32 = 4;

/// How many of the writes that a member misses are sent at once.
const BURST: u32 = 8;

struct Runner<H: Host> {
    cluster: SimCluster<H>,
    nemesis: Nemesis<H>,
    quotas: Option<Arc<Quotas<H>>>,
    /// The client of each user that makes a request, by the user's number.
    workers: BTreeMap<u8, Worker<H>>,
    /// The client that writes while a member is away.
    writer: Client<H>,
}

/// Starts the prologue with these `steps` as a task of the nemesis.
pub(super) fn start<H: Host>(setup: &Setup<'_, H>, nemesis: &Nemesis<H>, steps: &[PrologueStep]) {
    if steps.is_empty() {
        return;
    }
    let cluster = setup.cluster;
    let mut workers = BTreeMap::new();
    for step in steps {
        if let PrologueStep::Request { user, .. } = *step {
            workers.entry(user).or_insert_with(|| {
                Worker::new(cluster.clone(), client_of_user(setup, user), setup.plan, setup.shared.clone())
            });
        }
    }
    let writer = Client::new(cluster.clone(), PROLOGUE_CLIENTS + 99, cluster.knobs.election_timeout())
        .certified(true)
        .as_root();
    let runner = Runner {
        cluster: cluster.clone(),
        nemesis: nemesis.clone(),
        quotas: setup.quotas.clone(),
        workers,
        writer,
    };
    nemesis.spawn(runner.run(steps.to_vec()));
}

/// Creates the client that sends the prologue's requests of the user with the number `user`.
fn client_of_user<H: Host>(setup: &Setup<'_, H>, user: u8) -> Client<H> {
    let timeout = 2 * setup.cluster.knobs.election_timeout();
    let client = Client::new(setup.cluster.clone(), PROLOGUE_CLIENTS + u32::from(user), timeout)
        .knowing(setup.passwords.clone());
    client.become_user(Some(user_name(user)));
    client
}

impl<H: Host> Runner<H> {
    async fn run(mut self, steps: Vec<PrologueStep>) {
        self.wait_until_settled(self.cluster.fault_phase_left()).await;
        for step in steps {
            if self.cluster.fault_phase_left() == 0 {
                return;
            }
            self.take(step).await;
        }
        self.cluster.probe.count("prologue finished");
        self.cluster.probe.event(|| Event::Fault { member: 0, text: "the prologue ends".into() });
    }

    async fn take(&mut self, step: PrologueStep) {
        match step {
            PrologueStep::Request { user, action } => {
                let worker = self.workers.get_mut(&user).expect("each user of the steps has a worker");
                worker.step(action).await;
            }
            PrologueStep::ChangeQuota => {
                self.quotas
                    .as_ref()
                    .expect("a run whose prologue changes quotas records them")
                    .change_any()
                    .await;
            }
            PrologueStep::Fault { fault, writes } => {
                // The first burst goes to the old leader, which can't commit it if the fault has cut it off.
                join(self.nemesis.inject_fault(fault), self.write(writes)).await;
                self.wait_until_settled(2 * self.cluster.knobs.election_timeout()).await;
            }
            PrologueStep::RollBack { writes } => {
                self.nemesis.roll_back_after(self.write(writes)).await;
            }
        }
    }

    /// Sends `count` puts in bursts, each burst to the leader of its moment.
    async fn write(&self, count: u32) {
        let cluster = &self.cluster;
        for first in (0..count).step_by(BURST as usize) {
            let leader = match cluster.leader() {
                Some(leader) if cluster.fault_phase_left() > 0 => leader,
                _ => {
                    cluster.host.sleep(cluster.knobs.election_timeout()).await;
                    continue;
                }
            };
            let mut puts = Vec::new();
            for number in first..count.min(first + BURST) {
                let key = key(FIRST_MISSED_KEY + (number % MISSED_KEYS) as u8);
                let value = format!("missed {}", cluster.probe.turn("write of the prologue")).into();
                puts.push(self.writer.call(leader, pb::PutRequest { key, value, ..Default::default() }));
            }
            join_all(puts).await;
        }
    }

    /// Waits for up to `timeout` until each member knows a leader, and has applied what that leader had applied.
    async fn wait_until_settled(&self, timeout: Micros) {
        let cluster = &self.cluster;
        let until = cluster.host.now() + timeout.min(cluster.fault_phase_left());
        let mut target = None;
        while cluster.host.now() < until {
            if target.is_none()
                && let Some(leader) = cluster.leader()
            {
                target = self.applied_index(leader);
            }
            if target.is_some()
                && cluster.living().into_iter().all(|member| self.applied_index(member) >= target)
            {
                return;
            }
            cluster.host.sleep(cluster.knobs.election_timeout() / 16).await;
        }
    }

    /// Returns the applied index of `member`, or `None` if it is down or knows no leader.
    fn applied_index(&self, member: Address) -> Option<Index> {
        let handle = self.cluster.handle(member).filter(|handle| handle.leader().borrow().is_some())?;
        Some(handle.status().applied)
    }
}
