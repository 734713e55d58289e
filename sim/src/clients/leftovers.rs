//! Clients that leave something behind at a member, which the member must then clean up, whatever faults come between:
//! a watch stream without watches, and the key of a lock call that was given up.

use bytes::Bytes;
use futures_util::future::join;
use judge::judged;
use kontiki::wire::etcdserverpb::{self as pb, watch_request::RequestUnion};
use tokio::sync::mpsc;

use super::{client::Client, sessions::queue_for};
use crate::{
    base::units::{Address, Micros},
    check::{Excuse, kv::types::Kv, liveness::skips_revision, locks::key_of},
    cluster::world::World,
    drivers::host::{Host, Process},
    history::{Outcome, Reply},
};

const FIRST_CLIENT: u32 = 110_000;

/// The base of the ids of the waiters' leases. The client's number is added to it.
const LEASES: i64 = 5_000_000;

/// The TTL of a waiter's lease, in seconds. It outlasts the run, so that only the member can remove the waiter's key.
const TTL: i64 = 3_600;

const TIMEOUT: Micros = 2_000_000;
const POLL_INTERVAL: Micros = 250_000;

/// Returns a new root client. It has a certificate, because a token might expire before the member cleans up.
fn new_client<H: Host>(world: &World<H>) -> Client<H> {
    let number = FIRST_CLIENT + world.probe.turn("client that leaves something behind");
    Client::new(world.clone(), number, TIMEOUT).certified(true).as_root()
}

/// Returns whether `process` still runs as a member that is expected to serve.
fn is_in_service<H: Host>(world: &World<H>, member: Address, process: Process) -> bool {
    let has_ended = world.process(member) != Some(process) || !world.living().contains(&member);
    !Excuse::EndedProcess.applies(has_ended)
}

/// Cancels the only watch of a stream and closes the stream's sending side. The member must then end the stream.
/// Returns `None` if the watch was not created.
pub(crate) async fn close_watch<H: Host>(world: &World<H>, member: Address) -> Option<()> {
    let client = new_client(world);
    let (process, api) = world.api(member)?;
    let (requests, requests_at_member) = mpsc::unbounded_channel();
    let (responses_at_member, mut responses) = mpsc::channel(1);
    world.host.watch(process, member, api, client.shown().0, requests_at_member, responses_at_member);
    let send = |request| requests.send(pb::WatchRequest { request_union: Some(request) }).ok();
    send(RequestUnion::CreateRequest(pb::WatchCreateRequest { key: "closed".into(), ..Default::default() }))?;
    let created = client.within(responses.recv()).await??.ok()?;
    send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: created.watch_id }))?;
    drop(requests);

    judged!("endpoint/closed-watch");
    let ended = world.eventually(async { while responses.recv().await.is_some() {} }).await;
    if ended.is_none() && is_in_service(world, member, process) {
        world.fail(format!(
            "endpoint/closed-watch: member {member} keeps a stream that has no watch and can get none"
        ));
    }
    Some(())
}

/// Waits at `member` for a lock that is never released, and gives up after `timeout`. The member must then delete the
/// waiter's key.
pub(crate) async fn abandon_lock<H: Host>(world: &World<H>, member: Address, timeout: Micros) {
    let client = new_client(world);
    let lease = LEASES + i64::from(client.number);
    let waiter = Waiter { world, name: format!("abandoned{}", client.number).into(), client, member, lease };
    let granted = waiter.client.call(member, pb::LeaseGrantRequest { id: lease, ttl: TTL }).await;
    if granted.reply().is_some() {
        waiter.give_up_after(timeout).await;
    }
    // A run ends early only without leases.
    world.eventually(waiter.revoke_lease()).await;
}

struct Waiter<'a, H: Host> {
    world: &'a World<H>,
    client: Client<H>,
    member: Address,
    /// The name of the lock.
    name: Bytes,
    lease: i64,
}

impl<H: Host> Waiter<'_, H> {
    /// Returns `None` if the call did not get into the queue, or failed before its client gave up.
    async fn give_up_after(&self, timeout: Micros) -> Option<()> {
        let world = self.world;
        let holder = pb::PutRequest { key: key_of(&self.name, 0), ..Default::default() };
        self.client.call(self.member, holder).await.reply()?;
        let process = world.process(self.member)?;
        let impatient = self.client.patient(timeout);
        let look = async {
            world.host.sleep(timeout / 2).await;
            self.read_key().await
        };
        let (outcome, key) =
            join(queue_for(&impatient, self.member, self.name.clone(), self.lease, false), look).await;
        let key = key?.pop()?;
        if outcome != Outcome::Unknown(Outcome::NO_ANSWER.into()) || !H::CANCELS_CALLS {
            return None;
        }

        let is_owed = || {
            is_in_service(world, self.member, process)
                && !world.record(|history| skips_revision(history, self.member, key.create_revision))
        };
        let deletion = async {
            while is_owed() {
                if self.read_key().await.is_some_and(|kvs| kvs.is_empty()) {
                    return judged!("endpoint/failed-lock");
                }
                world.host.sleep(POLL_INTERVAL).await;
            }
        };
        if world.eventually(deletion).await.is_none()
            && self.read_key().await.is_some_and(|kvs| !kvs.is_empty())
        {
            world.fail(format!(
                "endpoint/failed-lock: member {} leaves {:?} in the queue",
                self.member, key.key
            ));
        }
        Some(())
    }

    /// Reads the waiter's key at the leader. Returns `None` if the read fails.
    async fn read_key(&self) -> Option<Vec<Kv>> {
        let get = pb::RangeRequest { key: key_of(&self.name, self.lease), ..Default::default() };
        let Outcome::Ok(Reply::Range(found)) = self.client.call(self.world.leader()?, get).await else {
            return None;
        };
        Some(found.kvs.iter().filter_map(Kv::from_raw).collect())
    }

    async fn revoke_lease(&self) {
        loop {
            if let Some(leader) = self.world.leader()
                && !self.client.call(leader, pb::LeaseRevokeRequest { id: self.lease }).await.is_unknown()
            {
                return;
            }
            self.world.host.sleep(POLL_INTERVAL).await;
        }
    }
}
