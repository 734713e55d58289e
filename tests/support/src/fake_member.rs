//! Serves Kontiki's real gRPC services on top of a fake member with canned responses. Tests use it to check the API
//! layer alone, without Raft or storage.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream, stream::BoxStream};
use kontiki::{
    auth::{AuthStore, Need, Who, password},
    error::Refusal,
    lease::Book,
    membership,
    mvcc::{
        self, KvBytes, OpResponse, PutResponse, RangeChunk, RangeRequest, RangeResponse, RangeTail,
        TxnRequest, TxnResponse,
    },
    server::{
        api::{
            Connection, Grpc, Header, LeaseInfo, MemberApi, MembersReply, Requester, Reservation,
            SnapshotBody, Status, WatchInput, WatchStream, Work,
        },
        settings::Limits,
    },
    state::{Alarm, Command, Reply},
    table::Batch,
    types::{ClusterId, Index, LeaseId, NodeId, Revision, Term},
    watch::{Frame, StreamId},
    wire::etcdserverpb as pb,
};
use prost::Message;
use tokio::{
    net::TcpListener,
    sync::{Notify, mpsc, watch},
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{
    body::Body,
    codegen::http,
    service::Routes,
    transport::{Channel, Endpoint},
};

/// A fake `MemberApi` that returns canned responses and records the requests that it receives.
#[derive(Clone)]
pub struct Fake {
    /// The fake member's state, which its clones share.
    pub inner: Arc<Inner>,
}

/// The state of a fake member: the values that it reports, and the requests that it has recorded.
pub struct Inner {
    /// The request and response limits that the fake member reports.
    pub limits: Limits,
    /// Whether the fake member reports that it is a learner.
    pub learner: AtomicBool,
    /// The database size in bytes that the fake member reports.
    pub db_size: AtomicU64,
    /// Sets the leader that the fake member reports. `None` means that there is no leader.
    pub leader: watch::Sender<Option<NodeId>>,
    leader_seen: watch::Receiver<Option<NodeId>>,
    /// The commands that were successfully proposed to the fake member, in order.
    pub proposed: Mutex<Vec<Command>>,
    /// The number of `read_barrier` calls, which precede linearizable reads.
    pub barriers: AtomicU64,
    /// The active alarms that the fake member reports in its status.
    pub alarms: Mutex<Vec<Alarm>>,
    /// The lease ids of each `lease_renew` call, in order.
    pub renewed: Mutex<Vec<Vec<LeaseId>>>,
    /// Gates lease renewals: each `lease_renew` call waits until the test adds a permit, and consumes it.
    pub renew: tokio::sync::Semaphore,
    /// Wakes the fake member's `sleep` calls, which otherwise never return.
    pub wake: Notify,
    /// The fake member's users and roles, against which it checks permissions.
    pub users: Mutex<Arc<AuthStore>>,
    leases: Book,
    /// The caller of each proposal to the fake member, in order.
    pub proposers: Mutex<Vec<Who>>,
    hub: mpsc::UnboundedSender<WatchInput>,
    /// For each open watch stream, the sender through which the test sends response frames to the client.
    pub frames: Mutex<BTreeMap<StreamId, mpsc::UnboundedSender<Frame>>>,
}

/// The id of the fake member.
pub const ME: NodeId = NodeId(7);
/// A key for which the fake member returns a value so large that it uses the whole memory budget for ranges
/// (`range_bytes_max`).
pub const LARGE: &str = "large";
const LARGE_BYTES: usize = 8 << 20;

impl MemberApi for Fake {
    fn header(&self) -> Header {
        Header { cluster: ClusterId(3), member: ME, revision: Revision(40), term: Term(2) }
    }

    fn limits(&self) -> &Limits {
        &self.inner.limits
    }

    fn status(&self) -> Status {
        let alarms = self.inner.alarms.lock().expect("no panic").clone();
        Status { leader: *self.leader().borrow(), alarms, ..Default::default() }
    }

    fn db_size(&self) -> u64 {
        self.inner.db_size.load(Ordering::Relaxed)
    }

    fn is_learner(&self) -> bool {
        self.inner.learner.load(Ordering::Relaxed)
    }

    fn leader(&self) -> &watch::Receiver<Option<NodeId>> {
        &self.inner.leader_seen
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(task);
    }

    fn sleep(&self, _: Duration) -> impl Future<Output = ()> + Send + 'static {
        let inner = self.inner.clone();
        async move { inner.wake.notified().await }
    }

    fn micros(&self) -> u64 {
        0
    }

    fn took(&self, _: Work, _: u64) {}

    fn new_lease_id(&self) -> LeaseId {
        LeaseId(4711)
    }

    fn downgrade_target(&self) -> Option<String> {
        None
    }

    async fn read_barrier(&self) -> Result<(), Refusal> {
        self.inner.barriers.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    async fn range(
        &self,
        request: &RangeRequest,
        reservation: &mut Reservation,
    ) -> Result<RangeResponse, Refusal> {
        if request.revision > Revision(40) {
            return Err(Refusal::FutureRevision);
        }
        let kvs = if request.range.start == LARGE {
            vec![KvBytes(vec![0; LARGE_BYTES].into())]
        } else {
            vec![KvBytes((&b"\x0a\x01k"[..]).into())]
        };
        reservation.grow(kvs[0].0.len())?;
        Ok(RangeResponse { revision: Revision(41), kvs, more: true, count: 9 })
    }

    async fn range_chunks(
        &self,
        _: RangeRequest,
        _: Connection,
    ) -> Result<BoxStream<'static, Result<RangeChunk, Refusal>>, Refusal> {
        let kvs = |n: u8| vec![KvBytes(vec![10, 1, n].into())];
        let tail = Some(RangeTail { revision: Revision(39), more: false, count: 2 });
        let chunks = [RangeChunk { kvs: kvs(1), tail: None }, RangeChunk { kvs: kvs(2), tail }];
        Ok(stream::iter(chunks.map(Ok)).boxed())
    }

    async fn read_txn(&self, _: &TxnRequest, _: &mut Reservation) -> Result<TxnResponse, Refusal> {
        let nested = TxnResponse { revision: Revision(5), succeeded: true, responses: vec![] };
        let found = RangeResponse { revision: Revision(40), ..Default::default() };
        let responses = vec![OpResponse::Range(found), OpResponse::Txn(nested)];
        Ok(TxnResponse { revision: Revision(40), succeeded: true, responses })
    }

    fn auth_revision(&self) -> Option<u64> {
        let users = self.inner.users.lock().expect("no panic");
        users.enabled().then(|| users.revision())
    }

    async fn users(&self) -> Arc<AuthStore> {
        self.inner.users.lock().expect("no panic").clone()
    }

    async fn who(&self, token: &str) -> Result<Who, Refusal> {
        let user = token.strip_suffix(".1").ok_or(Refusal::InvalidAuthToken)?;
        Ok(Who { user: user.into(), revision: self.users().await.revision() })
    }

    async fn permits(&self, who: &Who, needs: &[Need]) -> Result<(), Refusal> {
        self.users().await.permits(who, needs, &self.inner.leases)
    }

    async fn hash_password(&self, password: String, _: Requester) -> Result<String, Refusal> {
        Ok(password::hash(&password, password::COST_MIN, [1; 16]))
    }

    async fn compare_password(&self, password: String, hash: Bytes, _: Requester) -> Result<bool, Refusal> {
        Ok(password::matches(&password, &hash))
    }

    fn new_nonce(&self) -> String {
        "abcdefghijklmnop".into()
    }

    fn token(&self, simple: String, _: &str, _: u64) -> Result<String, Refusal> {
        Ok(simple)
    }

    async fn propose(&self, who: Who, command: Command) -> Result<(Reply, Header), Refusal> {
        self.inner.proposers.lock().expect("no panic").push(who);
        let reply = match &command {
            Command::Put(put) if put.key == "large" => return Err(Refusal::RequestTooLarge),
            Command::Put(_) => Reply::Put(PutResponse { revision: Revision(42), prev_kv: None }),
            Command::LeaseGrant { id, ttl } => Reply::LeaseGrant { id: *id, ttl: *ttl },
            Command::Auth(action) => {
                let mut users = self.users().await;
                let done = AuthStore::act(&mut users, action, Index(1), &mut Batch::default());
                let (outcome, _) = done?;
                Reply::Auth(outcome)
            }
            _ => Reply::Done,
        };
        self.inner.proposed.lock().expect("no panic").push(command);
        Ok((reply, self.header()))
    }

    async fn compaction_finished(&self, _: Revision) -> Result<(), Refusal> {
        Ok(())
    }

    async fn open_watch(&self) -> Result<WatchStream, Refusal> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut frames = self.inner.frames.lock().expect("no panic");
        let id = StreamId(frames.len() as u64);
        frames.insert(id, sender);
        let hub = self.inner.hub.clone();
        Ok(WatchStream::new(id, move |input| drop(hub.send(input)), receiver))
    }

    async fn lease_renew(&self, ids: &[LeaseId]) -> Result<Vec<i64>, Refusal> {
        self.inner.renewed.lock().expect("no panic").push(ids.to_vec());
        self.inner.renew.acquire().await.map_err(|_| Refusal::Stopped)?.forget();
        Ok(ids.iter().map(|id| if id.0 > 100 { 0 } else { id.0 * 10 }).collect())
    }

    /// Knows only lease 7, and reports the key `z` on it. The permission check does not see that key, which simulates a
    /// key attached just after the check.
    async fn lease_info(&self, id: LeaseId, _: bool) -> Result<Option<LeaseInfo>, Refusal> {
        Ok((id == LeaseId(7)).then(|| LeaseInfo { ttl: 9, granted: 10, keys: vec!["z".into()] }))
    }

    async fn lease_list(&self) -> Result<Vec<LeaseId>, Refusal> {
        Ok(vec![LeaseId(2), LeaseId(1)])
    }

    fn members(&self) -> Vec<membership::Member> {
        Vec::new()
    }

    async fn member_add(&self, _: Vec<String>, _: bool) -> MembersReply {
        Err(Refusal::TooManyLearners)
    }

    async fn member_remove(&self, _: NodeId) -> MembersReply {
        Err(Refusal::MemberNotFound)
    }

    async fn member_update(&self, _: NodeId, _: Vec<String>) -> MembersReply {
        Err(Refusal::MemberNotFound)
    }

    async fn member_promote(&self, _: NodeId) -> MembersReply {
        Err(Refusal::LearnerNotReady)
    }

    async fn move_leader(&self, _: NodeId) -> Result<(), Refusal> {
        pending().await
    }

    async fn defragment(&self) -> Result<(), Refusal> {
        Ok(())
    }

    async fn hash(&self, _: Connection) -> Result<u32, Refusal> {
        Ok(1)
    }

    async fn hash_kv(&self, revision: Revision, _: Connection) -> Result<mvcc::Hash, Refusal> {
        Ok(mvcc::Hash { hash: 1, revision, compacted: Revision(-1), current: revision })
    }

    async fn snapshot(&self) -> Result<SnapshotBody, Refusal> {
        let (sender, pieces) = mpsc::channel(1);
        sender.try_send(vec![1; 10].into()).expect("there is room");
        Ok(SnapshotBody { bytes: 10, pieces })
    }
}

/// A running gRPC server on a fake member, with the handles through which a test drives it.
pub struct Served {
    /// The fake member behind the gRPC services.
    pub fake: Fake,
    /// A gRPC client channel to the fake member's server.
    pub channel: Channel,
    /// Receives the inputs that the watch streams would send to a real member's watch hub.
    pub hub: mpsc::UnboundedReceiver<WatchInput>,
}

/// Starts the gRPC services for a new fake member on a loopback port. They run until the test ends.
pub async fn serve() -> Served {
    let (hub, hub_inputs) = mpsc::unbounded_channel();
    let (leader, leader_seen) = watch::channel(Some(ME));
    let inner = Inner {
        limits: Limits { request_bytes_max: 1_000_000, range_bytes_max: LARGE_BYTES, ..Default::default() },
        learner: AtomicBool::new(false),
        db_size: AtomicU64::new(0),
        leader,
        leader_seen,
        proposed: Mutex::default(),
        barriers: AtomicU64::new(0),
        alarms: Mutex::default(),
        renewed: Mutex::default(),
        renew: tokio::sync::Semaphore::new(0),
        wake: Notify::new(),
        users: Mutex::default(),
        leases: leases(),
        proposers: Mutex::default(),
        hub,
        frames: Mutex::default(),
    };
    let fake = Fake { inner: Arc::new(inner) };
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    #[allow(deprecated, reason = "released programs serve it so")]
    let routes = Routes::from(Grpc::new(fake.clone()).into_router());
    let server = tonic::transport::Server::builder().add_routes(routes);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    let channel = Endpoint::from_shared(format!("http://{address}")).expect("a URL").connect_lazy();
    Served { fake, channel, hub: hub_inputs }
}

/// Returns the fake member's leases. Lease 5 has the key `a`, which the tests' user `u` may read, and lease 6 has `z`,
/// which `u` may not.
fn leases() -> Book {
    let mut leases = Book::default();
    for (id, key) in [(5, "a"), (6, "z")] {
        leases.grant(LeaseId(id), 60, &mut Batch::default()).expect("it is new");
        leases.bind(LeaseId(id), key.into());
    }
    leases
}

/// Returns a range request for the single key `key`.
pub fn range_of(key: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), ..Default::default() }
}

/// Returns a put request that sets `key` to an empty value.
pub fn put_of(key: &'static str) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), ..Default::default() }
}

/// Builds the HTTP request for a unary gRPC call of `method` of the KV service.
pub fn call(method: &str, request: &impl Message) -> http::Request<Body> {
    let mut message = BytesMut::new();
    message.put_u8(0);
    message.put_u32(request.encoded_len() as u32);
    request.encode(&mut message).expect("there is room");
    let message = message.freeze();
    // Make the buffer shared, like bytes read from a connection, so that cloning it later does not allocate.
    drop(message.clone());
    let body = http_body_util::Full::new(message);
    http::Request::post(format!("/etcdserverpb.KV/{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Body::new(body))
        .expect("a request")
}
