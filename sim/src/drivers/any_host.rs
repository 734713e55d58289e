//! A single `Host` type that wraps either driver.
//!
//! The simulated cluster and the entire server in it are generic over their `Host`, and the compiler generates their
//! code once for each such type. Runs use [`AnyHost`], so that this happens only once.

use std::future::Future;

use futures_util::FutureExt as _;
use kontiki::{
    server::api::{Api, MemberApi},
    wire::etcdserverpb as pb,
};
use tokio::sync::mpsc;
use tonic::Status;

use super::{
    event_loop::Executor,
    host::{Host, Process, Proof, Renewed, Work},
    streams::{Opening, Parts},
};
use crate::{
    base::units::{Address, Micros},
    history::{Call, Reply},
};

/// A [`Host`] that is either the event-loop driver or the madsim driver, chosen at run time. Each method delegates to
/// the wrapped driver.
#[derive(Clone)]
#[non_exhaustive]
pub enum AnyHost {
    /// The event-loop driver, which runs tasks on the simulator's own executor.
    EventLoop(Executor),
    /// The madsim driver, which also runs the production listeners and HTTP clients.
    #[cfg(madsim)]
    Madsim(super::madsim_driver::MadsimHost),
}

/// Evaluates `$call` with `$host` bound to the driver that the `AnyHost` `$any` wraps.
macro_rules! delegate {
    ($any:expr, $host:ident => $call:expr) => {
        match $any {
            AnyHost::EventLoop($host) => $call,
            #[cfg(madsim)]
            AnyHost::Madsim($host) => $call,
        }
    };
}

impl Host for AnyHost {
    // The constant is the conservative value for both drivers. The method returns the value of the wrapped driver.
    const CONNECTS_FOR_EACH_CALL: bool = false;

    fn connects_for_each_call(&self) -> bool {
        delegate!(self, host => host.connects_for_each_call())
    }

    fn has_wire(&self) -> bool {
        delegate!(self, host => host.has_wire())
    }

    fn now(&self) -> Micros {
        delegate!(self, host => host.now())
    }

    fn sleep_until(&self, at: Micros) -> impl Future<Output = ()> + Send + 'static {
        // Not boxed, unlike the futures of calls: tasks sleep far more often than they call.
        match self {
            #[cfg(not(madsim))]
            Self::EventLoop(host) => host.sleep_until(at),
            #[cfg(madsim)]
            Self::EventLoop(host) => host.sleep_until(at).left_future(),
            #[cfg(madsim)]
            Self::Madsim(host) => host.sleep_until(at).right_future(),
        }
    }

    fn at(&self, at: Micros, act: Box<dyn FnOnce() + Send>) {
        delegate!(self, host => host.at(at, act));
    }

    fn start(&self, address: Address) -> Process {
        delegate!(self, host => host.start(address))
    }

    fn spawn(&self, process: Process, work: Work) {
        delegate!(self, host => host.spawn(process, work));
    }

    fn spawn_thread(&self, process: Process, work: Work) {
        delegate!(self, host => host.spawn_thread(process, work));
    }

    fn kill(&self, process: Process) {
        delegate!(self, host => host.kill(process));
    }

    fn pause(&self, process: Process, paused: bool) {
        delegate!(self, host => host.pause(process, paused));
    }

    fn serve<M: MemberApi>(&self, process: Process, address: Address, api: Api<M>) {
        delegate!(self, host => host.serve(process, address, api));
    }

    fn call<M: MemberApi>(
        &self,
        process: Process,
        address: Address,
        api: Api<M>,
        call: Call,
        proof: Option<Proof>,
    ) -> impl Future<Output = Result<Reply, Status>> + Send {
        delegate!(self, host => host.call(process, address, api, call, proof).boxed())
    }

    fn renew<M: MemberApi>(
        &self,
        process: Process,
        address: Address,
        api: Api<M>,
        leases: Vec<i64>,
        proof: Option<Proof>,
    ) -> impl Future<Output = Result<Renewed, Status>> + Send {
        delegate!(self, host => host.renew(process, address, api, leases, proof).boxed())
    }

    fn watch<M: MemberApi>(
        &self,
        process: Process,
        address: Address,
        api: Api<M>,
        proof: Option<Proof>,
        requests: mpsc::UnboundedReceiver<pb::WatchRequest>,
        responses: mpsc::Sender<Result<pb::WatchResponse, Status>>,
    ) {
        delegate!(self, host => host.watch(process, address, api, proof, requests, responses));
    }

    fn open<M: MemberApi>(
        &self,
        process: Process,
        address: Address,
        api: Api<M>,
        opening: Opening,
        envelope: tonic::Request<()>,
        parts: Parts,
    ) {
        delegate!(self, host => host.open(process, address, api, opening, envelope, parts));
    }
}
