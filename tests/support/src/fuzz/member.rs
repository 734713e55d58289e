//! A fuzz target for a complete member. It runs the member on one thread, with an in-memory disk and a virtual clock
//! that advances when all tasks are idle. The input bytes become client requests, after which the member restarts from
//! its WAL.

use std::{
    collections::BTreeMap,
    future::{Future, poll_fn},
    path::Path,
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use arbitrary::Result;
use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};
use kontiki::{
    error::{Fault, Refusal},
    internals::work_in_batches,
    membership::Member,
    raft::Message,
    runtime::{Clock, Entropy, LeaderRequest, LeaderResponse, Local, PeerEvent, PeerNet, Runtime},
    server::{
        self, Exit, Handle, Running,
        api::{Api, MemberApi},
        settings::{MemberOptions, PasswordHasher},
    },
    state::{Machine, MachineOptions},
    storage::{
        MemBackend, MemDisk, Paths,
        wal::{self, WalOptions},
    },
    types::{ClusterId, Index, Instant, NodeId},
    wire::{
        command,
        etcdserverpb::{
            self as pb, auth_server::Auth, cluster_server::Cluster, kv_server::Kv, lease_server::Lease,
            maintenance_server::Maintenance,
        },
        nested,
        v3electionpb::{self as electionpb, election_server::Election},
        v3lockpb::{self as lockpb, lock_server::Lock},
    },
};
use prost::Message as _;
use tokio::sync::mpsc;
use tonic::Request;

use super::arb::Source;

const DATA: &str = "/data";

/// How long the fuzz target waits, in virtual time, for the response to a request or for background work to finish.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the member may take, in virtual time, to start and to become ready to serve clients.
const READY_MAX: Duration = Duration::from_secs(60);

type Work = BoxFuture<'static, ()>;

/// The single-threaded `Runtime` on which the fuzzed member runs, with a virtual clock and in-memory storage. Clones
/// share all state.
#[derive(Clone)]
struct Host {
    shared: Arc<Shared>,
    disk: MemDisk,
    tables: MemBackend,
}

#[derive(Default)]
struct Shared {
    now_ms: AtomicU64,
    drawn: AtomicU64,
    woken: AtomicBool,
    started: Mutex<Vec<Work>>,
    timers: Mutex<BTreeMap<(u64, u64), Waker>>,
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.woken.store(true, Relaxed);
    }
}

impl Shared {
    fn next(&self) -> u64 {
        self.drawn.fetch_add(1, Relaxed)
    }
}

impl Clock for Host {
    fn now(&self) -> Instant {
        Instant(self.shared.now_ms.load(Relaxed))
    }

    fn unix_millis(&self) -> u64 {
        1_700_000_000_000 + self.now().0
    }

    async fn sleep(&self, duration: Duration) {
        let until = self.now().0 + duration.as_millis() as u64;
        let come = |cx: &mut Context<'_>| {
            if self.now().0 >= until {
                return Poll::Ready(());
            }
            self.shared.timers.lock().unwrap().insert((until, self.shared.next()), cx.waker().clone());
            Poll::Pending
        };
        poll_fn(come).await;
    }
}

impl Entropy for Host {
    fn next_u64(&self) -> u64 {
        (self.shared.next() + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

/// A peer network without any peers: messages are dropped, and requests get no response.
impl PeerNet for Host {
    fn send(&self, _: Vec<Message>) {}

    fn add_peer(&self, _: NodeId, _: Vec<String>) {}

    fn remove_peer(&self, _: NodeId) {}

    fn takes_kontiki_snapshots(&self, _: NodeId) -> bool {
        true
    }

    fn send_snapshot(&self, _: NodeId, _: Message, _: std::path::PathBuf) {}

    fn active_since(&self, _: NodeId) -> Option<Instant> {
        None
    }

    async fn ask(&self, _: NodeId, _: LeaderRequest) -> Option<std::result::Result<LeaderResponse, Refusal>> {
        None
    }
}

impl Runtime for Host {
    type Clock = Self;
    type Entropy = Self;
    type PeerNet = Self;
    type Disk = MemDisk;
    type Backend = MemBackend;

    fn clock(&self) -> Self {
        self.clone()
    }

    fn entropy(&self) -> Self {
        self.clone()
    }

    fn disk(&self) -> MemDisk {
        self.disk.clone()
    }

    fn open_backend(&self, _: &Path) -> std::result::Result<MemBackend, Fault> {
        Ok(self.tables.clone())
    }

    fn open_peers(&self, _: &Local, inbox: mpsc::Sender<PeerEvent>) -> std::result::Result<Self, Fault> {
        // Keep the sender alive, because the member stops when its peer inbox is closed.
        self.spawn(async move { inbox.closed().await });
        Ok(self.clone())
    }

    async fn fetch_cluster(&self, _: Vec<String>) -> Option<(ClusterId, Vec<Member>)> {
        None
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.shared.started.lock().unwrap().push(task.boxed());
    }

    fn spawn_worker<T: Send + 'static>(
        &self,
        _: &str,
        inbox: mpsc::UnboundedReceiver<T>,
        batch_max: usize,
        work: impl FnMut(Vec<T>) + Send + 'static,
    ) {
        self.spawn(work_in_batches(inbox, batch_max, work));
    }
}

/// A `PasswordHasher` that stores passwords in plain text, because real hashing would take most of the fuzzing time.
#[derive(Debug)]
struct PlaintextHasher;

impl PasswordHasher for PlaintextHasher {
    fn hash(&self, password: &str, _: [u8; 16]) -> String {
        password.to_owned()
    }

    fn matches(&self, password: &str, hash: &[u8]) -> bool {
        password.as_bytes() == hash
    }
}

/// One run of the member's process, from a start until it is dropped. It owns the member's runtime and tasks.
struct MemberProcess {
    host: Host,
    tasks: FuturesUnordered<Work>,
}

impl MemberProcess {
    fn new(disk: MemDisk, tables: MemBackend) -> Self {
        Self { host: Host { shared: Arc::default(), disk, tables }, tasks: FuturesUnordered::new() }
    }

    /// Polls `main` together with all spawned tasks, and advances the virtual clock whenever they are idle. Returns
    /// `None` if `main` does not finish within `timeout` of virtual time.
    fn run<T>(&mut self, timeout: Duration, main: impl Future<Output = T>) -> Option<T> {
        let shared = self.host.shared.clone();
        let until = self.host.now().0 + timeout.as_millis() as u64;
        let waker = Waker::from(shared.clone());
        let cx = &mut Context::from_waker(&waker);
        let mut main = pin!(main);
        loop {
            shared.woken.store(false, Relaxed);
            if let Poll::Ready(done) = main.as_mut().poll(cx) {
                return Some(done);
            }
            self.tasks.extend(std::mem::take(&mut *shared.started.lock().unwrap()));
            while let Poll::Ready(Some(())) = self.tasks.poll_next_unpin(cx) {}
            if shared.woken.load(Relaxed) || !shared.started.lock().unwrap().is_empty() {
                continue;
            }
            let next = shared.timers.lock().unwrap().pop_first();
            let ((at, _), waker) = next.filter(|((at, _), _)| *at <= until)?;
            shared.now_ms.fetch_max(at, Relaxed);
            waker.wake();
        }
    }

    fn start(&mut self) -> Running<Host> {
        let options = MemberOptions {
            segment_bytes: 64 << 10,
            password_hasher: Arc::new(PlaintextHasher),
            ..MemberOptions::new("a", DATA.into())
        };
        let started = self.run(READY_MAX, server::start(self.host.clone(), options));
        started.expect("a start waits for nobody").unwrap_or_else(|fault| panic!("it can't start: {fault}"))
    }

    /// Runs the member for `RESPONSE_TIMEOUT` so that work in flight can finish. Returns `false` if the member was removed from
    /// the cluster and has exited, and panics on any other exit.
    fn settle(&mut self, running: &mut Running<Host>) -> bool {
        match self.run(RESPONSE_TIMEOUT, running.exit()) {
            None => true,
            Some(Exit::Removed) => false,
            Some(Exit::Fault(fault)) => panic!("it stopped: {fault}"),
            Some(Exit::Stopped) => panic!("it stopped by itself"),
        }
    }

    /// Opens a state machine on the member's backend, to inspect the stored state.
    fn machine(&self) -> Machine<MemBackend> {
        Machine::open(self.host.tables.clone(), MachineOptions::default()).expect("they are whole")
    }
}

impl Drop for MemberProcess {
    fn drop(&mut self) {
        // Break the reference cycles between the tasks, the timers and the host.
        self.tasks.clear();
        self.host.shared.started.lock().unwrap().clear();
        self.host.shared.timers.lock().unwrap().clear();
    }
}

macro_rules! rpcs {
    ($($number:literal: $service:ident::$method:ident($request:ty);)*) => {
        /// Decodes `bytes` as a request for the RPC that `number` selects, and calls that RPC. Does nothing if the
        /// bytes don't decode.
        async fn answer(api: &Api<Handle<Host>>, number: u8, bytes: Bytes) {
            match number % 48 {
                $($number => {
                    if let Ok(request) = <$request>::decode(bytes) {
                        let _ = $service::$method(api, Request::new(request)).await;
                    }
                })*
                3 => {
                    // Decode the transaction as the gRPC server does.
                    if let Ok(request) = nested::decode_txn(bytes) {
                        let _ = api.txn(Request::new(request)).await;
                    }
                }
                45 => {
                    let Ok(request) = pb::LeaseKeepAliveRequest::decode(bytes) else { return };
                    let requests = stream::iter([Ok(request)]).boxed();
                    if let Ok(answers) = api.keep_alive_over(Request::new(requests)).await {
                        let _ = answers.into_inner().next().await;
                    }
                }
                46 => {
                    let Ok(request) = pb::WatchRequest::decode(bytes) else { return };
                    let requests = stream::iter([Ok(request)]).chain(stream::pending()).boxed();
                    if let Ok(answers) = api.watch_over(Request::new(requests)).await {
                        let _ = answers.into_inner().next().await;
                    }
                }
                _ => {}
            }
        }
    };
}

rpcs! {
    0: Kv::range(pb::RangeRequest);
    1: Kv::put(pb::PutRequest);
    2: Kv::delete_range(pb::DeleteRangeRequest);
    4: Kv::compact(pb::CompactionRequest);
    5: Lease::lease_grant(pb::LeaseGrantRequest);
    6: Lease::lease_revoke(pb::LeaseRevokeRequest);
    7: Lease::lease_time_to_live(pb::LeaseTimeToLiveRequest);
    8: Lease::lease_leases(pb::LeaseLeasesRequest);
    9: Cluster::member_add(pb::MemberAddRequest);
    10: Cluster::member_remove(pb::MemberRemoveRequest);
    11: Cluster::member_update(pb::MemberUpdateRequest);
    12: Cluster::member_list(pb::MemberListRequest);
    13: Cluster::member_promote(pb::MemberPromoteRequest);
    14: Maintenance::alarm(pb::AlarmRequest);
    15: Maintenance::status(pb::StatusRequest);
    16: Maintenance::defragment(pb::DefragmentRequest);
    17: Maintenance::hash(pb::HashRequest);
    18: Maintenance::hash_kv(pb::HashKvRequest);
    19: Maintenance::move_leader(pb::MoveLeaderRequest);
    20: Maintenance::downgrade(pb::DowngradeRequest);
    21: Auth::auth_enable(pb::AuthEnableRequest);
    22: Auth::auth_disable(pb::AuthDisableRequest);
    23: Auth::auth_status(pb::AuthStatusRequest);
    24: Auth::authenticate(pb::AuthenticateRequest);
    25: Auth::user_add(pb::AuthUserAddRequest);
    26: Auth::user_get(pb::AuthUserGetRequest);
    27: Auth::user_list(pb::AuthUserListRequest);
    28: Auth::user_delete(pb::AuthUserDeleteRequest);
    29: Auth::user_change_password(pb::AuthUserChangePasswordRequest);
    30: Auth::user_grant_role(pb::AuthUserGrantRoleRequest);
    31: Auth::user_revoke_role(pb::AuthUserRevokeRoleRequest);
    32: Auth::role_add(pb::AuthRoleAddRequest);
    33: Auth::role_get(pb::AuthRoleGetRequest);
    34: Auth::role_list(pb::AuthRoleListRequest);
    35: Auth::role_delete(pb::AuthRoleDeleteRequest);
    36: Auth::role_grant_permission(pb::AuthRoleGrantPermissionRequest);
    37: Auth::role_revoke_permission(pb::AuthRoleRevokePermissionRequest);
    38: Lock::lock(lockpb::LockRequest);
    39: Lock::unlock(lockpb::UnlockRequest);
    40: Election::campaign(electionpb::CampaignRequest);
    41: Election::proclaim(electionpb::ProclaimRequest);
    42: Election::leader(electionpb::LeaderRequest);
    43: Election::resign(electionpb::ResignRequest);
    44: Election::observe(electionpb::LeaderRequest);
}

/// Fuzz target that sends requests to a complete member. Each request in the input is an RPC number, a two-byte length,
/// and the protobuf bytes. The member then crashes, losing its unflushed backend writes, and must recover the same
/// state from its WAL.
pub fn member(u: &mut Source<'_>) -> Result<()> {
    let disk = MemDisk::new();
    let mut first = MemberProcess::new(disk.clone(), MemBackend::new());
    let mut running = first.start();
    let handle = running.handle.clone();
    first.run(READY_MAX, handle.ready()).expect("it leads at once");
    let api = Api::new(handle.clone());
    while !u.is_empty() {
        let (number, len) = (u.arbitrary()?, u.arbitrary::<u16>()?);
        let bytes = Bytes::copy_from_slice(u.bytes(u.len().min(len.into()))?);
        first.run(RESPONSE_TIMEOUT, answer(&api, number, bytes));
        assert!(
            handle.leader().borrow().is_some() || handle.members().len() > 1,
            "it leads nobody but itself"
        );
    }
    if !first.settle(&mut running) {
        return Ok(());
    }
    let alone = handle.members().len() == 1;
    let mut before = first.machine();
    let left = first.host.tables.crash(0);
    drop((api, handle, running, first));

    let mut second = MemberProcess::new(disk.clone(), left);
    let mut running = second.start();
    if !alone {
        // The other members don't exist, so this one can't be elected.
        return Ok(());
    }
    second.run(READY_MAX, running.handle.ready()).expect("it leads again");
    assert!(second.settle(&mut running), "it is no member any more");
    let after = second.machine();
    drop((running, second));
    let paths = Paths::new(DATA.as_ref(), None);
    let (_, log) = wal::Wal::open(disk, &paths.wal, WalOptions::default()).expect("it was just written");
    let since: Vec<_> = log.entries.into_iter().filter(|entry| entry.index <= after.applied()).collect();
    assert!(before.applied() > Index(0) && before.applied() <= after.applied());
    before.apply(&since, &command::decode).expect("it was applied after the restart");
    assert_eq!(
        before.state_hash(),
        after.state_hash(),
        "the log does not lead to the state that the member had"
    );
    Ok(())
}
