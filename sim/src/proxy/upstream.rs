//! The runtime of a gRPC proxy in the simulator. It implements the proxy's `Cluster` trait with connections to the
//! simulated members that can be delayed or broken, and its `Process` trait with simulated tasks and a simulated clock.
//!
//! The proxy's upstream calls are recorded in the history as calls of the client whose token they carry.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, future::BoxFuture, stream};
use kontiki::{
    runtime::Clock as _,
    server::proxy::runtime::{self, Caller, Cluster, Metric, Responses, UnaryResult},
    types::Instant,
    wire::etcdserverpb::{self as pb, watch_request::RequestUnion},
};
use tokio::sync::{mpsc, oneshot};
use tonic::{Code, Response, Status};

use super::site::{MS, SECOND, Site};
use crate::{
    base::{
        lock::lock,
        units::{Address, CLIENTS, Micros},
    },
    check::proxy::{Observer, Who},
    clients::client::Client,
    cluster::{
        clock::{SimClock, TRUE_RATE},
        probe::Event,
    },
    drivers::{
        event_loop::forward,
        holds,
        host::{Host, Process, connection_reset, with_proof},
    },
    history::{Call, Outcome, Reply},
};

/// The maximum injected delay of a request or response between a proxy and a member.
const HOLD_MAX: Micros = 600 * MS;
/// How often an idle upstream watch stream checks whether its member is still reachable.
const PING_EVERY: Micros = 300 * MS;
/// The maximum number of watch responses that travel from a member to a proxy as one batch.
const RESPONSES_MAX: usize = 8;

/// The environment of one proxy process: its connections to the members, its clock, and the observer that checks it.
/// Clones share this state.
#[derive(Clone)]
pub(super) struct Upstream<H: Host> {
    pub site: Arc<Site<H>>,
    pub process: Process,
    pub observer: Arc<Mutex<Observer>>,
    /// The simulated client that makes the proxy's upstream calls if they carry no token from a login.
    pub client: Client<H>,
    /// The observer's number of the client call whose handler is being polled right now, if any. Upstream calls are
    /// attributed to that call.
    pub current_call: Arc<Mutex<Option<u64>>>,
    /// The virtual time until which the proxy is cut off from all members.
    pub cut_until: Arc<AtomicU64>,
    turn: Arc<AtomicU64>,
    clock: SimClock<H>,
}

fn who(caller: &Caller) -> Who {
    Who::of(caller.request(()).metadata())
}

impl<H: Host> Upstream<H> {
    pub fn new(site: Arc<Site<H>>, process: Process, observer: Observer) -> Self {
        // Leasing relies on the proxy's clock being hardly slower than the leader's.
        let rate = TRUE_RATE + site.cluster.knobs.drift_ppm / 2;
        let clock = SimClock::new(site.cluster.host.clone(), site.rng.below(1_000 * SECOND), rate);
        let observer = Arc::new(Mutex::new(observer));
        let client = site.logins.new_client();
        lock(&site.cluster.proxies).push(observer.clone());
        Self {
            site,
            process,
            observer,
            client,
            current_call: Arc::default(),
            cut_until: Arc::default(),
            turn: Arc::default(),
            clock,
        }
    }

    pub fn observer(&self) -> MutexGuard<'_, Observer> {
        lock(&self.observer)
    }

    pub fn trace(&self, text: impl FnOnce() -> String) {
        let client = self.client.number;
        self.site.cluster.probe.event(|| Event::Watch { client, text: format!("proxy: {}", text()) });
    }

    fn can_reach(&self, member: Address) -> bool {
        let cluster = &self.site.cluster;
        let is_cut = cluster.net.link(CLIENTS, member).cut || cluster.net.link(member, CLIENTS).cut;
        !is_cut && cluster.host.now() >= self.cut_until.load(Relaxed) && cluster.handle(member).is_some()
    }

    /// Picks the member for the proxy's next upstream call, round-robin among those that it can reach. Fails with
    /// `Unavailable` after a short wait if there is none.
    async fn pick_member(&self) -> Result<Address, Status> {
        let pinned = self.site.traffic().pinned;
        let mut members = match pinned {
            Some(member) => vec![member],
            None => self.site.cluster.addresses(),
        };
        members.retain(|member| self.can_reach(*member));
        if members.is_empty() {
            self.site.traffic().failures += 1;
            self.site.cluster.host.sleep(PING_EVERY).await;
            return Err(Status::unavailable("no member is connected"));
        }
        Ok(members[self.turn.fetch_add(1, Relaxed) as usize % members.len()])
    }

    fn client_of(&self, who: &Who) -> Client<H> {
        self.site.logins.client_of(who).unwrap_or_else(|| self.client.clone())
    }

    /// Sends `call` to `member` in a separate task, which continues even if the proxy dies. The receiver yields the
    /// outcome, or closes if the simulated connection breaks.
    fn send(&self, who: &Who, member: Address, call: Call) -> oneshot::Receiver<Outcome> {
        let site = self.site.clone();
        let client = self.client_of(who);
        let (reply, outcome) = oneshot::channel();
        // The connection may break before the request arrives, or before the response does.
        let breaks_early = site.draws_fault(site.breaks / 2);
        let breaks_late = site.draws_fault(site.breaks / 2);
        let reply = if breaks_early {
            // The proxy sees the break at once, while its request is still on the way.
            drop(reply);
            None
        } else {
            Some(reply)
        };

        site.traffic().calls += 1;
        site.traffic().in_flight += 1;
        let travel = async move {
            if breaks_early || site.draws_fault(site.holds) {
                site.hold(HOLD_MAX).await;
            }
            let outcome = client.call_once(member, call).await;
            if site.draws_fault(site.holds) {
                site.hold(HOLD_MAX).await;
            }
            site.traffic().in_flight -= 1;
            site.traffic().failures += u64::from(outcome.is_unknown());
            if let Some(reply) = reply
                && !breaks_late
            {
                drop(reply.send(outcome));
            }
        };
        self.site.cluster.host.spawn(Process::SIMULATOR, Box::pin(travel));
        outcome
    }

    async fn call(&self, who: Who, member: Option<Address>, call: Call) -> Result<Reply, Status> {
        let current_call = *lock(&self.current_call);
        let outside = self.observer().sends(&call);
        self.site.cluster.fail_if(outside);

        let exchange = async {
            let member = if let Some(member) = member { member } else { self.pick_member().await? };
            self.send(&who, member, call.clone()).await.map_err(|_| connection_reset())
        };
        let outcome = exchange.await.unwrap_or_else(|status| Outcome::Unknown(status.message().into()));

        // A lease that the proxy grants outside of any client's call is that of a leasing session.
        if current_call.is_none()
            && let Outcome::Ok(Reply::LeaseGrant(granted)) = &outcome
        {
            self.site.traffic().sessions.push((self.client.number, granted.id));
        }
        self.observer().exchanged(current_call, who, call, outcome.clone());
        match outcome {
            Outcome::Ok(reply) => Ok(reply),
            Outcome::Refused { code, message } => Err(Status::new(Code::from_i32(code), message)),
            Outcome::Unknown(message) => Err(Status::unavailable(message)),
        }
    }

    /// Opens an upstream watch stream to a reachable member, with the credentials of `caller`. The stream will pass
    /// `requests` on to that member.
    async fn open(
        &self,
        caller: &Caller,
        requests: mpsc::UnboundedReceiver<pb::WatchRequest>,
    ) -> Result<Watch<H>, Status> {
        let site = &self.site;
        let who = who(caller);
        if site.draws_fault(site.holds) {
            site.hold(HOLD_MAX).await;
        }
        let member = self.pick_member().await?;
        let (process, api) = site.cluster.api(member).ok_or_else(connection_reset)?;
        let (to_member, passed) = mpsc::unbounded_channel();
        let passed = stream::unfold(passed, |mut passed| async { Some((Ok(passed.recv().await?), passed)) });
        let (proof, _) = self.client_of(&who).shown();
        let mut request = with_proof(passed.boxed(), proof.as_ref());
        if let Some(value) = caller.request(()).metadata().get("hasleader") {
            request.metadata_mut().insert("hasleader", value.clone());
        }
        let (sent, responses) = mpsc::channel(RESPONSES_MAX);
        let serve = async move {
            match api.watch_over(request).await {
                Ok(served) => tokio::select! {
                    biased;
                    () = sent.closed() => {}
                    () = forward(served.into_inner(), sent.clone()) => {}
                },
                Err(status) => drop(sent.send(Err(status)).await),
            }
        };
        site.cluster.host.spawn(process, holds::task(&site.cluster.host, "Watch", serve));

        Ok(Watch {
            upstream: self.clone(),
            who,
            member,
            requests,
            to_member,
            creating: VecDeque::new(),
            numbers: BTreeMap::new(),
            responses,
            arrived: Vec::new(),
        })
    }
}

/// The proxy's end of an upstream watch stream to a member. It reports all requests and responses to the observer.
struct Watch<H: Host> {
    upstream: Upstream<H>,
    who: Who,
    member: Address,
    requests: mpsc::UnboundedReceiver<pb::WatchRequest>,
    to_member: mpsc::UnboundedSender<pb::WatchRequest>,
    /// The observer's numbers of the watches whose creation is requested but not yet confirmed, oldest first. 0 stands
    /// for a watch that the observer does not track.
    creating: VecDeque<u64>,
    /// The observer's number of each watch that the member has created, by watch id.
    numbers: BTreeMap<i64, u64>,
    responses: mpsc::Receiver<Result<pb::WatchResponse, Status>>,
    /// The responses that have arrived from the member but have not been passed to the proxy yet, in reverse order.
    arrived: Vec<Result<pb::WatchResponse, Status>>,
}

impl<H: Host> Watch<H> {
    /// Reports a watch request of the proxy to the observer, and sends it to the member.
    fn send(&mut self, request: pb::WatchRequest) {
        let upstream = &self.upstream;
        upstream.trace(|| format!("sends to {}: {request:?}", self.member));
        match &request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                // With an empty range, the proxy only asks for the member's revision.
                let is_empty = create.key == create.range_end && create.range_end != [0][..];
                let number = if is_empty { Ok(0) } else { upstream.observer().watches(&self.who, create) };
                upstream.site.cluster.fail_if(number.clone().err());
                self.creating.push_back(number.unwrap_or_default());
                upstream.site.traffic().in_flight += 1;
            }
            Some(RequestUnion::CancelRequest(cancel)) => {
                upstream.observer().dropped(self.numbers.remove(&cancel.watch_id).unwrap_or_default());
            }
            Some(RequestUnion::ProgressRequest(_)) | None => {}
        }
        drop(self.to_member.send(request));
    }

    /// Reports a member's watch response to the observer, and records the id of a newly created watch.
    fn deliver(&mut self, response: &pb::WatchResponse) {
        if response.created {
            let number =
                self.creating.pop_front().expect("a member creates only watches that were requested");
            self.upstream.site.traffic().in_flight -= 1;
            self.upstream.observer().delivered(number, response);
            if response.canceled {
                self.upstream.observer().dropped(number);
            } else {
                self.numbers.insert(response.watch_id, number);
            }
        } else if let Some(number) = self.numbers.get(&response.watch_id)
            && !response.fragment
        {
            self.upstream.observer().delivered(*number, response);
        }
    }

    async fn next(&mut self) -> Result<pb::WatchResponse, Status> {
        let next = self.receive().await;
        self.upstream.trace(|| format!("gets from {}: {next:?}", self.member));
        match &next {
            Ok(response) => self.deliver(response),
            Err(status) => self.upstream.observer().failed(&self.who, status.message()),
        }
        let mut traffic = self.upstream.site.traffic();
        let is_wanted = traffic.pinned.is_none_or(|pinned| pinned == self.member);
        traffic.failures += u64::from(is_wanted && next.is_err());
        next
    }

    async fn receive(&mut self) -> Result<pb::WatchResponse, Status> {
        let site = self.upstream.site.clone();
        let member = self.member;
        loop {
            let is_pinned_elsewhere = site.traffic().pinned.is_some_and(|pinned| pinned != member);
            if is_pinned_elsewhere || !self.upstream.can_reach(member) || site.draws_fault(site.breaks) {
                return Err(connection_reset());
            }
            if let Some(next) = self.arrived.pop() {
                return next;
            }
            let count = tokio::select! {
                biased;
                Some(request) = self.requests.recv() => {
                    self.send(request);
                    continue;
                }
                count = self.responses.recv_many(&mut self.arrived, RESPONSES_MAX) => count,
                () = site.cluster.host.sleep(PING_EVERY) => continue,
            };
            self.arrived.reverse();
            let delay = site.cluster.net.passage(member, CLIENTS).ok_or_else(connection_reset)?;
            if count == 0 {
                // The member has closed the stream.
                return Err(connection_reset());
            }
            if !site.is_liveness_phase() {
                site.cluster.net.travel(delay).await;
            }
            if site.draws_fault(site.holds) {
                site.hold(HOLD_MAX).await;
            }
        }
    }
}

impl<H: Host> Drop for Watch<H> {
    fn drop(&mut self) {
        self.upstream.site.traffic().in_flight -= self.creating.len() as u64;
        for number in self.creating.iter().chain(self.numbers.values()) {
            self.upstream.observer().dropped(*number);
        }
    }
}

macro_rules! cluster {
    ($($method:ident($request:ty) -> $name:ident($response:ty);)*) => {
        #[tonic::async_trait]
        impl<H: Host> Cluster for Upstream<H> {
            fn endpoints(&self) -> usize {
                self.site.cluster.addresses().len()
            }

            $(async fn $method(&self, caller: &Caller, request: $request) -> UnaryResult<$response> {
                match self.call(who(caller), None, request.into()).await? {
                    Reply::$name(response) => Ok(Response::new(response)),
                    other => unreachable!("a member has responded with {other:?}"),
                }
            })*

            async fn lease_keep_alive(
                &self,
                caller: &Caller,
                requests: mpsc::UnboundedReceiver<pb::LeaseKeepAliveRequest>,
            ) -> Result<Responses<pb::LeaseKeepAliveResponse>, Status> {
                self.renewals(who(caller), requests).await
            }

            async fn watch(
                &self,
                caller: &Caller,
                create: pb::WatchCreateRequest,
            ) -> Result<Responses<pb::WatchResponse>, Status> {
                let (sender, requests) = mpsc::unbounded_channel();
                drop(sender.send(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }));
                self.watches(caller, requests).await
            }

            async fn watches(
                &self,
                caller: &Caller,
                requests: mpsc::UnboundedReceiver<pb::WatchRequest>,
            ) -> Result<Responses<pb::WatchResponse>, Status> {
                let watch = self.open(caller, requests).await.inspect_err(|status| self.note_failure(&who(caller), status))?;
                Ok(stream::unfold(watch, |mut watch| async { Some((watch.next().await, watch)) }).boxed())
            }
        }
    };
}

cluster! {
    range(pb::RangeRequest) -> Range(pb::RangeResponse);
    put(pb::PutRequest) -> Put(pb::PutResponse);
    delete_range(pb::DeleteRangeRequest) -> DeleteRange(pb::DeleteRangeResponse);
    txn(pb::TxnRequest) -> Txn(pb::TxnResponse);
    compact(pb::CompactionRequest) -> Compact(pb::CompactionResponse);
    lease_grant(pb::LeaseGrantRequest) -> LeaseGrant(pb::LeaseGrantResponse);
    lease_revoke(pb::LeaseRevokeRequest) -> LeaseRevoke(pb::LeaseRevokeResponse);
    lease_time_to_live(pb::LeaseTimeToLiveRequest) -> LeaseTimeToLive(pb::LeaseTimeToLiveResponse);
    lease_leases(pb::LeaseLeasesRequest) -> LeaseLeases(pb::LeaseLeasesResponse);
}

impl<H: Host> Upstream<H> {
    /// Records that an upstream stream for the caller `who` could not be opened, in the traffic counters and with the
    /// observer.
    fn note_failure(&self, who: &Who, status: &Status) {
        self.site.traffic().failures += 1;
        self.observer().failed(who, status.message());
    }

    /// Simulates an upstream `LeaseKeepAlive` stream. A member responds to renewals in order, so each one is sent as a
    /// single call after the previous one has finished.
    async fn renewals(
        &self,
        who: Who,
        requests: mpsc::UnboundedReceiver<pb::LeaseKeepAliveRequest>,
    ) -> Result<Responses<pb::LeaseKeepAliveResponse>, Status> {
        let member = self.pick_member().await.inspect_err(|status| self.note_failure(&who, status))?;
        let upstream = self.clone();
        let requests =
            stream::unfold(requests, |mut requests| async { Some((requests.recv().await?, requests)) });
        let renew = move |request: pb::LeaseKeepAliveRequest| {
            let upstream = upstream.clone();
            let who = who.clone();
            async move {
                let member = if upstream.can_reach(member) { Some(member) } else { None };
                match upstream.call(who, member, request.into()).await? {
                    Reply::LeaseKeepAlive(response) => Ok(response),
                    other => unreachable!("a member has responded with {other:?}"),
                }
            }
        };
        Ok(requests.then(renew).boxed())
    }
}

impl<H: Host> runtime::Process for Upstream<H> {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        let host = &self.site.cluster.host;
        host.spawn(self.process, holds::task(host, "proxy", task));
    }

    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let clock = self.clock.clone();
        Box::pin(async move { clock.sleep(duration).await })
    }

    fn measure(&self, metric: Metric) {
        let cluster = &self.site.cluster;
        let max = self.site.limits.cached_max;
        match metric {
            Metric::CacheKeys(count) if count > max => {
                cluster.fail(format!("proxy/limit: the cache has {count} responses, and may have {max}"));
            }
            Metric::EventsCoalescing(1..) => cluster.probe.count("proxy: response shared by watches"),
            _ => {}
        }
    }
}
