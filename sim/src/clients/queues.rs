//! A final check of locks and elections. A waiter that cancels its call must leave the queue, even while its key is
//! being written, which only a healthy cluster can promise. A call without a lease must be granted one.

use bytes::Bytes;
use futures_util::future::join;
use judge::judged;
use kontiki::wire::etcdserverpb as pb;

use super::{
    client::Client,
    names::turn_name,
    sessions::{SESSION_TTL, queue_for, queue_without_lease},
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::{kv::types::Kv, liveness::skips_revision, locks::key_of},
    cluster::simulated::SimCluster,
    drivers::host::Host,
    history::{Outcome, Reply},
    plan::ScenarioOption,
};

/// The request timeout of the lock check. It is shorter than the time that a call may take in the liveness phase, so
/// that a timeout counts as the client's own cancellation.
const TIMEOUT: Micros = 4_900_000;

/// The time within which a lock's queue must react to a cancellation.
const MOVES_WITHIN: Micros = 3_500_000;

/// The additional time for which a cancelled waiter's key may remain if several calls have waited with that key.
const SHARED_STAYS: Micros = 4_000_000;

/// The minimum interval between two reads that check whether a waiter's key still exists.
const POLL_INTERVAL: Micros = 50_000;

/// The TTL of the two leases, in seconds. It is longer than the whole check takes.
const TTL: i64 = 60;

/// What a read of a waiter's key in the queue of a lock or an election has found.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum QueueKey {
    Queued(Kv),
    Absent,
    /// The read has failed.
    Unknown,
}

/// Reads, at `member`, the key with which `lease` waits in the queue `name`.
pub(super) async fn read_queue_key<H: Host>(
    client: &Client<H>,
    member: Address,
    name: &[u8],
    lease: i64,
) -> QueueKey {
    let get = pb::RangeRequest { key: key_of(name, lease), ..Default::default() };
    let Outcome::Ok(Reply::Range(found)) = client.call(member, get).await else { return QueueKey::Unknown };
    match found.kvs.first().and_then(Kv::from_raw) {
        Some(key) => QueueKey::Queued(key),
        None => QueueKey::Absent,
    }
}

/// Runs the check with a lock or an election. `serve` lists the members that can be called.
pub(crate) async fn examine<H: Host>(cluster: &SimCluster<H>, seed: u64, serve: &[Address]) {
    let rng = Rng::of(seed, "queue");
    if serve.is_empty() {
        return;
    }
    // Lock calls don't retry after a login, so use a certificate, which does not expire.
    let client = Client::new(cluster.clone(), 940, TIMEOUT).certified(true).as_root();
    let member = *rng.pick(serve);
    let mut leases = Vec::new();
    for _ in 0..2 {
        if let Outcome::Ok(Reply::LeaseGrant(granted)) =
            client.call(member, pb::LeaseGrantRequest { id: 0, ttl: TTL }).await
        {
            leases.push(granted.id);
        }
    }

    let second = if cluster.has(ScenarioOption::Retries) { Some(*rng.pick(serve)) } else { None };
    // A name that no step of a plan has.
    let name = turn_name(rng.chance(500_000), u8::MAX);
    let queue = Queue { cluster, name, client, rng, member, second };
    if let [holder, waiter] = leases[..] {
        cluster.fail_if(queue.cancel_waiter(holder, waiter).await);
    }
    for id in leases {
        queue.client.call(member, pb::LeaseRevokeRequest { id }).await;
    }
    cluster.fail_if(queue.take_without_lease().await);
}

struct Queue<'a, H: Host> {
    cluster: &'a SimCluster<H>,
    client: Client<H>,
    rng: Rng,
    member: Address,
    /// The member on which the cancelling waiter repeats its call, in runs with `ScenarioOption::Retries`.
    second: Option<Address>,
    name: Bytes,
}

impl<H: Host> Queue<'_, H> {
    async fn wait(&self, lease: i64, timeout: Micros) -> Outcome {
        queue_for(&self.client.with_timeout(timeout), self.member, self.name.clone(), lease, false).await
    }

    /// Checks that a `Lock` or `Campaign` call without a lease is granted a session lease, with the default TTL and the
    /// call's key attached. Returns the violation, if any.
    async fn take_without_lease(&self) -> Option<String> {
        let id = queue_without_lease(&self.client, self.member, self.name.clone()).await?;
        let outcome = self.client.call(self.member, pb::LeaseTimeToLiveRequest { id, keys: true }).await;
        self.client.call(self.member, pb::LeaseRevokeRequest { id }).await;
        let Outcome::Ok(Reply::LeaseTimeToLive(reported)) = outcome else { return None };
        judged!("locks/session");
        if reported.granted_ttl == SESSION_TTL && reported.keys == [key_of(&self.name, id)] {
            return None;
        }
        Some(format!("locks/session: a call without a lease got its turn, and then there is {reported:?}"))
    }

    /// Returns whether `member` got the write at `revision` in a snapshot, so that its call never learned of it.
    fn has_missed(&self, member: Address, revision: i64) -> bool {
        self.cluster.record(|history| skips_revision(history, member, revision))
    }

    /// Takes the lock with the lease `holder`, cancels a call of `waiter`, and checks that its key is removed. Returns
    /// the violation, if any. Other failures of calls are left to the liveness oracle.
    async fn cancel_waiter(&self, holder: i64, waiter: i64) -> Option<String> {
        if !H::CANCELS_CALLS {
            return None;
        }
        let host = &self.cluster.host;
        let began = host.now();
        self.wait(holder, TIMEOUT).await.reply()?;
        // Time the cancellation to fall while the waiter joins the queue, reads it, or begins to watch.
        let commit = host.now() - began;
        let repeat = async {
            let member = self.second?;
            host.sleep(self.rng.below(commit)).await;
            let client = self.client.with_timeout(self.rng.below(6 * commit));
            Some(queue_for(&client, member, self.name.clone(), waiter, true).await)
        };
        let (first, second) = join(self.wait(waiter, self.rng.below(3 * commit)), repeat).await;
        let timed_out = Outcome::Unknown(Outcome::NO_RESPONSE.into());
        if first != timed_out || second.as_ref().is_some_and(|second| *second != timed_out) {
            return None;
        }

        judged!("locks/abandoned");
        let extension = if second.is_some() { SHARED_STAYS } else { 0 };
        let due = host.now() + MOVES_WITHIN + extension;
        loop {
            host.sleep(2 * commit + POLL_INTERVAL).await;
            let is_late = host.now() > due;
            let QueueKey::Queued(key) = read_queue_key(&self.client, self.member, &self.name, waiter).await
            else {
                return None;
            };
            if !is_late {
                continue;
            }
            for member in self.second.into_iter().chain([self.member]) {
                // A second call rewrites the key.
                if self.has_missed(member, key.create_revision) || self.has_missed(member, key.mod_revision) {
                    return None;
                }
            }
            return Some(format!("locks/abandoned: lease {waiter:x} gave up, and keeps its place"));
        }
    }
}
