//! A workload that reuses stale state from earlier calls, in runs with [`Extra::Revisits`].
//!
//! Each *revisit* picks an old call or watch from the history, and reuses something that it held or invalidated: a
//! token, password, permission, lease, lock or election key, or revision. Revisits go to all members at random times,
//! to each member that has just started or installed a snapshot, and to all members after the faults. The usual oracles
//! check the responses.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use kontiki::{
    server::api::MemberApi as _,
    wire::{etcdserverpb as pb, v3electionpb::LeaderKey},
};

use super::{
    client::{Client, ROOT},
    names::key,
    sessions::{proclaim, queue_for, resign, unlock},
    stream::{Reading, Wanted, keep_watching},
    workload::{Setup, Workload},
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    cluster::world::World,
    drivers::host::{Host, Process},
    history::{Call, History, Micros as Time, Op, Reply},
    plan::{Extra, Moment},
};

/// The first client number for repeating old calls. Each repetition uses a new client.
const FIRST_CLIENT: u32 = 200_000;

const TIMEOUT: Micros = 500_000;
const POLL_INTERVAL: Micros = 50_000;

/// How long the final round of repeated calls waits for all members to have a leader.
const READY_WITHIN: Micros = 2_000_000;

/// The number of old calls or watches that are repeated in the final round, after the faults.
const LAST: usize = 8;
const AFTER_RECOVERY: usize = 3;

#[derive(Clone)]
enum Attempt {
    Call(Call),
    Watch(pb::WatchCreateRequest),
    Place(LeaderKey),
}

/// A request derived from an old call or watch, to be sent with the credentials that the original `client` had at the
/// time `at`.
struct Revisit {
    client: u32,
    user: Option<String>,
    at: Time,
    attempt: Attempt,
}

#[derive(Clone)]
pub(crate) struct Revisits<H: Host> {
    world: World<H>,
    rng: Rng,
    /// The number of clients in the plan. Only their calls are repeated, because other workloads assume exclusive use
    /// of their keys and leases.
    clients: u32,
}

impl<H: Host> Workload<H> for Revisits<H> {
    fn start(&Setup { world, plan, .. }: &Setup<'_, H>) -> Option<Self> {
        world.has(Extra::Revisits).then_some(())?;
        let (rng, calm_from) = (Rng::of(plan.seed, "revisits"), plan.calm_from);
        let revisits = Self { world: world.clone(), rng: rng.clone(), clients: plan.clients.len() as u32 };
        let this = revisits.clone();
        let work = async move {
            let round = |_| async {
                this.world.until(rng.between(calm_from / 3, calm_from)).await;
                this.revisit(this.world.addresses()).await;
            };
            let rounds = join_all((0..rng.log_between(4, 24)).map(round));
            futures_util::future::join(rounds, this.follow_recoveries(calm_from)).await;
        };
        world.host.spawn(Process::WORLD, Box::pin(work));
        Some(revisits)
    }

    /// Waits for the running members to have a leader, and then repeats `LAST` old calls or watches on each of them.
    async fn check(self) {
        let (world, due) = (&self.world, self.world.host.now() + READY_WITHIN);
        let is_ready = |member| world.handle(member).is_some_and(|handle| handle.leader().borrow().is_some());
        while world.host.now() < due && !world.living().into_iter().all(is_ready) {
            world.host.sleep(POLL_INTERVAL).await;
        }
        join_all((0..LAST).map(|_| self.revisit(world.living()))).await;
    }
}

impl<H: Host> Revisits<H> {
    async fn follow_recoveries(&self, until: Micros) {
        let (world, mut seen) = (&self.world, 0);
        while world.host.now() < until {
            let installed = tokio::select! {
                biased;
                member = world.moments.next(Moment::Installs, 0) => member.ok(),
                () = world.host.sleep(POLL_INTERVAL) => None,
            };
            let started: Vec<Address> =
                world.record(|history| history.ups.iter().skip(seen).map(|up| up.member).collect());
            seen += started.len();
            for member in started.into_iter().chain(installed).flat_map(|member| [member; AFTER_RECOVERY]) {
                let this = self.clone();
                let work = async move {
                    this.world.host.sleep(this.rng.log_between(1_000, TIMEOUT)).await;
                    if this.world.host.now() < until {
                        this.revisit(vec![member]).await;
                    }
                };
                world.host.spawn(Process::WORLD, Box::pin(work));
            }
        }
    }

    async fn revisit(&self, members: Vec<Address>) {
        let Some(revisit) = self.world.record(|history| self.draw(history)) else { return };
        let number = FIRST_CLIENT + self.world.probe.turn("old call or watch revisited");
        let token = self.world.record(|history| lend_token(history, &revisit, number));
        let client = Client::new(self.world.clone(), number, TIMEOUT).showing(revisit.user, token);
        join_all(members.into_iter().map(|member| self.attempt(&client, member, revisit.attempt.clone())))
            .await;
    }

    async fn attempt(&self, client: &Client<H>, member: Address, attempt: Attempt) {
        match attempt {
            Attempt::Call(call) => drop(client.call_once(member, call).await),
            Attempt::Watch(create) => {
                let until = self.world.host.now() + TIMEOUT / 4;
                let reading = Reading { until, slow: 0, slow_until: 0, ask_progress: 0 };
                let (world, wanted) = (self.world.clone(), vec![Wanted::new(create)]);
                keep_watching(world, client.clone(), self.rng.clone(), member, wanted, reading).await;
            }
            Attempt::Place(place) => match (self.rng.below(3), place.rev) {
                (0, _) => drop(queue_for(client, member, place.name, place.lease, true).await),
                (_, 0) => drop(unlock(client, member, place.key).await),
                (1, _) => resign(client, member, place).await,
                _ => proclaim(client, member, place, format!("{} at {member}", client.number).into()).await,
            },
        }
    }

    fn any<T>(&self, all: impl Iterator<Item = T>) -> Option<T> {
        let all: Vec<T> = all.collect();
        let place = self.rng.below(all.len() as u64) as usize;
        all.into_iter().nth(place)
    }

    /// Picks a random successful call of the plan's clients from `ops`. Each RPC method is equally likely.
    fn served<'a>(&self, ops: impl Iterator<Item = &'a Op>) -> Option<&'a Op> {
        let mut methods: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for op in ops.filter(|op| op.outcome.reply().is_some() && (1..=self.clients).contains(&op.client)) {
            methods.entry(op.call.name()).or_default().push(op);
        }
        self.any(self.any(methods.into_values())?.into_iter())
    }

    fn draw(&self, history: &History) -> Option<Revisit> {
        let watches = history.watches.iter().filter(|log| (1..=self.clients).contains(&log.client));
        if let Some(log) = self.any(watches).filter(|_| self.rng.chance(150_000)) {
            let attempt = Attempt::Watch(log.create.clone());
            return Some(Revisit { client: log.client, user: log.user.clone(), at: log.start, attempt });
        }
        let mut op = self.served(history.ops.iter())?;
        // For a change of users or roles, repeat a call that was permitted before the change.
        let before = |user: Option<&str>| {
            let is_hit =
                |old: &&Op| user_of(old).is_some_and(|name| user.map_or(name != ROOT, |user| user == name));
            self.served(history.ops.iter().filter(|old| old.start < op.start).filter(is_hit))
        };
        let earlier = match &op.call {
            Call::UserDelete(pb::AuthUserDeleteRequest { name })
            | Call::UserChangePassword(pb::AuthUserChangePasswordRequest { name, .. })
            | Call::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, .. }) => before(Some(name)),
            Call::RoleDelete(_) | Call::RoleRevokePermission(_) | Call::AuthDisable(_) => before(None),
            _ => None,
        };
        op = earlier.unwrap_or(op);
        let at = if matches!(op.call, Call::Authenticate(_)) { op.end? } else { op.start };
        Some(Revisit {
            client: op.client,
            user: user_of(op).map(str::to_owned),
            at,
            attempt: self.again(op)?,
        })
    }

    /// Generates a request that reuses what the successful call `op` held or invalidated, such as a lease, a lock key,
    /// a revision or a password.
    fn again(&self, op: &Op) -> Option<Attempt> {
        let (rng, reply) = (&self.rng, op.outcome.reply()?);
        let (key, serializable) = (key(rng.below(3) as u8), rng.chance(500_000));
        let read = pb::RangeRequest { key: key.clone(), serializable, ..Default::default() };
        let put = pb::PutRequest {
            key: key.clone(),
            value: format!("again {:x}", rng.bits()).into(),
            ..Default::default()
        };
        let calls: Vec<Call> = match (&op.call, reply) {
            (Call::Lock(lock), Reply::Lock(locked)) => {
                let place =
                    LeaderKey { name: lock.name.clone(), key: locked.key.clone(), rev: 0, lease: lock.lease };
                return Some(Attempt::Place(place));
            }
            (_, Reply::Campaign(elected)) => return elected.leader.clone().map(Attempt::Place),
            (Call::Resign(resigned), _) => return resigned.leader.clone().map(Attempt::Place),
            (_, &Reply::LeaseGrant(pb::LeaseGrantResponse { id, .. }))
            | (
                &Call::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id })
                | &Call::LeaseRevoke(pb::LeaseRevokeRequest { id }),
                _,
            ) => vec![
                pb::LeaseKeepAliveRequest { id }.into(),
                pb::LeaseTimeToLiveRequest { id, keys: true }.into(),
                pb::LeaseRevokeRequest { id }.into(),
                pb::PutRequest { lease: id, ..put }.into(),
            ],
            (Call::Compact(compact), _) => {
                let revision = compact.revision - i64::from(rng.chance(700_000));
                if rng.chance(300_000) {
                    return Some(Attempt::Watch(pb::WatchCreateRequest {
                        key,
                        start_revision: revision,
                        ..Default::default()
                    }));
                }
                vec![
                    op.call.clone(),
                    pb::RangeRequest { revision, ..read }.into(),
                    pb::HashKvRequest { revision }.into(),
                ]
            }
            (Call::Range(range), _) => {
                let then =
                    pb::RangeRequest { revision: reply.header()?.revision, serializable, ..range.clone() };
                vec![op.call.clone(), then.into()]
            }
            (Call::Authenticate(_), _) => vec![op.call.clone(), op.call.clone(), read.into(), put.into()],
            (
                Call::UserAdd(pb::AuthUserAddRequest { name, password, .. })
                | Call::UserChangePassword(pb::AuthUserChangePasswordRequest { name, password, .. }),
                _,
            ) => vec![
                pb::AuthenticateRequest { name: name.clone(), password: password.clone() }.into(),
                pb::AuthUserGetRequest { name: name.clone() }.into(),
            ],
            (Call::RoleAdd(added), _) => vec![pb::AuthRoleGetRequest { role: added.name.clone() }.into()],
            (
                Call::Put(_)
                | Call::DeleteRange(_)
                | Call::Txn(_)
                | Call::LeaseTimeToLive(_)
                | Call::Leader(_),
                _,
            ) => vec![op.call.clone()],
            _ => vec![read.into(), pb::AuthUserListRequest {}.into()],
        };
        self.any(calls.into_iter()).map(Attempt::Call)
    }
}

/// Returns the user who made a call or, for `Authenticate`, the user who logged in.
fn user_of(op: &Op) -> Option<&str> {
    if let Call::Authenticate(login) = &op.call { Some(&login.name) } else { op.user.as_deref() }
}

/// Returns the auth token that the original client had at `revisit.at`, if any. The oracles identify a client's token
/// by its last login, so this also copies that login in the history for the new `client`.
fn lend_token(history: &mut History, revisit: &Revisit, client: u32) -> Option<String> {
    let own =
        history.ops.iter().filter(|op| op.client == revisit.client && user_of(op) == revisit.user.as_deref());
    let (login, token) = own.rev().find_map(|op| match op.outcome.reply()? {
        Reply::Authenticate(reply) if op.end? <= revisit.at => Some((op.clone(), reply.token.clone())),
        _ => None,
    })?;
    history.ops.push(Op { id: history.ops.len() as u64, client, user: None, ..login });
    Some(token)
}
