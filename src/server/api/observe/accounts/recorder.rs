//! Transfers each request's recorded usage into the member's usage statistics (`UsageStats`). The router does this when
//! the handler returns; for a streamed response, a wrapper around the body continues as frames are sent.
#![allow(clippy::disallowed_types, reason = "under madsim, tokio's Instant is std's on a simulated clock")]

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
    task::{Poll, ready},
};

use hyper::{HeaderMap, header::USER_AGENT};
use tokio::time::Instant;
use tonic::{Code, body::Body};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{
    book::{SLOW_MAX, UsageStats},
    caller::{Caller, truncate_name},
    counts::Counts,
    slow::Slow,
};
use crate::{
    server::api::{
        client::Client,
        observe::{
            tap::{Polled, Tap},
            usage::RequestUsage,
        },
    },
    sync::{Mutex, lock},
    watch::StreamId,
};

/// One connection's handle to the member's usage statistics. It caches the identity of the connection's client.
#[derive(Debug)]
pub(in crate::server::api) struct ConnectionUsage {
    stats: Arc<UsageStats>,
    remote: Option<SocketAddr>,
    /// The `User-Agent` header of the connection's first request.
    agent: OnceLock<String>,
    last: Mutex<LastRequest>,
}

/// The credentials hash and the resolved caller of a connection's previous request.
#[derive(Debug, Default)]
struct LastRequest {
    credentials: Option<u64>,
    caller: Option<Arc<Caller>>,
}

impl ConnectionUsage {
    pub fn new(stats: Arc<UsageStats>, remote: Option<SocketAddr>) -> Arc<Self> {
        Arc::new(Self { stats, remote, agent: OnceLock::new(), last: Mutex::default() })
    }

    pub fn usage_stats(&self) -> Arc<UsageStats> {
        Arc::clone(&self.stats)
    }

    /// Starts usage accounting for a request on this connection.
    pub fn open(self: &Arc<Self>, headers: &HeaderMap, client: Client) -> UsageRecorder {
        self.agent.get_or_init(|| match headers.get(USER_AGENT) {
            Some(agent) => truncate_name(&String::from_utf8_lossy(agent.as_bytes())),
            None => String::new(),
        });
        UsageRecorder { connection_usage: Arc::clone(self), client }
    }

    /// Calls `with` on the caller that a request is attributed to. A request that fails before its user is resolved,
    /// such as on a quota or without a quorum, is attributed to the previous request's user if the credentials match.
    fn with_caller<T>(&self, usage: &RequestUsage, with: impl FnOnce(&Arc<Caller>) -> T) -> T {
        let mut last = lock(&self.last);
        let user = usage.user.as_str();
        let user_id = xxh3_64(user.as_bytes());

        let inherits_user = user.is_empty() && last.credentials == usage.credentials;
        if !inherits_user && last.caller.as_ref().is_some_and(|caller| caller.user_id != user_id) {
            last.caller = None;
        }
        last.credentials = usage.credentials;

        with(last.caller.get_or_insert_with(|| self.new_caller(user, user_id)))
    }

    /// Creates the identity of `user` on this connection. `user_id` is the hash of the user's name.
    fn new_caller(&self, user: &str, user_id: u64) -> Arc<Caller> {
        let host = match self.remote {
            Some(remote) => remote.ip().to_canonical().to_string(),
            None => "unix".into(),
        };
        let agent = self.agent.get().cloned().unwrap_or_default();
        let id = xxh3_64_with_seed(format!("{host} {agent}").as_bytes(), user_id);
        Arc::new(Caller { user: truncate_name(user), host, agent, user_id, id })
    }
}

/// A handle that transfers one request's recorded usage into the member's usage statistics.
#[derive(Clone)]
pub(in crate::server::api) struct UsageRecorder {
    connection_usage: Arc<ConnectionUsage>,
    pub client: Client,
}

impl UsageRecorder {
    /// Fills in the caller and stage timings of `slow`, and adds it to the member's list of recent slow requests.
    pub fn record_slow(&self, slow: Slow) {
        let ended = self.client.member().micros();
        let usage = &mut *self.client.usage();
        let caller = self.connection_usage.with_caller(usage, Arc::clone);
        let slow = Slow { caller, stages: usage.stages(ended), ..slow };

        let mut recent = lock(&self.connection_usage.stats.slow);
        recent.truncate(SLOW_MAX - 1);
        recent.push_front(slow);
    }

    /// Records that the request has failed with `status`.
    pub fn note_failure(&self, status: &tonic::Status) {
        self.connection_usage.stats.note_failure(status, self.connection_usage.remote);
    }

    /// Adds the request to the usage statistics when its handler finishes with `code`. Returns `self` if the size of
    /// the response is not known yet, and must be counted with [`UsageRecorder::count_body`].
    pub fn record_response(self, now: Instant, code: Code) -> Option<Self> {
        let mut usage = self.client.usage();
        // Later requests on a stream must not add stages to this request's trace.
        usage.trace = None;

        let mut counts = Counts { errors: (code != Code::Ok).into(), ..Counts::default() };
        match &usage.subject {
            Some(subject) if subject.writes => counts.writes = 1,
            Some(_) => counts.reads = 1,
            None => counts.others = 1,
        }
        // The encoder of a unary response has already set `sent_bytes`. That of a stream has not.
        let size_is_unknown = code == Code::Ok && usage.sent_bytes == 0;
        self.flush_usage(&mut usage, now, counts);
        if !size_is_unknown {
            usage.subject = None;
            return None;
        }

        // Copy the key: it shares the request's buffer, which must not stay alive while a slow client reads the
        // response.
        if let Some(subject) = &mut usage.subject {
            subject.start = bytes::Bytes::copy_from_slice(&subject.start);
        }
        drop(usage);
        Some(self)
    }

    /// Adds `counts` to the usage statistics, along with the bytes, stream requests and leases that `usage` has
    /// accumulated since the previous call.
    fn flush_usage(&self, usage: &mut RequestUsage, now: Instant, mut counts: Counts) {
        let stats = &self.connection_usage.stats;
        counts.others += std::mem::take(&mut usage.requests);
        counts.received_bytes = std::mem::take(&mut usage.received_bytes);
        counts.sent_bytes = std::mem::take(&mut usage.sent_bytes);
        self.connection_usage.with_caller(usage, |caller| {
            stats.add(now, caller, usage.subject.as_ref(), counts);
            if !usage.leases.is_empty() {
                let mut holders = lock(&stats.holders);
                for lease in &usage.leases {
                    holders.note(*lease, caller, usage.is_lease_grant, now);
                }
            }
        });
        usage.leases.clear();
    }

    /// Wraps a response body so that its bytes are added to the usage statistics as they are sent, along with any
    /// further requests on the stream.
    pub fn count_body(self, body: Body) -> Body {
        let has_subject = self.client.usage().subject.is_some();
        let opened_at = self.client.services().now();
        CountingBody { recorder: self, has_subject, opened_at, stream: None }.wrap(body)
    }
}

/// Adds each frame of a response body to the usage statistics as it is sent.
struct CountingBody {
    recorder: UsageRecorder,
    /// Whether the whole response is attributed to the keys in the request. Otherwise each frame may be attributed to
    /// its own key, as on a watch stream.
    has_subject: bool,
    opened_at: Instant,
    /// The id of the watch stream that this response body carries, once a watch has been created on it.
    stream: Option<StreamId>,
}

impl Tap for CountingBody {
    fn poll_frame(&mut self, poll: impl FnOnce() -> Polled) -> Polled {
        let Self { recorder, has_subject, opened_at, stream } = self;
        let frame = ready!(poll());
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            let now = recorder.client.services().now();
            let usage = &mut *recorder.client.usage();
            usage.sent_bytes += data.len() as u64;
            if let Some(id) = usage.new_watch_stream.take() {
                let caller = recorder.connection_usage.with_caller(usage, Arc::clone);
                *stream = Some(id);
                lock(&recorder.connection_usage.stats.streams).insert(id, (caller, *opened_at));
            }
            recorder.flush_usage(usage, now, Counts::default());
            if !*has_subject {
                usage.subject = None;
            }
        }
        Poll::Ready(frame)
    }
}

impl Drop for CountingBody {
    fn drop(&mut self) {
        if let Some(stream) = self.stream {
            lock(&self.recorder.connection_usage.stats.streams).remove(&stream);
        }
    }
}
