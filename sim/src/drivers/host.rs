//! The [`Host`] trait, through which the simulator gets virtual time, runs tasks in simulated processes, and makes
//! clients' calls. The event-loop driver and the madsim driver implement it.

use std::{future::Future, pin::Pin};

use futures_util::{Stream, StreamExt as _, stream};
use kontiki::{
    server::api::{Api, CommonName, MemberApi},
    wire::etcdserverpb as pb,
};
use tokio::sync::mpsc;
use tonic::Status;

use super::streams::{Opening, Parts};
use crate::{
    base::units::{Address, Micros},
    history::{Call, Reply},
};

/// A boxed future that a driver runs as a task.
pub type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The id of a simulated process, which owns tasks and can be killed or paused. Each start of a member gets a fresh id,
/// and 0 is the simulator itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process(pub u32);

impl Process {
    /// The process of the simulator's own tasks, such as clients and faults. It is never killed or paused.
    pub const SIMULATOR: Self = Self(0);
}

/// Wraps `message` in a gRPC request that carries the client's credentials `proof`, in the form in which a handler
/// receives them.
pub fn with_proof<T>(message: T, proof: Option<&Proof>) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    match proof {
        Some(Proof::Token(token)) => {
            // A token that is not a valid header value is left out.
            if let Ok(token) = token.parse() {
                request.metadata_mut().insert("token", token);
            }
        }
        // As the listener does for a connection with a certificate.
        Some(Proof::Certificate(name)) => {
            request.extensions_mut().insert(CommonName(name.as_str().into()));
        }
        None => {}
    }
    request
}

/// The responses and errors that a client received on a lease keep-alive stream.
pub type Renewed = Vec<Result<pb::LeaseKeepAliveResponse, Status>>;

/// Returns a stream with one keep-alive request for each of `leases`. The stream then stays open, because closing it
/// would cancel the pending renewals.
pub fn renewals(leases: Vec<i64>) -> impl Stream<Item = pb::LeaseKeepAliveRequest> + Send + Sync + Unpin {
    let requests: Vec<_> = leases.into_iter().map(|id| pb::LeaseKeepAliveRequest { id }).collect();
    stream::iter(requests).chain(stream::pending())
}

/// Returns the result of a keep-alive stream that renewed a single lease, or "connection reset" if there was no
/// response.
pub fn only_renewal(mut renewed: Renewed) -> Result<Reply, Status> {
    match renewed.pop() {
        Some(result) => result.map(Reply::from),
        None => Err(connection_reset()),
    }
}

/// Returns the error that a client gets when the member's process exits during its call.
pub fn connection_reset() -> Status {
    Status::unavailable("connection reset")
}

/// The credentials with which a simulated client authenticates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// An auth token, which a member issued in exchange for the user's password.
    Token(String),
    /// A client certificate, represented by its common name, which is the user's name.
    Certificate(String),
}

/// A driver of the simulation: it runs the tasks of simulated processes on virtual time, all on one thread, and carries
/// clients' calls to members.
pub trait Host: Clone + Send + Sync + 'static {
    /// Whether a member sees each client call as coming from a separate connection. This matters because a member is
    /// fair between connections, but not within one.
    const CONNECTS_FOR_EACH_CALL: bool;

    /// Whether a call's handler is cancelled when its client gives up, as it is with a real connection.
    const CANCELS_CALLS: bool = true;

    /// Returns whether a member sees each client call as coming from a separate connection. It overrides
    /// [`Self::CONNECTS_FOR_EACH_CALL`] in a host that chooses its driver at run time.
    fn connects_for_each_call(&self) -> bool {
        Self::CONNECTS_FOR_EACH_CALL
    }

    /// Returns whether members use the production listeners and HTTP clients, which need madsim's tasks and timers.
    fn has_wire(&self) -> bool {
        false
    }

    /// Returns the current virtual time.
    fn now(&self) -> Micros;

    /// Returns a future that completes at the virtual time `at`.
    fn sleep_until(&self, at: Micros) -> impl Future<Output = ()> + Send + 'static;

    /// Schedules `act` to run at the virtual time `at`. It belongs to no member's process, so kills and pauses don't
    /// affect it.
    fn at(&self, at: Micros, act: Box<dyn FnOnce() + Send>);

    /// Creates a simulated process at `address`, where no other process may be running.
    fn start(&self, address: Address) -> Process;

    /// Spawns `work` as a task of `process`. If that process has been killed, the task is dropped.
    fn spawn(&self, process: Process, work: Work);

    /// Spawns `work` on a simulated thread of its own in `process`, so that it keeps running while the process's other
    /// tasks occupy their shared thread.
    fn spawn_thread(&self, process: Process, work: Work) {
        self.spawn(process, work);
    }

    /// Kills `process`: its tasks are dropped at their current await points.
    fn kill(&self, process: Process);

    /// Pauses or resumes all tasks of `process`, without the process being notified, as SIGSTOP and SIGCONT do.
    fn pause(&self, process: Process, paused: bool);

    /// Notifies the driver that a member's process has begun to serve clients. Only a driver with its own network needs
    /// this; the default does nothing.
    fn serve<M: MemberApi>(&self, _process: Process, _address: Address, _api: Api<M>) {}

    /// Makes a unary call to the member at `address` with the credentials `proof`, and returns the reply. Dropping the
    /// future simulates a client that gives up.
    fn call<M: MemberApi>(
        &self,
        process: Process,
        address: Address,
        api: Api<M>,
        call: Call,
        proof: Option<Proof>,
    ) -> impl Future<Output = Result<Reply, Status>> + Send;

    /// Renews `leases` on one keep-alive stream to the member at `address`. Returns the responses, up to the first
    /// error.
    fn renew<M: MemberApi>(
        &self,
        process: Process,
        address: Address,
        api: Api<M>,
        leases: Vec<i64>,
        proof: Option<Proof>,
    ) -> impl Future<Output = Result<Renewed, Status>> + Send;

    /// Opens a watch stream to the member at `address`, which sends `requests` and delivers the member's responses to
    /// `responses` until the stream ends.
    fn watch<M: MemberApi>(
        &self,
        process: Process,
        address: Address,
        api: Api<M>,
        proof: Option<Proof>,
        requests: mpsc::UnboundedReceiver<pb::WatchRequest>,
        responses: mpsc::Sender<Result<pb::WatchResponse, Status>>,
    );

    /// Sends the request `opening` to the member at `address`, with the metadata and extensions of `envelope`, and
    /// delivers the responses to `parts`. Dropping their receiver simulates a client that gives up. The default
    /// implementation resets the connection.
    fn open<M: MemberApi>(
        &self,
        _process: Process,
        _address: Address,
        _api: Api<M>,
        _opening: Opening,
        _envelope: tonic::Request<()>,
        _parts: Parts,
    ) {
    }

    /// Returns a future that completes after `micros` microseconds of virtual time.
    fn sleep(&self, micros: Micros) -> impl Future<Output = ()> + Send + 'static {
        self.sleep_until(self.now() + micros)
    }
}
