//! The simulated client that all workloads use. It sends calls over unreliable links to the members' production
//! handlers, logs in when needed, and records each call in the history. Watches are in [`super::stream`].
//!
//! The driver decides how a request reaches its handler: the event-loop driver calls the member's router, and
//! the madsim driver connects to its client port. If a request or response is lost, the client waits until
//! its timeout.

use std::{
    future::Future,
    sync::{Arc, Mutex, MutexGuard},
};

use kontiki::{
    error::Refusal,
    server::api::{Api, Connection, PerConnection as _},
    wire::etcdserverpb as pb,
};
use tokio::sync::mpsc;
use tonic::{Status, metadata::AsciiMetadataValue};

pub use super::passwords::{Passwords, ROOT};
use super::{redirects, slow_readers, visit::Visit};
use crate::{
    base::{
        lock::lock,
        units::{Address, CLIENTS, Micros},
    },
    check::{Exemption, api::refusals},
    cluster::{
        moments::Output,
        net::RETRANSMIT_EVERY,
        probe::Event,
        simulated::{SimCluster, SimHandle},
    },
    drivers::{
        event_loop::run_in,
        host::{Host, Process, Proof, connection_reset, with_proof},
        reach::{Options, Rpc},
        streams::{Opening, Part},
    },
    history::{Call, Op, Outcome, Reply},
};

pub use crate::deprecated::renamed::client::*;

/// The request timeout of the clients that check the cluster's liveness.
pub(crate) const CHECK_TIMEOUT: Micros = 7_000_000;

/// The gRPC metadata that a client sends with each request, as key-value pairs.
pub(crate) type Metadata = &'static [(&'static str, &'static str)];

/// The `hasleader` metadata, which makes a member reject the request if it has no leader.
pub(crate) const WANTS_LEADER: Metadata = &[("hasleader", "true")];

/// The metadata of etcd's Go client, for a call with a timeout of one minute.
pub(crate) const GO_CLIENT: Metadata =
    &[("client-api-version", "3.5"), ("user-agent", "grpc-go/1.71.1"), ("grpc-timeout", "60S")];

/// A client's authentication state.
#[derive(Clone, Debug, Default)]
struct Session {
    /// The user as whom the client logs in when a member requires credentials. `None` for an anonymous client.
    user: Option<String>,
    token: Option<String>,
    /// The earliest time of the next login attempt. It is set when all passwords have been rejected.
    next_login: Micros,
}

/// A call whose start is in the history, but whose outcome is not yet.
pub(super) struct PendingCall {
    /// The call's index in the history.
    index: u64,
    /// The name of the call's method.
    name: &'static str,
}

/// How long a client waits before it tries to log in again, after all its passwords have been rejected.
const LOG_IN_PAUSE: Micros = 2_000_000;

/// A simulated etcd client, which records its calls in the history. Clones share the client number and the login
/// session.
#[derive(Clone)]
pub struct Client<H: Host> {
    pub(super) cluster: SimCluster<H>,
    /// The number that identifies this client in traces and the history.
    pub number: u32,
    /// The client's request timeout.
    pub patience: Micros,
    passwords: Passwords,
    /// Whether the client authenticates with a TLS certificate that names its user. Such a client never calls
    /// `Authenticate`.
    certified: bool,
    metadata: Metadata,
    /// The connection on which the client sends all its calls. With `None`, each call may have its own.
    connection: Option<Connection>,
    /// Whether a request or response that the network loses is sent again, as by TCP.
    retransmits: bool,
    session: Arc<Mutex<Session>>,
}

impl<H: Host> Client<H> {
    /// Creates an anonymous client. `number` identifies it in the history, and `patience` is its request timeout.
    pub fn new(cluster: SimCluster<H>, number: u32, patience: Micros) -> Self {
        let passwords = Passwords::default();
        let session = Arc::default();
        Self {
            cluster,
            number,
            patience,
            passwords,
            certified: false,
            metadata: &[],
            connection: None,
            retransmits: false,
            session,
        }
    }

    /// Sets the shared password registry that the client uses to log in.
    #[must_use]
    pub fn knowing(self, passwords: Passwords) -> Self {
        Self { passwords, ..self }
    }

    /// Sets whether the client authenticates with a TLS certificate (`true`) or logs in with a password (`false`).
    #[must_use]
    pub fn certified(self, certified: bool) -> Self {
        Self { certified, ..self }
    }

    /// Returns a clone of the client whose request timeout is `patience`.
    #[must_use]
    pub fn with_timeout(&self, patience: Micros) -> Self {
        Self { patience, ..self.clone() }
    }

    /// Returns a clone of the client that sends `metadata` with its unary calls and with the streams of [`super::api`].
    pub(crate) fn with_metadata(&self, metadata: Metadata) -> Self {
        Self { metadata, ..self.clone() }
    }

    /// Makes the client send all its calls on one connection.
    pub(crate) fn on_one_connection(self) -> Self {
        Self { connection: Some(Connection::default()), ..self }
    }

    /// Makes the network delay the client's requests and responses instead of losing them.
    pub(super) fn retransmitting(self) -> Self {
        Self { retransmits: true, ..self }
    }

    pub(crate) fn wants_leader(&self) -> bool {
        WANTS_LEADER.iter().all(|entry| self.metadata.contains(entry))
    }

    /// Builds an empty gRPC request that carries the client's metadata and the credentials `proof`.
    pub(super) fn envelope(&self, proof: Option<Proof>) -> tonic::Request<()> {
        self.special_envelope(proof.as_ref()).unwrap_or_else(|| with_proof((), proof.as_ref()))
    }

    /// Builds an empty gRPC request with additional metadata, or with `proof` in an alternative form. Returns `None` if
    /// the request needs only the credentials `proof`, in their usual form.
    fn special_envelope(&self, proof: Option<&Proof>) -> Option<tonic::Request<()>> {
        let mut envelope = match self.unusual_envelope(proof) {
            Some(envelope) => envelope,
            None if self.metadata.is_empty() => return None,
            None => with_proof((), proof),
        };
        for (key, value) in self.metadata {
            envelope.metadata_mut().insert(*key, AsciiMetadataValue::from_static(value));
        }
        Some(envelope)
    }

    /// Creates a separate, anonymous client with the same timeout and password registry as this one.
    pub(super) fn anonymous_client(&self, number: u32) -> Self {
        Self::new(self.cluster.clone(), number, self.patience).knowing(self.passwords.clone())
    }

    /// Switches the client to `user`, or to anonymous for `None`, and discards its token. The client logs in when a
    /// member next requires credentials.
    pub fn become_user(&self, user: Option<String>) {
        *self.session() = Session { user, token: None, next_login: 0 };
    }

    /// Makes the client authenticate as `user` with the given token, or with a certificate if `token` is `None`.
    pub(super) fn with_credentials(self, user: Option<String>, token: Option<String>) -> Self {
        let certified = token.is_none();
        *self.session() = Session { user, token, next_login: 0 };
        self.certified(certified)
    }

    /// Makes the client act as the root user. It logs in when a member first requires credentials.
    #[must_use]
    pub fn as_root(self) -> Self {
        self.become_user(Some(ROOT.to_owned()));
        self
    }

    fn session(&self) -> MutexGuard<'_, Session> {
        lock(&self.session)
    }

    /// Issues a new password for `user`, for a `UserAdd` or `UserChangePassword` request.
    pub fn new_password(&self, user: &str) -> String {
        self.passwords.next(user)
    }

    /// Returns the client's current credentials, without the name of their user.
    pub(super) fn proof(&self) -> Option<Proof> {
        let (proof, _) = self.shown();
        proof
    }

    /// Returns whether the client has a user to authenticate as, even if it has not logged in yet.
    pub fn is_somebody(&self) -> bool {
        self.session().user.is_some()
    }

    /// Returns the client's current credentials (a token or certificate) and the name of their user. Both are `None` if
    /// it has no credentials.
    pub fn shown(&self) -> (Option<Proof>, Option<String>) {
        let session = self.session();
        let proof = if self.certified {
            session.user.clone().map(Proof::Certificate)
        } else {
            session.token.clone().map(Proof::Token)
        };
        let user = if proof.is_some() { session.user.clone() } else { None };
        (proof, user)
    }

    /// Sends a call to `member` and records it in the history. If the member requires a valid auth token, logs in and
    /// retries once.
    pub async fn call(&self, member: Address, call: impl Into<Call>) -> Outcome {
        let call = call.into();
        let outcome = self.call_once(member, call.clone()).await;
        if self.would_pass(member, &outcome).await { self.call_once(member, call).await } else { outcome }
    }

    /// Logs in if `outcome` is an error about a missing or outdated auth token. Returns `true` if that login succeeded,
    /// so that the call is worth retrying.
    pub async fn would_pass(&self, member: Address, outcome: &Outcome) -> bool {
        let (Outcome::Refused { message, .. } | Outcome::Unknown(message)) = outcome else { return false };
        is_token_error(message) && self.log_in(member).await
    }

    /// Logs in at `member` as the client's user, trying that user's recent passwords, and stores the token. Returns
    /// whether it succeeded. An anonymous client, or one with a certificate, sends nothing and returns `false`.
    pub async fn log_in(&self, member: Address) -> bool {
        let Some(user) = self.session().user.clone() else { return false };
        if self.certified || self.cluster.host.now() < self.session().next_login {
            return false;
        }
        for password in self.passwords.possible_passwords(&user) {
            let request = pb::AuthenticateRequest { name: user.clone(), password };
            match self.call_once(member, request.into()).await {
                Outcome::Ok(Reply::Authenticate(reply)) => {
                    let mut session = self.session();
                    // The client may have switched to another user meanwhile.
                    if session.user.as_ref() == Some(&user) {
                        session.token = Some(reply.token);
                    }
                    return true;
                }
                Outcome::Refused { message, .. } if message == Refusal::AuthFailed.to_string() => {}
                Outcome::Refused { .. } | Outcome::Unknown(_) | Outcome::Ok(_) => return false,
            }
        }
        self.session().next_login = self.cluster.host.now() + LOG_IN_PAUSE;
        false
    }

    /// Records an internal request that `member` may make on this client's behalf at any later time, such as the put
    /// behind a `Lock` call. Returns the id of the operation in the history, whose outcome stays unknown.
    pub fn note_done_for(&self, member: Address, call: Call) -> u64 {
        let start = self.cluster.time();
        let (_, user) = self.shown();
        self.cluster.record(|history| {
            let id = history.ops.len() as u64;
            let outcome = Outcome::Unknown(Outcome::NOTE.into());
            let client = self.number;
            history.ops.push(Op { id, client, member, user, start, end: None, call, outcome });
            id
        })
    }

    /// Replaces the request of the operation `note`, recorded by [`Self::note_done_for`], once its exact contents are
    /// known.
    pub(super) fn note_was(&self, note: u64, call: Call) {
        self.cluster.record(|history| {
            if let Some(op) = history.ops.get_mut(note as usize) {
                op.call = call;
            }
        });
    }

    /// Marks the operation `note`, recorded by [`Self::note_done_for`], as one that the member never executed.
    pub fn note_undone(&self, note: u64) {
        let end = self.cluster.time();
        self.cluster.record(|history| {
            if let Some(op) = history.ops.get_mut(note as usize) {
                op.end = Some(end);
                op.outcome = Outcome::Refused { code: 1, message: "it was not needed".into() };
            }
        });
    }

    /// Sends a call to `member` with the client's current credentials, and records it in the history. It neither logs
    /// in nor retries.
    pub async fn call_once(&self, member: Address, call: Call) -> Outcome {
        let pending = self.record_call(member, &call);
        let response = self.await_or_time_out(self.exchange(member, call, self.proof())).await;
        self.record_response(pending, response)
    }

    /// Sends a request that must be rejected, without recording it in the history. Most oracles would treat it as a
    /// change that may have taken effect.
    pub(super) async fn call_unrecorded(&self, member: Address, call: Call) {
        let probe = &self.cluster.probe;
        let client = self.number;
        let name = call.name();
        let response = self.await_or_time_out(self.exchange(member, call, self.proof())).await;
        let error = match response {
            Some(Err(status)) => status.message().to_owned(),
            Some(Ok(_)) | None => String::new(),
        };
        probe.fold(error.as_bytes());
        probe.event(|| Event::Watch { client, text: format!("unrecorded {name} at {member}: {error}") });
        if is_token_error(&error) {
            self.log_in(member).await;
        }
    }

    /// Pipelines keep-alive requests for `leases` on one stream. The history records each renewal as a separate call.
    pub async fn renew_together(&self, member: Address, leases: &[i64]) {
        let mut calls = Vec::with_capacity(leases.len());
        for &id in leases {
            calls.push(self.record_call(member, &pb::LeaseKeepAliveRequest { id }.into()));
        }

        let proof = self.proof();
        let exchange = async {
            let (process, api) = self.travel_to_member(member).await?;
            let mut requests = Vec::with_capacity(leases.len());
            for &id in leases {
                requests.push(self.cluster.note_request(member, &pb::LeaseKeepAliveRequest { id }.into()));
            }
            let arrived = self.cluster.host.now();
            let renewed = self.cluster.host.renew(process, member, api, leases.to_vec(), proof).await;
            for (request, renewed) in requests.into_iter().zip(renewed.iter().flatten()) {
                if let Ok(renewed) = renewed
                    && !self.cluster.net.has_relayed(member, arrived)
                {
                    self.cluster.observer.response(request, &(*renewed).into());
                }
            }
            self.travel(member, CLIENTS).await;
            renewed
        };
        let results = match self.await_or_time_out(exchange).await {
            Some(Ok(results)) => results,
            Some(Err(status)) => vec![Err(status)],
            None => Vec::new(),
        };

        // The renewals beyond the last result are recorded as timeouts.
        let mut responses = results.into_iter().map(|result| result.map(Reply::from));
        for pending in calls {
            self.record_response(pending, responses.next());
        }
    }

    /// Records the start of a call in the history and the trace.
    pub(super) fn record_call(&self, member: Address, call: &Call) -> PendingCall {
        let cluster = &self.cluster;
        let start = cluster.time();
        let (_, user) = self.shown();
        let index = cluster.record(|history| {
            let id = history.ops.len() as u64;
            history.ops.push(Op {
                id,
                client: self.number,
                member,
                user,
                start,
                end: None,
                call: call.clone(),
                outcome: Outcome::Unknown("the run ended".into()),
            });
            id
        });
        cluster.probe.event(|| Event::Call {
            op: index,
            client: self.number,
            member,
            text: format!("{call:?}"),
        });
        PendingCall { index, name: call.name() }
    }

    /// Records the result of a call that [`Self::record_call`] began, and returns its outcome. `response` is `None`
    /// after a timeout.
    pub(super) fn record_response(
        &self,
        PendingCall { index, name }: PendingCall,
        response: Option<Result<Reply, Status>>,
    ) -> Outcome {
        let cluster = &self.cluster;
        let outcome = match response {
            Some(Ok(reply)) => Outcome::Ok(reply),
            // The call may already have written its key to the queue, which it then deletes.
            Some(Err(status))
                if matches!(name, "Lock" | "Campaign")
                    && status.message() == Refusal::TooManyRequests.to_string() =>
            {
                Outcome::Unknown(status.message().into())
            }
            Some(Err(status)) => Outcome::from_status(status.code() as i32, status.message()),
            None => Outcome::Unknown(Outcome::NO_RESPONSE.into()),
        };
        let end = cluster.time();
        match &outcome {
            Outcome::Ok(reply) => cluster.probe.fold(&reply.encode()),
            Outcome::Refused { message, .. } | Outcome::Unknown(message) => {
                cluster.probe.fold(message.as_bytes())
            }
        }
        cluster.probe.outcome(name, &outcome);
        cluster.probe.event(|| Event::Return { op: index, text: format!("{outcome:?}") });
        cluster.record(|history| {
            // The operation is missing if the history has been closed meanwhile.
            if let Some(op) = history.ops.get_mut(index as usize) {
                op.end = Some(end);
                op.outcome = outcome.clone();
            }
        });
        outcome
    }

    pub(crate) async fn await_or_time_out<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.cluster.host.sleep(self.patience) => None,
        }
    }

    /// Delivers a request to `member`, checks the response, and carries it back over the network. Never returns if the
    /// request or the response is lost.
    pub(super) async fn exchange(
        &self,
        member: Address,
        call: Call,
        proof: Option<Proof>,
    ) -> Result<Reply, Status> {
        let (process, api) = self.travel_to_member(member).await?;
        let request = self.cluster.note_request(member, &call);
        let arrived = self.cluster.host.now();
        let visit = Visit::begin(&self.cluster, member, Some(&call), self.wants_leader());
        let api = slow_readers::maybe_slowed(self, api, &call);
        let special = self.special_envelope(proof.as_ref());
        let rpc = Rpc::with_options(|| match &special {
            Some(envelope) => Options::of_envelope(envelope),
            None => Options::of_envelope(&with_proof((), proof.as_ref())),
        });

        let result = if let Some(envelope) = special {
            let (sender, mut parts) = mpsc::channel(1);
            self.cluster.host.open(process, member, api, Opening::Call(call.clone()), envelope, sender);
            match parts.recv().await {
                Some(Ok(Part::Reply(reply))) => Ok(reply),
                Some(Err(status)) => Err(status),
                Some(Ok(_)) | None => Err(connection_reset()),
            }
        } else {
            self.cluster.host.call(process, member, api, call.clone(), proof).await
        };

        rpc.record_response(&result);
        self.check_response(member, visit, &call, result.as_ref());
        if let Ok(reply) = &result
            && !self.cluster.net.has_relayed(member, arrived)
        {
            self.cluster.observer.response(request, reply);
        }
        self.cluster.moments.report_output(member, Output::Answer);
        self.travel(member, CLIENTS).await;
        result
    }

    /// Runs the API oracle on a response at the moment it leaves `member`, and fails the run on a violation.
    fn check_response(
        &self,
        member: Address,
        visit: Option<Visit<H>>,
        call: &Call,
        result: Result<&Reply, &Status>,
    ) {
        let cluster = &self.cluster;
        let Some(visit) = visit else {
            Exemption::EndedProcess.count();
            return;
        };
        let Some(served) = visit.so_far(cluster, Some(call)) else {
            Exemption::EndedProcess.count();
            return;
        };

        let is_go_client = self.metadata == GO_CLIENT;
        if let Some(wrong) =
            redirects::violation(call, is_go_client, &served, visit.time_at_member(), result.err())
        {
            cluster.fail(format!("endpoint/redirect at {}: member {member} {wrong}", cluster.time()));
        }

        let violation = match refusals::wrong(call, served.request_bytes_max, result.err()) {
            Some(wrong) => Some(("api/refusal", wrong)),
            None => served.call(call, result),
        };
        if let Some((rule, wrong)) = violation {
            let at = cluster.time();
            let number = self.number;
            let name = call.name();
            cluster.fail(format!("{rule} at {at}: client {number}'s {name} at member {member}: {wrong}"));
        }
    }

    /// Runs `work` on a member's handle inside that member's process, with the network delays of a request. Returns
    /// `None` if no response arrives.
    pub(super) async fn in_member<F>(
        &self,
        member: Address,
        work: impl FnOnce(SimHandle<H>) -> F,
    ) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let exchange = async {
            let (process, _) = self.travel_to_member(member).await.ok()?;
            let work = work(self.cluster.handle(member)?);
            let done = run_in(&self.cluster.host, process, async move { Ok(work.await) }).await.ok();
            self.travel(member, CLIENTS).await;
            done
        };
        self.await_or_time_out(exchange).await.flatten()
    }

    /// Simulates a request's trip to `member`, and returns the member's process and gRPC services. Fails with
    /// `Unavailable` if the member is down.
    pub(super) async fn travel_to_member(
        &self,
        member: Address,
    ) -> Result<(Process, Api<SimHandle<H>>), Status> {
        self.travel(CLIENTS, member).await;
        let (process, api) =
            self.cluster.api(member).ok_or_else(|| Status::unavailable(Outcome::UNDELIVERED))?;
        match &self.connection {
            Some(connection) => Ok((process, api.over(connection))),
            None => Ok((process, api)),
        }
    }

    /// Waits for one message to cross the link from `from` to `to`. Never returns if the link is cut or drops the
    /// message, unless the client retransmits.
    pub(crate) async fn travel(&self, from: Address, to: Address) {
        loop {
            match self.cluster.net.passage(from, to) {
                Some(delay) => {
                    self.cluster.net.travel(delay).await;
                    return;
                }
                None if self.retransmits => self.cluster.host.sleep(RETRANSMIT_EVERY).await,
                None => std::future::pending().await,
            }
        }
    }
}

/// Returns whether an error message says that the request's auth token is missing, invalid or outdated.
pub fn is_token_error(message: &str) -> bool {
    const TOKEN_ERRORS: [Refusal; 3] =
        [Refusal::UserEmpty, Refusal::InvalidAuthToken, Refusal::AuthOldRevision];
    // Some methods use a prefix other than `etcdserver: `.
    TOKEN_ERRORS
        .iter()
        .any(|refusal| message.contains(refusal.to_string().trim_start_matches("etcdserver: ")))
}
