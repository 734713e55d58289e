//! A scripted check of locks and elections, which runs on a healthy cluster in the liveness phase. A waiter that
//! cancels its call must leave the queue, and one that keeps waiting must acquire the lock, no matter when the holder
//! releases it.

use bytes::Bytes;
use futures_util::future::join;
use kontiki::wire::etcdserverpb as pb;

use super::{
    client::Client,
    names::turn_name,
    sessions::{SESSION_TTL, queue_for, queue_without_lease, unlock},
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::{liveness::gets_snapshot, locks::key_of},
    cluster::world::World,
    drivers::host::Host,
    history::{self, Outcome, Reply},
    plan::Extra,
};

/// The request timeout of the lock check. It is shorter than the time that a call may take in the liveness phase, so
/// that a timeout counts as the client's own cancellation.
const TIMEOUT: Micros = 4_900_000;

/// The time within which a lock's queue must react to a release or a cancellation.
const MOVES_WITHIN: Micros = 3_500_000;

/// The additional time for which a cancelled waiter's key may remain if several calls have waited with that key.
const SHARED_STAYS: Micros = 4_000_000;

/// The minimum interval between two reads that check whether a waiter's key still exists.
const POLL_INTERVAL: Micros = 50_000;

/// How many times the lock or election is passed between the two leases.
const TURNS: usize = 3;

/// The TTL of the two leases, in seconds. It is longer than the whole check takes.
const TTL: i64 = 60;

/// In half of the runs, passes a lock or election back and forth between two leases, and fails the run if a waiter is
/// not woken or a cancelled waiter stays queued. `serve` lists the members that can be called.
pub(crate) async fn pass_turns<H: Host>(world: &World<H>, seed: u64, serve: &[Address]) {
    let rng = Rng::of(seed, "queue");
    if serve.is_empty() || !rng.chance(500_000) {
        return;
    }
    // Lock calls don't retry after a login, so use a certificate, which does not expire.
    let client = Client::new(world.clone(), 940, TIMEOUT).certified(true).as_root();
    let member = *rng.pick(serve);
    let mut leases = Vec::new();
    for _ in 0..2 {
        if let Outcome::Ok(Reply::LeaseGrant(granted)) =
            client.call(member, pb::LeaseGrantRequest { id: 0, ttl: TTL }).await
        {
            leases.push(granted.id);
        }
    }
    let second = world.has(Extra::Retries).then(|| *rng.pick(serve));
    // A name that no step of a plan has.
    let queue = Queue { world, name: turn_name(rng.chance(500_000), u8::MAX), client, rng, member, second };
    if let [one, other] = leases[..] {
        world.fail_if(queue.pass((one, other)).await);
    }
    for id in leases {
        queue.client.call(member, pb::LeaseRevokeRequest { id }).await;
    }
    world.fail_if(queue.take_without_lease().await);
}

struct Queue<'a, H: Host> {
    world: &'a World<H>,
    client: Client<H>,
    rng: Rng,
    member: Address,
    /// The member on which the cancelling waiter repeats its call, in runs with `Extra::Retries`.
    second: Option<Address>,
    name: Bytes,
}

impl<H: Host> Queue<'_, H> {
    async fn wait(&self, lease: i64, patience: Micros) -> Outcome {
        queue_for(&self.client.patient(patience), self.member, self.name.clone(), lease, false).await
    }

    /// Checks that a `Lock` or `Campaign` call without a lease is granted a session lease, with the default TTL and the
    /// call's key attached. Returns the violation, if any.
    async fn take_without_lease(&self) -> Option<String> {
        let id = queue_without_lease(&self.client, self.member, self.name.clone()).await?;
        self.world.probe.count("turn taken without a lease");
        let told = self.client.call(self.member, pb::LeaseTimeToLiveRequest { id, keys: true }).await;
        self.client.call(self.member, pb::LeaseRevokeRequest { id }).await;
        let Outcome::Ok(Reply::LeaseTimeToLive(told)) = told else { return None };
        (told.granted_ttl != SESSION_TTL || told.keys != [key_of(&self.name, id)]).then(|| {
            format!("locks/session: a call without a lease got its turn, and then there is {told:?}")
        })
    }

    /// Returns whether `member` may have installed a snapshot between `from` and `to`. As in etcd, a call whose log
    /// entry arrives inside a snapshot never learns that it has joined the queue.
    fn may_miss_its_entry(&self, member: Address, from: history::Micros, to: history::Micros) -> bool {
        self.world.record(|recorded| gets_snapshot(recorded, member, from, to))
    }

    /// Passes the lock between two leases `TURNS` times, then cancels a waiting call and checks that its key is
    /// removed. Returns the violation, if any. Other failures of calls are left to the liveness oracle.
    async fn pass(&self, (mut holder, mut waiter): (i64, i64)) -> Option<String> {
        let (host, began) = (&self.world.host, self.world.host.now());
        self.wait(holder, TIMEOUT).await.reply()?;
        // Time the release to fall while the waiter joins the queue, reads it, or begins to watch.
        let commit = host.now() - began;
        self.world.probe.count("turns passed in a healthy cluster");
        for _ in 0..TURNS {
            let (asked, joined) = (host.now(), self.world.time());
            let release = async {
                host.sleep(self.rng.below(2 * commit)).await;
                unlock(&self.client, self.member, key_of(&self.name, holder))
                    .await
                    .reply()
                    .map(|_| host.now())
            };
            let (outcome, released) = join(self.wait(waiter, TIMEOUT), release).await;
            if outcome.reply().is_none() {
                let waited = outcome == Outcome::Unknown(Outcome::NO_ANSWER.into());
                let is_late = waited && released? + MOVES_WITHIN < asked + TIMEOUT;
                return (is_late && !self.may_miss_its_entry(self.member, joined, self.world.time())).then(
                    || format!("locks/woken: lease {waiter:x} still waits long after the holder let go"),
                );
            }
            (holder, waiter) = (waiter, holder);
        }
        H::CANCELS_CALLS.then_some(())?;
        let joined = self.world.time();
        let repeat = async {
            let member = self.second?;
            host.sleep(self.rng.below(commit)).await;
            let client = self.client.patient(self.rng.below(6 * commit));
            Some(queue_for(&client, member, self.name.clone(), waiter, true).await)
        };
        let (first, second) = join(self.wait(waiter, self.rng.below(3 * commit)), repeat).await;
        let gave_up = |outcome: &Outcome| *outcome == Outcome::Unknown(Outcome::NO_ANSWER.into());
        (gave_up(&first) && second.iter().all(gave_up)).then_some(())?;
        let (due, get) = (
            host.now() + MOVES_WITHIN + second.map_or(0, |_| SHARED_STAYS),
            pb::RangeRequest { key: key_of(&self.name, waiter), ..Default::default() },
        );
        loop {
            host.sleep(2 * commit + POLL_INTERVAL).await;
            let (late, now) = (host.now() > due, self.world.time());
            match self.client.call(self.member, get.clone()).await {
                Outcome::Ok(Reply::Range(found)) if found.count > 0 && late => {
                    let is_lost = |member| self.may_miss_its_entry(member, joined, now);
                    return (!self.second.into_iter().chain([self.member]).any(is_lost))
                        .then(|| format!("locks/abandoned: lease {waiter:x} gave up, and keeps its place"));
                }
                Outcome::Ok(Reply::Range(found)) if found.count > 0 => {}
                Outcome::Ok(_) | Outcome::Refused { .. } | Outcome::Unknown(_) => return None,
            }
        }
    }
}
