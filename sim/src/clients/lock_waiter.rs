//! Clients that wait for a lock while faults happen. Whatever the faults are, the member must delete the key of a
//! waiter that has given up (`endpoint/failed-lock`), and must respond to one whose turn has come (`locks/woken`).

use bytes::Bytes;
use futures_util::future::join;
use judge::judged;
use kontiki::wire::etcdserverpb as pb;

use super::{
    client::Client,
    queues::{QueueKey, read_queue_key},
    sessions::queue_for,
};
use crate::{
    base::units::{Address, Micros},
    check::{kv::types::Kv, liveness::skips_revision, locks::key_of},
    cluster::simulated::SimCluster,
    drivers::host::{Host, Process},
    history::Outcome,
};

/// The base of the ids of the waiters' leases. The client's number is added to it.
const LEASES: i64 = 5_000_000;

/// The TTL of a waiter's lease, in seconds. It outlasts the run, so that only the member can remove the waiter's key.
const TTL: i64 = 3_600;

/// The timeout of a call that never gives up. It outlasts the run.
const FOREVER: Micros = 3_600_000_000;

const POLL_INTERVAL: Micros = 250_000;

/// Waits at `member` for a lock that is never released, and gives up after `timeout`.
pub(crate) async fn abandon_lock<H: Host>(cluster: &SimCluster<H>, member: Address, timeout: Micros) {
    let waiter = Waiter::new(cluster, member, "abandoned");
    if let Some(process) = waiter.prepare().await {
        waiter.give_up_after(process, timeout).await;
    }
    waiter.client.revoke_eventually(waiter.lease).await;
}

/// Waits at `member` for a lock or an election that is released after `held_for`. The waiter has a token if
/// authentication is enabled.
pub(crate) async fn await_lock<H: Host>(
    cluster: &SimCluster<H>,
    member: Address,
    held_for: Micros,
    is_election: bool,
) {
    let waiter = Waiter::new(cluster, member, if is_election { "election" } else { "awaited" });
    if let Some(process) = waiter.prepare().await {
        waiter.wait_for_release(process, held_for).await;
    }
    waiter.client.revoke_eventually(waiter.lease).await;
}

struct Waiter<'a, H: Host> {
    cluster: &'a SimCluster<H>,
    client: Client<H>,
    member: Address,
    /// The name of the lock.
    name: Bytes,
    lease: i64,
}

impl<'a, H: Host> Waiter<'a, H> {
    fn new(cluster: &'a SimCluster<H>, member: Address, name_prefix: &str) -> Self {
        let client = Client::for_task(cluster);
        let lease = LEASES + i64::from(client.number);
        Self { cluster, name: format!("{name_prefix}{}", client.number).into(), client, member, lease }
    }

    fn holder_key(&self) -> Bytes {
        key_of(&self.name, 0)
    }

    /// Grants the waiter's lease, and puts the key of a holder into the queue. Returns the member's process, or `None`
    /// if a call has failed.
    async fn prepare(&self) -> Option<Process> {
        self.client.call(self.member, pb::LeaseGrantRequest { id: self.lease, ttl: TTL }).await.reply()?;
        let holder = pb::PutRequest { key: self.holder_key(), ..Default::default() };
        self.client.call(self.member, holder).await.reply()?;
        self.cluster.process(self.member)
    }

    async fn read_key(&self) -> QueueKey {
        let Some(leader) = self.cluster.leader() else { return QueueKey::Unknown };
        read_queue_key(&self.client, leader, &self.name, self.lease).await
    }

    /// Returns whether the waiter's key and the holder's are both in the queue. If another client has deleted the
    /// holder's key, the waiter may have acquired the lock, and then rightly keeps its key.
    async fn waits_behind_holder(&self) -> bool {
        let Some(leader) = self.cluster.leader() else { return false };
        let holder = read_queue_key(&self.client, leader, &self.name, 0).await;
        matches!(holder, QueueKey::Queued(_)) && matches!(self.read_key().await, QueueKey::Queued(_))
    }

    /// Returns whether `process` still serves, and has learned that the waiter is in the queue with `key`.
    fn is_responsible(&self, process: Process, key: &Kv) -> bool {
        self.cluster.is_in_service(self.member, process)
            && !self.cluster.record(|history| skips_revision(history, self.member, key.create_revision))
    }

    async fn give_up_after(&self, process: Process, timeout: Micros) {
        let cluster = self.cluster;
        let impatient = self.client.with_timeout(timeout);
        let read_halfway = async {
            cluster.host.sleep(timeout / 2).await;
            self.read_key().await
        };
        let call = queue_for(&impatient, self.member, self.name.clone(), self.lease, false);
        let (outcome, key) = join(call, read_halfway).await;
        let QueueKey::Queued(key) = key else { return };
        if outcome != Outcome::Unknown(Outcome::NO_RESPONSE.into()) || !H::CANCELS_CALLS {
            return;
        }

        let deletion = async {
            while self.is_responsible(process, &key) {
                if self.read_key().await == QueueKey::Absent {
                    judged!("endpoint/failed-lock");
                    return;
                }
                cluster.host.sleep(POLL_INTERVAL).await;
            }
        };
        if cluster.eventually(deletion).await.is_none() && self.waits_behind_holder().await {
            cluster.fail(format!(
                "endpoint/failed-lock: member {} leaves {:?} in the queue",
                self.member, key.key
            ));
        }
    }

    async fn wait_for_release(&self, process: Process, held_for: Micros) {
        let cluster = self.cluster;
        let with_token = Client::for_task(cluster).certified(false);
        if cluster.knobs.auth {
            with_token.log_in(self.member).await;
        }
        // A response that the network loses would look like one that the member never sent.
        let patient = with_token.with_timeout(FOREVER).retransmitting();
        let overdue = async {
            cluster.host.sleep(held_for).await;
            let release = pb::DeleteRangeRequest { key: self.holder_key(), ..Default::default() };
            if !self.client.call_eventually(release).await {
                return false;
            }
            cluster.eventually(self.wait_until_no_response_is_due(process)).await.is_none()
        };
        let is_overdue = tokio::select! {
            biased;
            outcome = queue_for(&patient, self.member, self.name.clone(), self.lease, false) => {
                if outcome.reply().is_some() {
                    judged!("locks/woken");
                }
                return;
            }
            is_overdue = overdue => is_overdue,
        };
        if is_overdue && matches!(self.read_key().await, QueueKey::Queued(_)) {
            cluster.fail(format!(
                "locks/woken: lease {:x} still waits at member {}, long after the holder has left",
                self.lease, self.member
            ));
        }
    }

    /// Returns once `process` is found to owe the waiter no response: the waiter's key was not written by the end of
    /// the faults, or the process does not know of it.
    async fn wait_until_no_response_is_due(&self, process: Process) {
        self.cluster.host.sleep(self.cluster.fault_phase_left()).await;
        loop {
            self.cluster.host.sleep(POLL_INTERVAL).await;
            match self.read_key().await {
                QueueKey::Absent => return,
                QueueKey::Queued(key) if !self.is_responsible(process, &key) => return,
                QueueKey::Queued(_) | QueueKey::Unknown => {}
            }
        }
    }
}
