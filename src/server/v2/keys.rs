//! The handler for `/v2/keys`. It parses the request's form into a v2 store request, checks the permission, and encodes
//! the resulting event as the response, or streams events for a watch.

use axum::body::Body;
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _};
use hyper::{Method, Response, StatusCode, header};
use tokio::{task::spawn_blocking, time::Instant};

use super::{
    Api, HIDDEN_FIELD, HIDDEN_HEADER,
    auth::Permit,
    call::Call,
    failure::{Failure, Outcome},
    form::{self, Form},
    json::{self, JSON},
    memory::{chunks, paced},
};
use crate::{
    error::Refusal,
    go,
    runtime::Runtime,
    server::{
        api::{Connection, V2Error},
        net::responses::{response_with, unbuffered},
    },
    v2::{self, Action, ErrorCode, Event, KEYS, Node, Timestamp},
};

/// The maximum size, in bytes, of a response that is encoded directly in the async task. A larger one is encoded on a
/// blocking thread.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// Estimates the length in bytes of the JSON for `node`, including its children.
fn estimate_json_bytes(node: &Node) -> usize {
    64 + node.key.len()
        + node.value.as_ref().map_or(0, String::len)
        + node.nodes.iter().map(estimate_json_bytes).sum::<usize>()
}

fn encode_event_line(event: Event) -> Bytes {
    json::line(&event).into_bytes().into_boxed_slice().into()
}

/// A request to `/v2/keys`, as parsed from its form.
struct KeysRequest {
    request: v2::Request,
    /// The value of the field `noValueOnSuccess`.
    omits_nodes: bool,
}

/// The result of a request to `/v2/keys`, with its event encoded as JSON.
struct EncodedResult {
    status: StatusCode,
    /// The index of the v2 store.
    etcd_index: u64,
    text: Bytes,
}

impl<R: Runtime> Api<R> {
    pub(super) async fn keys(&self, call: &Call, key: &str, body: Body) -> Outcome {
        let started = Instant::now();
        let form = read_form(call, body).await?;
        let KeysRequest { mut request, omits_nodes } =
            parse_keys_request(&call.head.method, key, &form, self.host.store.now())?;
        drop(form);

        let permit = self.require_access(call, key, request.recursive).await?;
        if request.hidden && self.require_root(call).await.is_err() {
            request.hidden = false;
        }
        let method = if request.quorum { "QGET" } else { call.head.method.as_str() };
        if request.wait || !call.is_read() {
            self.reserve_result(call, &request).await;
        }

        let outcome = if request.wait {
            self.serve_watch(request, permit, call.connection().clone()).await
        } else {
            self.metrics.received.with_label_values(&[method]).inc();
            let outcome = self.execute(call, request, omits_nodes).await;
            if outcome.is_ok() {
                self.metrics.seconds.with_label_values(&[method]).observe(started.elapsed().as_secs_f64());
            }
            outcome
        };
        if let Err(failure) = &outcome {
            self.metrics.failed.with_label_values(&[method, failure.status().as_str()]).inc();
        }
        outcome
    }

    async fn execute(&self, call: &Call, request: v2::Request, omits_nodes: bool) -> Outcome {
        // Nobody closes the semaphore.
        let _slot = call.connection().slots().acquire().await;
        let lists_hidden = request.hidden;
        let connection = call.connection();
        let EncodedResult { status, etcd_index, text } = if call.is_read() {
            self.read(request, connection).await?
        } else {
            self.write(request, omits_nodes, connection).await?
        };

        let response = response_with(status, JSON, "").map(|_| text);
        let mut response = paced(response, &self.host.budget, connection);
        if lists_hidden {
            response.headers_mut().insert(HIDDEN_HEADER, header::HeaderValue::from_static("true"));
        }
        Ok(self.with_indexes(response, etcd_index))
    }

    async fn write(
        &self,
        request: v2::Request,
        omits_nodes: bool,
        connection: &Connection,
    ) -> Result<EncodedResult, Failure> {
        let event = self.host.store.request(request).await.map_err(failure)?;
        let mut event = for_client(event);
        let status = if event.is_created() { StatusCode::CREATED } else { StatusCode::OK };
        let writes = [Action::Set, Action::CompareAndSwap, Action::Create, Action::Update];
        if omits_nodes && writes.contains(&event.action) {
            event.node = None;
            event.prev_node = None;
        }
        let etcd_index = event.etcd_index;
        let text = self.encode_metered(event, connection).await?;
        Ok(EncodedResult { status, etcd_index, text })
    }

    async fn encode_metered(&self, event: Event, connection: &Connection) -> Result<Bytes, Refusal> {
        let budget = self.host.budget.clone();
        let connection = connection.clone();
        let is_long = event.bytes() > INLINE_BYTES_MAX;
        let encode = move || budget.hold(&connection, encode_event_line(event));
        if is_long { spawn_blocking(encode).await.map_err(|_| Refusal::Stopped) } else { Ok(encode()) }
    }

    /// Executes a read. If the memory budget cannot hold the response, discards it, waits for enough memory, and
    /// repeats the read.
    async fn read(&self, request: v2::Request, connection: &Connection) -> Result<EncodedResult, Failure> {
        let mut permit = None;
        let mut listing_guard = None;
        loop {
            if listing_guard.is_none() && self.host.store.result_bytes(&request) > INLINE_BYTES_MAX {
                listing_guard = Some(self.listing.lock().await);
            }
            let event = self.host.store.request(request.clone()).await.map_err(failure)?;
            let etcd_index = event.etcd_index;
            let is_long =
                event.node.as_ref().is_some_and(|node| estimate_json_bytes(node) > INLINE_BYTES_MAX);
            if is_long && listing_guard.is_none() {
                listing_guard = self.listing.try_lock().ok();
                if listing_guard.is_none() {
                    // The listing must not take memory while this waits for the lock, so it is read again afterwards.
                    drop(event);
                    listing_guard = Some(self.listing.lock().await);
                    continue;
                }
            }

            let budget = self.host.budget.clone();
            let client = connection.clone();
            let reserved = permit.take();
            let encode = move || {
                let text = encode_event_line(for_client(event));
                budget.interned.hold(text, |bytes| {
                    reserved.or_else(|| budget.plans.try_acquire(&client, bytes)).ok_or(bytes)
                })
            };
            let held =
                if is_long { spawn_blocking(encode).await.map_err(|_| Refusal::Stopped)? } else { encode() };

            // The lock is released before any wait for memory.
            listing_guard = None;
            match held {
                Ok(text) => return Ok(EncodedResult { status: StatusCode::OK, etcd_index, text }),
                Err(bytes) => permit = Some(self.host.budget.plans.acquire("", connection, bytes).await),
            }
        }
    }

    /// Serves a v2 watch (`wait=true`): sends the response headers immediately, and then each event as it occurs.
    ///
    /// The permission is checked again before each event, and the body ends if the client has lost it. A client that
    /// disconnects drops the body, which cancels the watch.
    async fn serve_watch(&self, request: v2::Request, permit: Permit, connection: Connection) -> Outcome {
        self.metrics.watch_requests.inc();
        let watch = self.host.store.watch(request).await.map_err(failure)?;
        let mut stopping = self.host.stopping.clone();
        let stopped = async move { stopping.wait_for(|stopping| *stopping).await.is_ok() };
        let store = self.host.store.clone();
        let budget = self.host.budget.clone();
        let mut events = watch.events.fuse();
        // Encode an event from the store's history now, while the request still holds its memory reservation.
        let mut next = match events.next().now_or_never().flatten() {
            Some(event) => Some(self.encode_metered(for_client(event), &connection).await?),
            None => None,
        };
        let lines = async_stream::stream! {
            loop {
                if next.is_none() {
                    next = events
                        .next()
                        .await
                        .map(|event| budget.hold(&connection, encode_event_line(for_client(event))));
                }
                let Some(text) = next.take() else { return };
                if !permit.is_still_valid(&*store).await.unwrap_or(false) {
                    return;
                }
                for await chunk in chunks(text, &budget, &connection) {
                    yield chunk;
                }
            }
        };
        let response =
            response_with(StatusCode::OK, JSON, "").map(|_| Body::from_stream(lines.take_until(stopped)));
        Ok(self.with_indexes(unbuffered(response), watch.start_index))
    }

    fn with_indexes(&self, mut response: Response<Body>, etcd_index: u64) -> Response<Body> {
        let now = self.host.store.v2_header();
        let numbers =
            [("x-etcd-index", etcd_index), ("x-raft-index", now.raft_index), ("x-raft-term", now.raft_term)];
        for (name, number) in numbers {
            response.headers_mut().insert(name, number.into());
        }
        response
    }
}

/// Parses the form fields of a request's body and URL query. A field in the body takes precedence over one in the
/// query.
async fn read_form(call: &Call, body: Body) -> Result<Form, Failure> {
    let mut form = Form::default();
    if [Method::PUT, Method::POST].contains(&call.head.method) {
        let body = call.read(body, form::BODY_BYTES_MAX, invalid_form).await?;
        let content_type = String::from_utf8_lossy(call.header(header::CONTENT_TYPE));
        if form::is_form(&content_type).map_err(invalid_form)? {
            form.add(&body).map_err(invalid_form)?;
        }
    }
    let query = call.head.uri.query().unwrap_or_default();
    form.add(query.as_bytes()).map_err(invalid_form)?;
    Ok(form)
}

fn invalid_form(cause: String) -> Failure {
    Failure::coded(ErrorCode::INVALID_FORM, cause)
}

fn invalid_value(code: ErrorCode, name: &str) -> Failure {
    Failure::coded(code, format!("invalid value for {name}"))
}

/// Parses the field `name` as a number, if it is present. A malformed one fails with `code`.
fn parse_number(form: &Form, name: &str, code: ErrorCode) -> Result<Option<u64>, Failure> {
    let Some(text) = form.get(name) else { return Ok(None) };
    go::unsigned(text, 10).map(Some).map_err(|_| invalid_value(code, &format!("{name:?}")))
}

/// Parses the field `name` as a boolean that is false by default.
fn parse_flag(form: &Form, name: &str) -> Result<bool, Failure> {
    let Some(text) = form.get(name) else { return Ok(false) };
    go::parse_bool(text).map_err(|_| invalid_value(ErrorCode::INVALID_FIELD, &format!("{name:?}")))
}

/// Parses the field `name` as a boolean, if it is present. Unlike that of [`parse_flag`], the error does not
/// quote the name.
fn parse_optional_flag(form: &Form, name: &str) -> Result<Option<bool>, Failure> {
    let Some(text) = form.get(name) else { return Ok(None) };
    go::parse_bool(text).map(Some).map_err(|_| invalid_value(ErrorCode::INVALID_FIELD, name))
}

/// Builds the v2 store request for `key` from the form's fields, validating them in etcd's order.
fn parse_keys_request(
    method: &Method,
    key: &str,
    form: &Form,
    now: Timestamp,
) -> Result<KeysRequest, Failure> {
    let kind = match *method {
        Method::PUT => v2::Method::Put,
        Method::POST => v2::Method::Post,
        Method::DELETE => v2::Method::Delete,
        _ => v2::Method::Get,
    };
    let mut request = v2::Request::new(kind, format!("{KEYS}{}", key.trim_end_matches('/')));
    request.prev_index = parse_number(form, "prevIndex", ErrorCode::INDEX_NAN)?.unwrap_or(0);
    request.since = parse_number(form, "waitIndex", ErrorCode::INDEX_NAN)?.unwrap_or(0);
    request.recursive = parse_flag(form, "recursive")?;
    request.sorted = parse_flag(form, "sorted")?;
    let wait = parse_flag(form, "wait")?;
    request.dir = parse_flag(form, "dir")?;
    request.quorum = parse_flag(form, "quorum")? && method == Method::GET;
    request.stream = parse_flag(form, "stream")?;
    request.hidden = form.get(HIDDEN_FIELD) == Some("true") && method == Method::GET;
    if wait && method != Method::GET {
        return Err(Failure::coded(ErrorCode::INVALID_FIELD, r#""wait" can only be used with GET requests"#));
    }
    request.wait = wait && !request.quorum;

    if form.get("prevValue") == Some("") {
        return Err(Failure::coded(ErrorCode::PREV_VALUE_REQUIRED, r#""prevValue" cannot be empty"#));
    }
    request.prev_value = form.get("prevValue").unwrap_or_default().to_owned();
    request.value = form.get("value").unwrap_or_default().to_owned();
    let omits_nodes = parse_flag(form, "noValueOnSuccess")?;

    let ttl = if form.get("ttl") == Some("") { None } else { parse_number(form, "ttl", ErrorCode::TTL_NAN)? };
    request.expiration = ttl.and_then(|seconds| expiration(now, seconds));
    request.prev_exist = parse_optional_flag(form, "prevExist")?;
    request.refresh = parse_optional_flag(form, "refresh")?.unwrap_or(false);
    if request.refresh && !request.value.is_empty() {
        return Err(Failure::coded(ErrorCode::REFRESH_VALUE, "A value was provided on a refresh"));
    }
    if request.refresh && ttl.is_none() {
        return Err(Failure::coded(ErrorCode::REFRESH_TTL_REQUIRED, "No TTL value set"));
    }
    Ok(KeysRequest { request, omits_nodes })
}

/// Returns the time at which a TTL of `seconds` expires. Returns `None` if that is after the year 2262, the limit of a
/// `Timestamp`; the key then never expires.
fn expiration(now: Timestamp, seconds: u64) -> Option<Timestamp> {
    let nanos = i64::try_from(seconds).ok()?.checked_mul(1_000_000_000)?;
    now.0.checked_add(nanos).map(Timestamp)
}

/// Converts a store event into the form that clients see, by stripping the store's internal prefix from every key and
/// clearing the `refresh` flag.
fn for_client(mut event: Event) -> Event {
    fn trim_node(node: &mut Node) {
        strip_store_prefix(&mut node.key);
        node.nodes.iter_mut().for_each(trim_node);
    }
    event.node.iter_mut().chain(&mut event.prev_node).for_each(trim_node);
    event.refresh = false;
    event
}

fn failure(mut error: V2Error) -> Failure {
    if let V2Error::Store(error) = &mut error {
        strip_store_prefix(&mut error.cause);
    }
    error.into()
}

fn strip_store_prefix(path: &mut String) {
    if path.starts_with(KEYS) {
        path.replace_range(..KEYS.len(), "");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_never_wraps_around() {
        let now = Timestamp(1_800_000_000_000_000_000);
        assert_eq!(expiration(now, 0), Some(now));
        assert_eq!(expiration(now, 7_000_000_000), Some(Timestamp(8_800_000_000_000_000_000)));
        for seconds in [8_000_000_000, 18_446_744_074, u64::MAX] {
            assert_eq!(expiration(now, seconds), None, "{seconds}");
        }
    }
}
