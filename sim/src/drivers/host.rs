//! What runs the tasks of a simulated cluster: the seam between the two drivers.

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

/// A task.
pub type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Whose task it is: 0 is the world's own, each member's process has one of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process(pub u32);

impl Process {
    /// The world's own, which nothing ever stops.
    pub const WORLD: Self = Self(0);
}

/// A request with what proves who the client is, as it reaches a handler.
pub fn with_proof<T>(message: T, proof: Option<&Proof>) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    match proof {
        Some(Proof::Token(token)) => {
            // A token that can't be a header's value counts as none.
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

/// What came back on a stream of renewals.
pub type Renewed = Vec<Result<pb::LeaseKeepAliveResponse, Status>>;

/// A stream of renewals. It stays open: its end would end the renewals with it.
pub fn renewals(leases: Vec<i64>) -> impl Stream<Item = pb::LeaseKeepAliveRequest> + Send + Sync + Unpin {
    let requests: Vec<_> = leases.into_iter().map(|id| pb::LeaseKeepAliveRequest { id }).collect();
    stream::iter(requests).chain(stream::pending())
}

/// The answer on a stream with one renewal.
pub fn only_renewal(mut renewed: Renewed) -> Result<Reply, Status> {
    renewed.pop().unwrap_or_else(|| Err(connection_reset())).map(Reply::from)
}

/// What a client sees whose member has gone.
pub fn connection_reset() -> Status {
    Status::unavailable("connection reset")
}

/// What proves who a client is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// What a member gave it for its password.
    Token(String),
    /// A certificate with a user's name.
    Certificate(String),
}

/// Runs tasks on virtual time, all in one thread.
pub trait Host: Clone + Send + Sync + 'static {
    /// Whether a member takes each call for one of another connection. It is fair between connections, not within one.
    const CONNECTS_FOR_EACH_CALL: bool;

    /// Whether the handler of a call ends when its client gives up, as it does behind a real connection.
    const CANCELS_CALLS: bool = true;

    /// [`Self::CONNECTS_FOR_EACH_CALL`] for this host, which may choose its driver at run time.
    fn connects_for_each_call(&self) -> bool {
        Self::CONNECTS_FOR_EACH_CALL
    }

    /// Whether members use the shipped listeners and HTTP clients. These need madsim's tasks and timers.
    fn has_wire(&self) -> bool {
        false
    }

    /// The time.
    fn now(&self) -> Micros;

    /// Waits until a moment.
    fn sleep_until(&self, at: Micros) -> impl Future<Output = ()> + Send + 'static;

    /// Does something at a moment, whatever else is then paused or dead.
    fn at(&self, at: Micros, act: Box<dyn FnOnce() + Send>);

    /// Starts a process at an address, where none runs.
    fn start(&self, address: Address) -> Process;

    /// Starts a task in a process; one that has ended drops it.
    fn spawn(&self, process: Process, work: Work);

    /// Starts a task that has a thread of its own: it goes on while others of its process keep theirs busy.
    fn spawn_thread(&self, process: Process, work: Work) {
        self.spawn(process, work);
    }

    /// Ends a process: its tasks are dropped where they are.
    fn kill(&self, process: Process);

    /// Stops a process, which knows nothing of it, or lets it go on.
    fn pause(&self, process: Process, paused: bool);

    /// A member's process serves clients from now on. Only a host with a network of its own needs to know.
    fn serve<M: MemberApi>(&self, _process: Process, _address: Address, _api: Api<M>) {}

    /// Has the member at an address answer a call, of whoever the client has proved to be. Dropping this is what a client
    /// does that gives up.
    fn call<M: MemberApi>(
        &self,
        process: Process,
        address: Address,
        api: Api<M>,
        call: Call,
        proof: Option<Proof>,
    ) -> impl Future<Output = Result<Reply, Status>> + Send;

    /// Has the member at an address renew leases on one stream. Gives its answers, up to the first error.
    fn renew<M: MemberApi>(
        &self,
        process: Process,
        address: Address,
        api: Api<M>,
        leases: Vec<i64>,
        proof: Option<Proof>,
    ) -> impl Future<Output = Result<Renewed, Status>> + Send;

    /// Opens a stream of watches with the member at an address: what comes goes to `responses`, until the stream ends.
    fn watch<M: MemberApi>(
        &self,
        process: Process,
        address: Address,
        api: Api<M>,
        proof: Option<Proof>,
        requests: mpsc::UnboundedReceiver<pb::WatchRequest>,
        responses: mpsc::Sender<Result<pb::WatchResponse, Status>>,
    );

    /// Sends a request to the member at an address, with the metadata and extensions of `envelope`. What comes back
    /// goes to `parts`; dropping their receiver is what a client does that gives up. A host that does not implement this
    /// resets the connection.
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

    /// Waits.
    fn sleep(&self, micros: Micros) -> impl Future<Output = ()> + Send + 'static {
        self.sleep_until(self.now() + micros)
    }
}
