//! The simulated processes of the gRPC proxies. This module starts the production proxy services in a process, passes
//! client calls to them and reports each call to the observer. It also restarts, pauses and isolates proxies.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
};

use futures_util::StreamExt as _;
use kontiki::{
    server::proxy::{runtime::Runtime, services::Services},
    wire::etcdserverpb::{self as pb, kv_server::Kv as _, lease_server::Lease as _},
};
use tonic::{Extensions, Request, Status, metadata::MetadataMap};

use super::{
    site::{SECOND, Site},
    upstream::Upstream,
};
use crate::{
    base::{lock::lock, units::Address},
    check::proxy::{Observer, Served, Who},
    drivers::{
        event_loop::run_in,
        host::{Host, renewals},
        reach::{Options, Rpc},
    },
    history::{Call, Outcome, Reply},
};

/// The simulated network address of the first proxy. Further proxies get the following addresses.
const ADDRESS: Address = 200;

pub(super) fn request<M>(metadata: &MetadataMap, message: M) -> Request<M> {
    Request::from_parts(metadata.clone(), Extensions::default(), message)
}

/// One running process of a gRPC proxy. A restart of the proxy creates a new `Instance`.
#[derive(Clone)]
pub(super) struct Instance<H: Host> {
    pub upstream: Upstream<H>,
    pub services: Services,
    /// Whether the proxy's services have finished starting, so that clients may call them.
    ready: Arc<Mutex<bool>>,
}

impl<H: Host> Instance<H> {
    /// Starts a process for the proxy with the index `position`. `floor` is the newest revision in any response of that
    /// proxy's previous process; with ordering, the new one must not respond with an older revision.
    fn start(site: &Arc<Site<H>>, position: usize, floor: i64) -> Self {
        let host = &site.cluster.host;
        let setup = &site.setup;
        let observer = Observer::new(setup.clone(), floor);
        let upstream = Upstream::new(site.clone(), host.start(ADDRESS + position as Address), observer);
        upstream.trace(|| format!("starts with {setup:?} and {:?}", site.limits));
        let cluster = Arc::new(upstream.clone());
        let process = Arc::new(upstream.clone());
        let runtime = Runtime { cluster, process, limits: site.limits };
        let services = Services::new(runtime, setup.namespace, setup.ordering, setup.leasing_prefix);
        let instance = Self { upstream, services, ready: Arc::default() };
        let services = instance.services.clone();
        let ready = instance.ready.clone();
        let start = async move {
            services.start().await;
            *lock(&ready) = true;
        };
        host.spawn(instance.upstream.process, Box::pin(start));
        instance
    }

    /// Has the proxy serve a client's `call`. Returns the outcome, and whether it came from a cache or from the
    /// cluster. Returns `None` if the process dies first, or if the observer finds the response wrong, which fails the
    /// run.
    pub async fn call(&self, metadata: MetadataMap, call: Call) -> Option<(Outcome, Served)> {
        let this = self.clone();
        let handler = async move {
            let number = this.begin(&metadata, &call);
            let rpc = Rpc::with_options(|| Options::of_proxied(&metadata));
            rpc.sent_to_proxy(call.name(), || call.encode());
            let mut handler = pin!(this.dispatch(&metadata, call));
            let attributed = poll_fn(|context| {
                *lock(&this.upstream.current_call) = Some(number);
                let polled = handler.as_mut().poll(context);
                *lock(&this.upstream.current_call) = None;
                polled
            });
            let result = attributed.await;
            rpc.record_response(&result);
            Ok(this.end(number, result))
        };
        run_in(&self.upstream.site.cluster.host, self.upstream.process, handler).await.ok()?
    }

    /// Renews `leases` through the proxy on one keep-alive stream. Returns when each renewal has a response or the
    /// stream has failed.
    pub async fn renew(&self, metadata: MetadataMap, leases: Vec<i64>) {
        let this = self.clone();
        let handler = async move {
            let mut waiting = Vec::with_capacity(leases.len());
            for &id in &leases {
                let number = this.begin(&metadata, &pb::LeaseKeepAliveRequest { id }.into());
                waiting.push((id, number));
            }

            let rpc = Rpc::of("LeaseKeepAlive");
            let renewals = rpc.sending_to_proxy(renewals(leases)).map(Ok);
            let renewed = this.services.lease.keep_alive_over(request(&metadata, renewals));
            let mut renewed = renewed.inspect(|result| rpc.record_response(result));
            while !waiting.is_empty() {
                let result =
                    renewed.next().await.unwrap_or_else(|| Err(Status::internal("the stream has ended")));
                let position =
                    waiting.iter().position(|(id, _)| result.as_ref().is_ok_and(|result| result.id == *id));
                let is_last = result.is_err();
                let (_, number) = waiting.remove(position.unwrap_or(0));
                this.end(number, result.map(Reply::from));
                if is_last {
                    break;
                }
            }
            Ok(())
        };
        drop(run_in(&self.upstream.site.cluster.host, self.upstream.process, handler).await);
    }

    async fn dispatch(&self, metadata: &MetadataMap, call: Call) -> Result<Reply, Status> {
        let Services { kv, lease, .. } = &self.services;
        Ok(match call {
            Call::Range(call) => kv.range(request(metadata, call)).await?.into_inner().into(),
            Call::Put(call) => kv.put(request(metadata, call)).await?.into_inner().into(),
            Call::DeleteRange(call) => kv.delete_range(request(metadata, call)).await?.into_inner().into(),
            Call::Txn(call) => kv.txn(request(metadata, call)).await?.into_inner().into(),
            Call::Compact(call) => kv.compact(request(metadata, call)).await?.into_inner().into(),
            Call::LeaseGrant(call) => lease.lease_grant(request(metadata, call)).await?.into_inner().into(),
            Call::LeaseRevoke(call) => lease.lease_revoke(request(metadata, call)).await?.into_inner().into(),
            Call::LeaseLeases(call) => lease.lease_leases(request(metadata, call)).await?.into_inner().into(),
            Call::LeaseTimeToLive(call) => {
                lease.lease_time_to_live(request(metadata, call)).await?.into_inner().into()
            }
            other => unreachable!("a proxy only forwards {other:?}"),
        })
    }

    fn begin(&self, metadata: &MetadataMap, call: &Call) -> u64 {
        let who = Who::of(metadata);
        let start = self.upstream.site.cluster.time();
        let number = self.upstream.observer().begin(who, call, start);
        self.upstream.trace(|| format!("call {number} of {:?} is {call:?}", Who::of(metadata)));
        number
    }

    fn end(&self, number: u64, result: Result<Reply, Status>) -> Option<(Outcome, Served)> {
        let site = &self.upstream.site;
        let outcome = match result {
            Ok(reply) => Outcome::Ok(reply),
            Err(status) => Outcome::from_status(status.code() as i32, status.message()),
        };
        self.upstream.trace(|| format!("call {number} gets {outcome:?}"));
        if let Some(reply) = outcome.reply() {
            site.cluster.probe.fold(&reply.encode());
            site.requests.saw(reply.header().map_or(0, |header| header.revision));
        }

        let verdict = self.upstream.observer().end(number, outcome.clone());
        let served = match verdict {
            Ok(served) => served,
            Err(wrong) => {
                site.cluster.fail(wrong);
                return None;
            }
        };
        site.cluster.probe.count(match served {
            Served::Cached => "proxy: response from the cache",
            Served::Held => "proxy: response from held keys",
            _ => "proxy: response relayed",
        });
        Some((outcome, served))
    }
}

/// The gRPC proxies of a run, each represented by its current process.
pub(super) struct Proxies<H: Host> {
    pub site: Arc<Site<H>>,
    instances: Mutex<Vec<Instance<H>>>,
}

impl<H: Host> Proxies<H> {
    pub fn start(site: &Arc<Site<H>>) -> Self {
        let chance_of_two = if site.has_leasing() { 850_000 } else { 250_000 };
        let count = if site.rng.chance(chance_of_two) { 2 } else { 1 };
        let instances = Mutex::new((0..count).map(|position| Instance::start(site, position, 0)).collect());
        Self { site: site.clone(), instances }
    }

    /// Returns the proxy processes that have finished starting and serve clients.
    pub fn ready(&self) -> Vec<Instance<H>> {
        lock(&self.instances).iter().filter(|instance| *lock(&instance.ready)).cloned().collect()
    }

    /// Waits until a client's next step is due and some proxy is ready, and returns a random ready proxy.
    pub async fn next(&self) -> Instance<H> {
        loop {
            self.site.cluster.until(self.site.next_step()).await;
            let ready = self.ready();
            if !ready.is_empty() {
                return self.site.rng.pick(&ready).clone();
            }
        }
    }

    /// Injects up to three faults at random times. Each restarts a proxy, pauses it, or cuts it off from the cluster.
    pub async fn inject_faults(&self) {
        let site = &self.site;
        let host = &self.site.cluster.host;
        let rng = &self.site.rng;
        for _ in 0..rng.below(4) {
            host.sleep(rng.log_between(site.calm_from / 16, site.calm_from / 2)).await;
            let position = rng.below(lock(&self.instances).len() as u64) as usize;
            let upstream = lock(&self.instances)[position].upstream.clone();
            // Some faults outlast a leasing session.
            let span = rng.log_between(SECOND / 10, SECOND)
                + rng.below(2) * 2 * site.limits.session_ttl.unsigned_abs() * SECOND;
            match rng.below(3) {
                0 => {
                    site.cluster.probe.count("proxy: restart");
                    host.kill(upstream.process);
                    // With authentication, the new process has no user with which to read the current revision.
                    let floor = if site.cluster.knobs.auth { 0 } else { upstream.observer().newest() };
                    let restarted = Instance::start(site, position, floor);
                    lock(&self.instances)[position] = restarted;
                }
                1 => {
                    upstream.trace(|| format!("is cut off for {span} µs"));
                    upstream.cut_until.store(host.now() + span, Relaxed);
                }
                _ => {
                    upstream.trace(|| format!("pauses for {span} µs"));
                    host.pause(upstream.process, true);
                    host.sleep(span).await;
                    host.pause(upstream.process, false);
                }
            }
        }
    }

    fn upstreams(&self) -> Vec<Upstream<H>> {
        lock(&self.instances).iter().map(|instance| instance.upstream.clone()).collect()
    }

    pub fn heal(&self) {
        for upstream in self.upstreams() {
            upstream.cut_until.store(0, Relaxed);
            self.site.cluster.host.pause(upstream.process, false);
        }
    }

    pub fn stop(&self) {
        for upstream in &self.upstreams() {
            self.site.cluster.host.kill(upstream.process);
        }
    }
}
