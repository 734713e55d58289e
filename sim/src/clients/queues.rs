//! A final check of locks and elections, which runs on a healthy cluster in the liveness phase. A waiter that
//! cancels its call must leave the queue, and one that keeps waiting must acquire the lock, no matter when the holder
//! releases it.

use bytes::Bytes;
use futures_util::future::join;
use judge::judged;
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
    check::{kv::types::Kv, liveness::skips_revision, locks::key_of},
    cluster::world::World,
    drivers::host::Host,
    history::{Outcome, Reply},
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

/// Passes a lock or election back and forth between two leases, and fails the run if a waiter is
/// not woken or a cancelled waiter stays queued. `serve` lists the members that can be called.
pub(crate) async fn pass_turns<H: Host>(world: &World<H>, seed: u64, serve: &[Address]) {
    let rng = Rng::of(seed, "queue");
    if serve.is_empty() {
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

/// What happened when a holder released a lock for which another lease was waiting.
struct Handover {
    is_locked: bool,
    /// The time from the waiter's request to the release. `None` if either call failed.
    released_after: Option<Micros>,
    /// The waiter's key, if its call took long and the key was in the queue.
    key: Option<Kv>,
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
        judged!("locks/session");
        (told.granted_ttl != SESSION_TTL || told.keys != [key_of(&self.name, id)]).then(|| {
            format!("locks/session: a call without a lease got its turn, and then there is {told:?}")
        })
    }

    /// Returns the key with which `lease` is in the queue, or `None` if it has none or the read fails.
    async fn queued_key(&self, lease: i64) -> Option<Kv> {
        let get = pb::RangeRequest { key: key_of(&self.name, lease), ..Default::default() };
        let Outcome::Ok(Reply::Range(found)) = self.client.call(self.member, get).await else { return None };
        Kv::from_raw(found.kvs.first()?)
    }

    /// Returns whether `member` got the write at `revision` in a snapshot, so that its call never learned of it.
    fn has_missed(&self, member: Address, revision: i64) -> bool {
        self.world.record(|history| skips_revision(history, member, revision))
    }

    /// Waits for the lock with the lease `waiter`, while `holder` releases it. Also returns the waiter's key, as it was
    /// shortly before the call would time out.
    async fn wait_for_release(&self, holder: i64, waiter: i64, release_after: Micros) -> Handover {
        let host = &self.world.host;
        let requested_at = host.now();
        let mut handover = Handover { is_locked: false, released_after: None, key: None };
        let release = async {
            host.sleep(release_after).await;
            let unlocked = unlock(&self.client, self.member, key_of(&self.name, holder)).await;
            unlocked.reply().map(|_| host.now() - requested_at)
        };
        let look_late = async {
            host.sleep(MOVES_WITHIN).await;
            handover.key = self.queued_key(waiter).await;
            std::future::pending().await
        };
        let wait = async {
            tokio::select! { biased; outcome = self.wait(waiter, TIMEOUT) => outcome, never = look_late => never }
        };
        let (outcome, released_after) = join(wait, release).await;
        handover.is_locked = outcome.reply().is_some();
        if handover.is_locked || outcome == Outcome::Unknown(Outcome::NO_ANSWER.into()) {
            handover.released_after = released_after;
        }
        handover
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
            let handover = self.wait_for_release(holder, waiter, self.rng.below(2 * commit)).await;
            let is_due = handover.released_after? + MOVES_WITHIN < TIMEOUT;
            if !handover.is_locked {
                let is_missed =
                    handover.key.is_some_and(|key| self.has_missed(self.member, key.create_revision));
                return (is_due && !is_missed).then(|| {
                    format!("locks/woken: lease {waiter:x} still waits long after the holder let go")
                });
            }
            judged!("locks/woken");
            (holder, waiter) = (waiter, holder);
        }
        H::CANCELS_CALLS.then_some(())?;
        let repeat = async {
            let member = self.second?;
            host.sleep(self.rng.below(commit)).await;
            let client = self.client.patient(self.rng.below(6 * commit));
            Some(queue_for(&client, member, self.name.clone(), waiter, true).await)
        };
        let (first, second) = join(self.wait(waiter, self.rng.below(3 * commit)), repeat).await;
        let gave_up = |outcome: &Outcome| *outcome == Outcome::Unknown(Outcome::NO_ANSWER.into());
        (gave_up(&first) && second.iter().all(gave_up)).then_some(())?;
        judged!("locks/abandoned");
        let due = host.now() + MOVES_WITHIN + second.map_or(0, |_| SHARED_STAYS);
        loop {
            host.sleep(2 * commit + POLL_INTERVAL).await;
            let is_late = host.now() > due;
            let key = self.queued_key(waiter).await?;
            if is_late {
                // A second call rewrites the key.
                let is_missed = |member| {
                    self.has_missed(member, key.create_revision) || self.has_missed(member, key.mod_revision)
                };
                return (!self.second.into_iter().chain([self.member]).any(is_missed))
                    .then(|| format!("locks/abandoned: lease {waiter:x} gave up, and keeps its place"));
            }
        }
    }
}
