//! A workload that uses everything old at a member that has just recovered, in runs with [`ScenarioOption::Revisits`].
//!
//! After a start, a repair or a snapshot, a member has rebuilt its state, and what it got wrong shows only when
//! somebody uses it. So a *sweep* uses each key, token, password, lease, watch, lock key and revision that the clients
//! have had. After a change of users or roles, it uses each token and password. The usual oracles check the responses.

mod inventory;

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, join_all},
    stream::FuturesUnordered,
};
use kontiki::{
    server::api::MemberApi as _,
    wire::{
        etcdserverpb::{self as pb, request_op::Request},
        v3electionpb::LeaderKey,
    },
};

use self::inventory::{Credentials, Inventory};
use super::{
    client::Client,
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
    cluster::simulated::{Occasion, SimCluster},
    drivers::host::{Host, Process},
    history::{Call, Op, Reply},
    plan::ScenarioOption,
};

/// The first client number of the sweeps. Each of the old credentials gets a new client in each sweep.
const FIRST_CLIENT: u32 = 200_000;

const TIMEOUT: Micros = 500_000;
const POLL_INTERVAL: Micros = 50_000;

/// How long the last sweep waits for all members to have a leader.
const READY_WITHIN: Micros = 2_000_000;

/// The maximum number of sweeps for each kind of occasion in a run's fault phase.
const SWEEPS_MAX: usize = 6;

/// The maximum number of keys, and of revisions, that one sweep uses. Of more it takes a random subset.
const READS_MAX: usize = 24;

/// The same limit for the things that cost a sweep several calls each, such as tokens and leases.
const ITEMS_MAX: usize = 6;

#[derive(Clone)]
pub(crate) struct Sweeps<H: Host> {
    cluster: SimCluster<H>,
    rng: Rng,
    /// The time from which on a recovery is followed by a sweep. Before it, there is little that is old.
    begin: Micros,
}

impl<H: Host> Workload<H> for Sweeps<H> {
    fn start(&Setup { cluster, plan, .. }: &Setup<'_, H>) -> Option<Self> {
        if !cluster.has(ScenarioOption::Revisits) {
            return None;
        }
        let sweeps = Self {
            cluster: cluster.clone(),
            rng: Rng::of(plan.seed, "sweeps"),
            begin: plan.knobs.first_leader_by(),
        };
        let this = sweeps.clone();
        cluster.host.spawn(Process::SIMULATOR, Box::pin(async move { this.follow_occasions().await }));
        Some(sweeps)
    }

    /// Sweeps at one member once it has a leader again, and at each that the end of the faults has started.
    async fn check(self) {
        let cluster = &self.cluster;
        let began = cluster.host.now();

        let mut members: BTreeSet<Address> =
            cluster.living().into_iter().filter(|member| !self.has_leader(*member)).collect();
        members.extend(cluster.anywhere(&self.rng));
        while cluster.host.now() < began + READY_WITHIN
            && !members.iter().all(|member| self.has_leader(*member))
        {
            cluster.host.sleep(POLL_INTERVAL).await;
        }
        join_all(members.into_iter().map(|member| self.sweep(member, Occasion::Recovered))).await;
    }
}

fn txn_of(requests: impl IntoIterator<Item = Request>) -> Call {
    let success = requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect();
    pb::TxnRequest { success, ..Default::default() }.into()
}

impl<H: Host> Sweeps<H> {
    fn has_leader(&self, member: Address) -> bool {
        self.cluster.handle(member).is_some_and(|handle| handle.leader().borrow().is_some())
    }

    /// Starts a sweep soon after each occasion of the fault phase, unless the same one is waiting or running there.
    async fn follow_occasions(&self) {
        let cluster = &self.cluster;
        let mut occasions = cluster.occasions.subscribe();
        let mut running = FuturesUnordered::new();
        let mut busy = BTreeSet::new();
        let mut begun = Vec::new();
        loop {
            let (member, occasion) = tokio::select! {
                biased;
                Some(finished) = running.next() => {
                    busy.remove(&finished);
                    continue;
                }
                Some(next) = occasions.recv() => next,
            };
            let is_wanted = match occasion {
                Occasion::Recovered => cluster.host.now() >= self.begin,
                Occasion::RightsChanged => cluster.record(|history| history.ops.iter().any(has_user)),
                Occasion::Unpublished => false,
            };
            let has_budget = begun.iter().filter(|earlier| **earlier == occasion).count() < SWEEPS_MAX;
            if is_wanted && has_budget && busy.insert((member, occasion)) {
                begun.push(occasion);
                running.push(async move {
                    cluster.host.sleep(self.rng.log_between(1_000, TIMEOUT)).await;
                    if cluster.fault_phase_left() > 0 {
                        self.sweep(member, occasion).await;
                    }
                    (member, occasion)
                });
            }
        }
    }

    /// Returns `items`, or a random subset of `most` of them if there are more.
    fn at_most<T>(&self, most: usize, mut items: Vec<T>) -> Vec<T> {
        while items.len() > most {
            items.swap_remove(self.rng.below(items.len() as u64) as usize);
        }
        items
    }

    fn new_client(&self) -> Client<H> {
        let number = FIRST_CLIENT + self.cluster.probe.turn("client of a sweep");
        Client::new(self.cluster.clone(), number, TIMEOUT)
    }

    async fn sweep(&self, member: Address, occasion: Occasion) {
        let cluster = &self.cluster;
        let mut old = cluster.record(|history| Inventory::of(history));
        old.leases = self.at_most(ITEMS_MAX, old.leases);
        let mut uses: Vec<BoxFuture<'_, ()>> = Vec::new();
        for credentials in self.at_most(ITEMS_MAX, old.credentials.clone()) {
            let client = self.client_with(credentials);
            uses.push(self.send(client.clone(), member, self.calls_of_a_user(&old.leases)).boxed());
            if let Some(create) = self.at_most(1, old.watches.clone()).pop() {
                uses.push(self.watch(client, member, create).boxed());
            }
        }
        for login in self.at_most(ITEMS_MAX / 2, old.passwords.clone()) {
            uses.push(self.send(self.new_client(), member, vec![login.into()]).boxed());
        }
        if occasion == Occasion::Recovered {
            let root = self.new_client().certified(true).as_root();
            uses.push(self.send(root.clone(), member, self.calls_of_root(&old)).boxed());
            let from_compaction = pb::WatchCreateRequest {
                key: key(0),
                start_revision: self.around_compaction(),
                ..Default::default()
            };
            for create in self.at_most(ITEMS_MAX / 2, old.watches).into_iter().chain([from_compaction]) {
                uses.push(self.watch(root.clone(), member, create).boxed());
            }
            for queue_key in self.at_most(ITEMS_MAX / 2, old.queue_keys) {
                uses.push(self.use_queue_key(root.clone(), member, queue_key).boxed());
            }
        }
        cluster.probe.count(if occasion == Occasion::Recovered {
            "sweep after a recovery"
        } else {
            "sweep after a change of rights"
        });
        join_all(uses).await;
    }

    /// Returns a new client that shows the old `credentials`.
    fn client_with(&self, credentials: Credentials) -> Client<H> {
        let client = self.new_client();
        let login = match credentials {
            Credentials::Certificate(user) => return client.with_credentials(Some(user), None),
            Credentials::Token(login) => *login,
        };
        let Call::Authenticate(request) = &login.call else { return client };
        let Some(Reply::Authenticate(reply)) = login.outcome.reply() else { return client };
        let client = client.with_credentials(Some(request.name.clone()), Some(reply.token.clone()));
        // The oracles identify a client's token by its last login.
        self.cluster.record(|history| {
            history.ops.push(Op { id: history.ops.len() as u64, client: client.number, user: None, ..login });
        });
        client
    }

    /// Returns a read and a write of keys that users have permissions on, and a use of each lease.
    fn calls_of_a_user(&self, leases: &[i64]) -> Vec<Call> {
        let rng = &self.rng;
        let get = pb::RangeRequest {
            key: self.random_key(),
            serializable: rng.chance(500_000),
            ..Default::default()
        };
        let mut calls: Vec<Call> = vec![get.into(), self.random_put(0).into()];
        for id in self.at_most(2, leases.to_vec()) {
            calls.push(match rng.below(4) {
                0 => pb::LeaseKeepAliveRequest { id }.into(),
                1 => pb::LeaseTimeToLiveRequest { id, keys: true }.into(),
                2 => self.random_put(id).into(),
                _ => pb::LeaseRevokeRequest { id }.into(),
            });
        }
        calls
    }

    fn random_key(&self) -> Bytes {
        key(self.rng.below(3) as u8)
    }

    fn random_put(&self, lease: i64) -> pb::PutRequest {
        let key = self.random_key();
        let value = format!("swept {:x}", self.rng.bits()).into();
        pb::PutRequest { key, value, lease, ..Default::default() }
    }

    /// Returns the last compacted revision, or the one before it.
    fn around_compaction(&self) -> i64 {
        (self.cluster.compacted() - self.rng.below(2) as i64).max(1)
    }

    /// Returns calls that read each key, revision and lease, and then rewrite each key, which each open watch must see.
    fn calls_of_root(&self, old: &Inventory) -> Vec<Call> {
        let serializable = self.rng.chance(500_000);
        let keys = self.at_most(READS_MAX, old.keys.clone());

        let oldest = self.cluster.compacted().max(self.cluster.first_revision());
        let revisions = self.at_most(READS_MAX, (oldest..=old.revision).collect());
        let gets =
            keys.iter().map(|key| pb::RangeRequest { key: key.clone(), serializable, ..Default::default() });
        let lists = revisions.into_iter().map(|revision| list_at(revision, serializable));

        let mut calls = vec![
            txn_of(gets.map(Request::RequestRange)),
            txn_of(lists.map(Request::RequestRange)),
            list_at(self.around_compaction(), serializable).into(),
            pb::HashKvRequest { revision: self.around_compaction() }.into(),
        ];
        calls.extend(old.leases.iter().map(|&id| pb::LeaseTimeToLiveRequest { id, keys: true }.into()));
        if let Some(id) = self.at_most(1, old.leases.clone()).pop() {
            calls.push(pb::LeaseKeepAliveRequest { id }.into());
        }
        if self.cluster.knobs.auth {
            calls.extend([pb::AuthUserListRequest {}.into(), pb::AuthRoleListRequest {}.into()]);
        }
        calls.push(txn_of(keys.into_iter().map(rewrite_if_present)));
        calls
    }

    /// Sends `calls` at once, without logging in anew.
    async fn send(&self, client: Client<H>, member: Address, calls: Vec<Call>) {
        join_all(calls.into_iter().map(|call| client.call_once(member, call))).await;
    }

    async fn watch(&self, client: Client<H>, member: Address, create: pb::WatchCreateRequest) {
        let reading =
            Reading { until: self.cluster.host.now() + TIMEOUT / 4, slow: 0, slow_until: 0, ask_progress: 0 };
        keep_watching(
            self.cluster.clone(),
            client,
            self.rng.clone(),
            member,
            vec![Wanted::new(create)],
            reading,
        )
        .await;
    }

    async fn use_queue_key(&self, client: Client<H>, member: Address, old: LeaderKey) {
        match (self.rng.below(3), old.rev) {
            (0, _) => drop(queue_for(&client, member, old.name, old.lease, true).await),
            (_, 0) => drop(unlock(&client, member, old.key).await),
            (1, _) => resign(&client, member, old).await,
            _ => proclaim(&client, member, old, format!("{} at {member}", client.number).into()).await,
        }
    }
}

/// Returns a read of the keys from `k000` up to `k003` at `revision`.
fn list_at(revision: i64, serializable: bool) -> pb::RangeRequest {
    let range_end = Bytes::from_static(b"k003");
    pb::RangeRequest { key: key(0), range_end, revision, serializable, ..Default::default() }
}

fn has_user(op: &Op) -> bool {
    op.user.is_some() && super::planned::is_planned(op.client)
}

/// Returns an operation that gives `key` a new revision with the same value and lease, if the key exists.
fn rewrite_if_present(key: Bytes) -> Request {
    let exists = pb::Compare {
        key: key.clone(),
        result: pb::compare::CompareResult::Greater.into(),
        target: pb::compare::CompareTarget::Version.into(),
        target_union: Some(pb::compare::TargetUnion::Version(0)),
        ..Default::default()
    };
    let put = pb::PutRequest { key, ignore_value: true, ignore_lease: true, ..Default::default() };
    let success = vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }];
    Request::RequestTxn(pb::TxnRequest { compare: vec![exists], success, failure: Vec::new() })
}
