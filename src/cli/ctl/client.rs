//! The gRPC client that `ctl` commands use to call a cluster. It sends calls round robin to the connected endpoints,
//! waits if none is connected, and retries where etcdctl's client does.
//!
//! - Reads are attempted up to 100 times while the error is `Unavailable`.
//! - Writes are retried only if they can't have reached a server, or if a learner or a member without a leader
//!   rejected them.
//! - If the auth token is no longer valid, the client gets a new one from an endpoint and retries at that endpoint,
//!   because the others may not accept the token.
//! - Requests that keep a lease or a lock alive are hedged: they also go to the next endpoint if one is slow to
//!   respond.
//! - Each failed attempt is logged as one JSON line on standard error.

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use prost::Message;
use tokio::time::Instant;
use tonic::{Code, Request, Status, metadata::AsciiMetadataValue};

use super::{
    globals::Settings,
    log::{self, Logger},
    status::with_grpc_go_code,
};
use crate::{
    cli::{
        fail::{Exit, Failure},
        unary::{self, Unary},
    },
    error::Refusal,
    membership::majority,
    server::{
        api::redirect,
        net::{Picked, Pool, Reach, is_transport, is_unsent, without_scheme},
    },
    sync::{Mutex, lock},
    wire::etcdserverpb as pb,
};

/// The maximum number of attempts for one call.
const TRIES_MAX: u32 = 100;
/// The pause before a call is retried, taken once per round of attempts or after a request could not be sent.
const TRY_PAUSE: Duration = Duration::from_millis(25);
/// How long a hedged request waits for a response before it is also sent to the next endpoint. Several such delays fit
/// into the shortest TTL of a lease.
const HEDGE_DELAY: Duration = Duration::from_millis(250);
/// The errors with which a server rejects an invalid or outdated auth token. The client then logs in again.
const STALE_TOKEN: [Refusal; 2] = [Refusal::InvalidAuthToken, Refusal::AuthOldRevision];

/// Whether a call may be retried after a server may have received it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The request is a read or is otherwise safe to repeat, so it is retried after an `Unavailable` error.
    Repeatable,
    /// The request is a write that must not be applied twice, so it is retried only if it can't have taken effect.
    Once,
}

/// Why a call failed.
#[derive(Clone, Debug)]
pub enum CallError {
    /// The call's timeout expired.
    Deadline,
    /// The server returned this gRPC error, or the connection failed with it.
    Status(Status),
}

impl CallError {
    /// Returns the gRPC status code of the error.
    pub fn code(&self) -> Code {
        match self {
            Self::Deadline => Code::DeadlineExceeded,
            Self::Status(status) => status.code(),
        }
    }

    /// Returns whether the server rejected the call with the etcd error `refusal`, judging by the error message.
    pub fn is_refusal(&self, refusal: Refusal) -> bool {
        matches!(self, Self::Status(status) if Refusal::of_text(status.message()) == Some(refusal))
    }

    /// Whether the request or its response was larger than the server or this client allows.
    pub fn is_too_large(&self) -> bool {
        let Self::Status(status) = self else { return false };
        match status.code() {
            // The limits on the size of a message: gRPC's own, and tonic's.
            Code::ResourceExhausted => status.message().contains("larger than max"),
            Code::OutOfRange => status.message().contains("message length too large"),
            _ => self.is_refusal(Refusal::RequestTooLarge),
        }
    }
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        let status = with_grpc_go_code(status);
        match status.code() {
            Code::DeadlineExceeded => Self::Deadline,
            // This is tonic's error when the deadline that was sent along has passed.
            Code::Cancelled if status.message() == "Timeout expired" => Self::Deadline,
            // etcd's Lock and Election services drop the error code, so recover it from the message.
            Code::Unknown => match Refusal::of_text(status.message()) {
                Some(refusal) => Self::Status(Status::from(refusal)),
                None => Self::Status(status),
            },
            _ => Self::Status(status),
        }
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deadline => f.write_str("context deadline exceeded"),
            Self::Status(status) if status.message().starts_with("etcdserver: ") => {
                f.write_str(status.message())
            }
            Self::Status(status) => f.write_str(&rpc_text(status.code(), status.message())),
        }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        Self::new(Exit::Error, error.to_string())
    }
}

/// Formats a gRPC error the way grpc-go does.
fn rpc_text(code: Code, message: &str) -> String {
    let code = match code {
        Code::Cancelled => "Canceled".into(),
        Code::Ok => "OK".into(),
        other => format!("{other:?}"),
    };
    format!("rpc error: code = {code} desc = {message}")
}

/// Why one attempt of a call failed.
struct FailedAttempt {
    error: CallError,
    /// Whether the request is known not to have reached a server.
    unsent: bool,
}

/// A gRPC client for one or more etcd endpoints, with load balancing, retries and authentication. Clones share the
/// connections and the auth token.
#[derive(Clone)]
pub struct Client {
    pool: Arc<Pool>,
    settings: Arc<Settings>,
    login: Arc<Mutex<Login>>,
    logger: Logger,
    decoded_bytes_max: usize,
}

/// The auth token that the client got by logging in, if any.
#[derive(Default)]
struct Login {
    token: Option<AsciiMetadataValue>,
    /// Whether a connection has broken since the token was issued, in which case the server may no longer know the
    /// token.
    maybe_stale: bool,
}

impl Client {
    /// Creates a client that connects to all endpoints in the background, without authenticating. Must be called inside
    /// a Tokio runtime.
    pub fn open(settings: &Settings, logger: Logger) -> Self {
        Self::on_pool(Pool::open(settings.reach()), settings, logger)
    }

    /// Creates a client that calls only `endpoint`, even if that member is still starting up.
    pub fn open_eager(settings: &Settings, endpoint: &str, logger: Logger) -> Self {
        let pool = Pool::open_eager(Reach { endpoints: vec![endpoint.into()], ..settings.reach() });
        Self::on_pool(pool, settings, logger)
    }

    fn on_pool(pool: Arc<Pool>, settings: &Settings, logger: Logger) -> Self {
        let settings = Arc::new(settings.clone());
        Self { pool, settings, login: Arc::default(), logger, decoded_bytes_max: usize::MAX }
    }

    /// Creates a client like [`Self::open`], and authenticates if `settings` has a user.
    pub async fn connect(settings: &Settings, logger: Logger) -> Result<Self, Failure> {
        let client = Self::open(settings, logger);
        client.log_in().await.map_err(|error| Failure::new(Exit::BadConnection, error.to_string()))?;
        Ok(client)
    }

    /// Returns a client that calls only `endpoint` and shares this client's auth token.
    pub fn for_endpoint(&self, endpoint: &str) -> Self {
        let reach = Reach { endpoints: vec![endpoint.into()], ..self.pool.reach().clone() };
        Self { pool: Pool::open(reach), ..self.clone() }
    }

    /// Like [`Self::for_endpoint`], but the client also calls a member that accepts connections and is still starting
    /// up.
    pub fn for_endpoint_eager(&self, endpoint: &str) -> Self {
        let reach = Reach { endpoints: vec![endpoint.into()], ..self.pool.reach().clone() };
        Self { pool: Pool::open_eager(reach), ..self.clone() }
    }

    /// Returns a client for the same endpoints that opens its own connections and shares this client's auth token.
    pub fn with_own_pool(&self) -> Self {
        Self { pool: Pool::open(self.pool.reach().clone()), ..self.clone() }
    }

    /// Sets the logger under which this client logs failed attempts.
    pub fn with_logger(self, logger: Logger) -> Self {
        Self { logger, ..self }
    }

    /// Limits unary responses to `bytes`. A call with a larger response fails before the response is fully received.
    pub fn decoding_at_most(self, bytes: usize) -> Self {
        Self { decoded_bytes_max: bytes, ..self }
    }

    /// Fetches an auth token if a user is set. If authentication is disabled on the server, succeeds without a token.
    pub async fn log_in(&self) -> Result<(), CallError> {
        self.log_in_at(None).await
    }

    /// Like [`Self::log_in`], but sends the first attempt to the endpoint `first`, if given.
    async fn log_in_at(&self, first: Option<Picked>) -> Result<(), CallError> {
        let Some((name, password)) = self.settings.user.clone() else { return Ok(()) };
        let request = pb::AuthenticateRequest { name, password };
        let deadline = Some(Instant::now() + self.pool.reach().dial_timeout);
        let message = request.encode_to_vec().into();
        let path = pb::AuthenticateRequest::PATH;
        let result = self.call_with_retries(deadline, Retry::Once, path, &message, &mut 0, first).await;
        let token = match result {
            Ok(encoded) => {
                let response: pb::AuthenticateResponse = decode_response(encoded)?;
                AsciiMetadataValue::try_from(response.token).ok()
            }
            Err(error) if error.is_refusal(Refusal::AuthNotEnabled) => None,
            Err(error) => return Err(error),
        };
        *lock(&self.login) = Login { token, maybe_stale: false };
        Ok(())
    }

    /// Waits until an endpoint is connected, and returns the next channel in round-robin order.
    pub async fn pick(&self) -> Picked {
        self.pool.pick().await
    }

    /// Returns the last connection error if no endpoint is connected. Returns `None` if an endpoint is connected, or if
    /// no connection attempt has failed yet.
    pub fn connection_error(&self) -> Option<String> {
        let error = self.pool.last_error();
        if error.is_empty() {
            return None;
        }
        let is_connected = self.pick().now_or_never().is_some();
        if is_connected { None } else { Some(error) }
    }

    /// Marks a picked channel as broken, so that it is opened again before its next use.
    pub fn mark_broken(&self, picked: &Picked) {
        lock(&self.login).maybe_stale = true;
        self.pool.broken(picked);
    }

    /// Converts the error `status` of a call on the channel `picked` to a [`CallError`], and marks the channel as
    /// broken if its connection failed.
    pub fn handle_failure(&self, picked: &Picked, status: Status) -> CallError {
        let transport = is_transport(&status);
        if transport {
            self.mark_broken(picked);
        }
        match CallError::from(status) {
            // tonic has several codes for a broken connection; grpc-go reports all of them as `Unavailable`.
            CallError::Status(status) if transport => Status::unavailable(status.message()).into(),
            error => error,
        }
    }

    /// Wraps `message` in a gRPC request whose metadata holds the client API version and the auth token.
    pub fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        metadata.insert("client-api-version", AsciiMetadataValue::from_static("3.5"));
        if let Some(token) = &self.settings.token {
            metadata.insert("token", token.clone());
        }
        if let Some(token) = lock(&self.login).token.clone() {
            metadata.insert("token", token);
        }
        request
    }

    /// Like [`Self::request`], for opening a stream on `picked`. Streams are not retried, so if the auth token may be
    /// from another endpoint or predates a broken connection, this first logs in at `picked`. etcd's client logs in
    /// before every stream.
    pub async fn stream_request<M>(&self, picked: &Picked, message: M) -> Request<M> {
        if self.pool.reach().endpoints.len() > 1 || lock(&self.login).maybe_stale {
            // If the login fails, the stream fails too and reports the reason.
            let _ = self.log_in_at(Some(picked.clone())).await;
        }
        self.request(message)
    }

    /// Sends a unary request, and retries it where that is safe until `timeout` expires. `None` means no timeout.
    pub async fn call<M: Unary>(
        &self,
        timeout: Option<Duration>,
        retry: Retry,
        message: M,
    ) -> Result<M::Response, CallError> {
        let response = self.call_encoded(timeout, retry, M::PATH, message.encode_to_vec().into()).await?;
        decode_response(response)
    }

    /// Runs `attempt` at one more endpoint every `HEDGE_DELAY`, and returns the first result that is not a transient
    /// error. A slow attempt keeps running alongside the later ones, so neither a frozen member nor a slow cluster
    /// needs a timeout. Each endpoint has at most one attempt in flight.
    pub async fn hedged<T>(
        &self,
        attempt: impl AsyncFn(Picked) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        let attempt_with_login = async |picked: Picked| match attempt(picked.clone()).await {
            Err(error) if self.is_stale(&error) => {
                self.log_in_at(Some(picked.clone())).await?;
                attempt(picked).await
            }
            result => result,
        };
        let mut attempts = FuturesUnordered::new();
        let mut busy = Vec::new();
        let mut due = None;
        loop {
            let next = async {
                if let Some(due) = due {
                    tokio::time::sleep_until(due).await;
                }
                self.pool.pick_except(&busy).await
            };
            tokio::select! {
                biased;
                Some((index, result)) = attempts.next() => match result {
                    Err(error) if self.is_transient(&error) => busy.retain(|other| *other != index),
                    result => return result,
                },
                picked = next => {
                    let index = picked.index;
                    busy.push(index);
                    attempts.push(attempt_with_login(picked).map(move |result| (index, result)));
                    due = Some(Instant::now() + HEDGE_DELAY);
                }
            }
        }
    }

    /// Returns whether `error` is temporary or specific to one endpoint, so that another attempt of a hedged request
    /// may succeed.
    fn is_transient(&self, error: &CallError) -> bool {
        if error.is_refusal(Refusal::NotSupportedForLearner) {
            return self.pool.reach().endpoints.len() > 1;
        }
        matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled)
            || error.is_refusal(Refusal::TooManyRequests)
            || (error.is_refusal(Refusal::AuthOldRevision) && self.settings.user.is_some())
    }

    /// Sends a unary request to one endpoint after another until one responds (see [`Self::hedged`]). The request may
    /// be applied more than once, even after this method has returned.
    pub async fn call_hedged<M: Unary>(&self, message: M) -> Result<M::Response, CallError> {
        self.hedged(async |picked| self.call_at(picked, &message).await).await
    }

    /// Makes one attempt of a call at `picked`, without a timeout.
    pub async fn call_at<M: Unary>(&self, picked: Picked, message: &M) -> Result<M::Response, CallError> {
        match self.attempt(None, M::PATH, message.encode_to_vec().into(), Some(picked)).await {
            Ok(response) => decode_response(response),
            Err(FailedAttempt { error, .. }) => {
                self.log_failure(0, &error);
                Err(error)
            }
        }
    }

    async fn call_encoded(
        &self,
        timeout: Option<Duration>,
        retry: Retry,
        path: &'static str,
        message: Bytes,
    ) -> Result<Bytes, CallError> {
        let (request_max, response_max) = self.settings.bytes_max;
        self.check_size("trying to send", &message, request_max)?;

        let deadline = timeout.map(|timeout| Instant::now() + timeout);
        let mut attempt = 0;
        let mut issuer = None;
        loop {
            let result =
                self.call_with_retries(deadline, retry, path, &message, &mut attempt, issuer.take()).await;
            match result {
                Err(error) if self.is_stale(&error) && attempt < TRIES_MAX => {
                    // The retry goes to the endpoint that issues the new token, because the others may not accept it.
                    issuer = self.pick().now_or_never();
                    self.log_in_at(issuer.clone()).await?;
                    self.back_off(attempt).await;
                }
                Ok(response) => {
                    self.check_size("grpc: received", &response, response_max)?;
                    return Ok(response);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Logs and returns an error if `message` has more than `max` bytes. The error's text begins with `what`.
    fn check_size(&self, what: &str, message: &Bytes, max: usize) -> Result<(), CallError> {
        if message.len() <= max {
            return Ok(());
        }
        let text = format!("{what} message larger than max ({} vs. {max})", message.len());
        let error = CallError::Status(Status::resource_exhausted(text));
        self.log_failure(0, &error);
        Err(error)
    }

    /// Returns whether `error` means that the auth token is missing or outdated, so that logging in again may fix it.
    pub fn is_stale(&self, error: &CallError) -> bool {
        // Authorization may have been turned on since this client asked for a token.
        let nameless = self.settings.user.is_some() && error.is_refusal(Refusal::UserEmpty);
        let stale = nameless || STALE_TOKEN.iter().any(|refusal| error.is_refusal(*refusal));
        // A token that the user gave can't be renewed.
        stale && self.settings.token.is_none()
    }

    /// Sends the encoded request until it succeeds, or fails with an error after which a retry is useless or unsafe.
    /// `attempt` counts the failed attempts. The first attempt goes to the endpoint `first`, if given.
    async fn call_with_retries(
        &self,
        deadline: Option<Instant>,
        retry: Retry,
        path: &'static str,
        message: &Bytes,
        attempt: &mut u32,
        mut first: Option<Picked>,
    ) -> Result<Bytes, CallError> {
        loop {
            let error = match self.attempt(deadline, path, message.clone(), first.take()).await {
                Ok(response) => return Ok(response),
                // No server has seen the request, so even a write is safe to send again.
                Err(FailedAttempt { error, unsent: true }) if error.code() == Code::Unavailable => {
                    tokio::time::sleep(TRY_PAUSE).await;
                    continue;
                }
                Err(FailedAttempt { error, .. }) => error,
            };
            self.log_failure(*attempt, &error);
            *attempt += 1;

            // Another endpoint may be a voter.
            let reached_learner =
                self.pool.reach().endpoints.len() > 1 && error.is_refusal(Refusal::NotSupportedForLearner);
            let is_redirected =
                matches!(&error, CallError::Status(status) if status.message() == redirect::TEXT);
            let may_repeat = retry == Retry::Repeatable && error.code() == Code::Unavailable;
            let should_retry = reached_learner || is_redirected || may_repeat;
            if !should_retry || *attempt >= TRIES_MAX {
                return Err(error);
            }
            self.back_off(*attempt).await;
        }
    }

    /// Sleeps for `TRY_PAUSE` after each round of attempts, as etcd's client does. A round has as many attempts as a
    /// majority of the endpoints.
    async fn back_off(&self, attempt: u32) {
        let quorum = majority(self.pool.reach().endpoints.len()) as u32;
        if attempt.is_multiple_of(quorum) {
            tokio::time::sleep(TRY_PAUSE).await;
        }
    }

    /// Makes one attempt of a call on `picked`, or on the next connected channel.
    async fn attempt(
        &self,
        deadline: Option<Instant>,
        path: &'static str,
        message: Bytes,
        picked: Option<Picked>,
    ) -> Result<Bytes, FailedAttempt> {
        let mut request = self.request(message);
        if self.pool.reach().endpoints.len() > 1 {
            request.metadata_mut().insert(redirect::ACCEPTED_KEY, AsciiMetadataValue::from_static("true"));
        }
        if let Some(deadline) = deadline {
            request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        }
        let call = async {
            let picked = match picked {
                Some(picked) => picked,
                None => self.pick().await,
            };
            let result = unary::call(picked.channel.clone(), path, request, self.decoded_bytes_max).await;
            result.map_err(|status| {
                let unsent = is_unsent(&status);
                FailedAttempt { error: self.handle_failure(&picked, status), unsent }
            })
        };
        match deadline {
            Some(deadline) => match tokio::time::timeout_at(deadline, call).await {
                Ok(result) => result,
                Err(_) => Err(FailedAttempt { error: CallError::Deadline, unsent: false }),
            },
            None => call.await,
        }
    }

    /// Logs a failed attempt of a call to standard error, in the format of etcd's client.
    pub fn log_failure(&self, attempt: u32, error: &CallError) {
        let text = match error {
            CallError::Status(status) => rpc_text(status.code(), status.message()),
            CallError::Deadline => match self.pool.last_error().as_str() {
                "" => rpc_text(Code::DeadlineExceeded, "context deadline exceeded"),
                error => rpc_text(
                    Code::DeadlineExceeded,
                    &format!(
                        "latest balancer error: last connection error: connection error: desc = \"{error}\""
                    ),
                ),
            },
        };
        log::call_failed(self.logger, without_scheme(&self.pool.reach().endpoints[0]), attempt, &text);
    }
}

fn decode_response<A: Message + Default>(response: Bytes) -> Result<A, CallError> {
    A::decode(response).map_err(|error| Status::internal(error.to_string()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_formatted_as_in_etcdctl() {
        let text = |status: Status| CallError::from(status).to_string();
        assert_eq!(
            text(Status::not_found("etcdserver: requested lease not found")),
            "etcdserver: requested lease not found"
        );
        assert_eq!(text(Status::unavailable("gone")), "rpc error: code = Unavailable desc = gone");
        let denied = CallError::from(Status::unknown("etcdserver: permission denied"));
        assert_eq!(denied.code(), Code::PermissionDenied);
        assert_eq!(text(Status::cancelled("so")), "rpc error: code = Canceled desc = so");
        assert_eq!(text(Status::cancelled("Timeout expired")), "context deadline exceeded");
        assert_eq!(text(Status::deadline_exceeded("x")), "context deadline exceeded");
    }
}
