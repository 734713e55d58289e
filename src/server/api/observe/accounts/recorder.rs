//! Transfers each request's recorded usage into the member's usage statistics (`Accounts`). The router does this when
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
    book::{Accounts, SLOW_MAX},
    caller::{Caller, cut},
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
pub(in crate::server::api) struct Account {
    accounts: Arc<Accounts>,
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

impl Account {
    pub fn new(accounts: Arc<Accounts>, remote: Option<SocketAddr>) -> Arc<Self> {
        Arc::new(Self { accounts, remote, agent: OnceLock::new(), last: Mutex::default() })
    }

    pub fn accounts(&self) -> Arc<Accounts> {
        Arc::clone(&self.accounts)
    }

    /// Starts usage accounting for a request on this connection.
    pub fn open(self: &Arc<Self>, headers: &HeaderMap, client: Client) -> UsageRecorder {
        self.agent.get_or_init(|| match headers.get(USER_AGENT) {
            Some(agent) => cut(&String::from_utf8_lossy(agent.as_bytes())),
            None => String::new(),
        });
        UsageRecorder { account: Arc::clone(self), client }
    }

    /// Calls `with` on the caller that a request is attributed to. A request that fails before its user is resolved,
    /// such as on a quota or without a quorum, is attributed to the previous request's user if the credentials match.
    fn as_caller<T>(&self, usage: &RequestUsage, with: impl FnOnce(&Arc<Caller>) -> T) -> T {
        let mut last = lock(&self.last);
        let user = usage.user.as_str();
        let user_id = xxh3_64(user.as_bytes());

        let inherits_user = user.is_empty() && last.credentials == usage.credentials;
        if !inherits_user {
            last.caller.take_if(|caller| caller.user_id != user_id);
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
        Arc::new(Caller { user: cut(user), host, agent, user_id, id })
    }
}

/// A handle that transfers one request's recorded usage into the member's usage statistics.
#[derive(Clone)]
pub(in crate::server::api) struct UsageRecorder {
    account: Arc<Account>,
    pub client: Client,
}

impl UsageRecorder {
    /// Fills in the caller and stage timings of `slow`, and adds it to the member's list of recent slow requests.
    pub fn was_slow(&self, slow: Slow) {
        let ended = self.client.member().micros();
        let usage = &mut *self.client.usage();
        let caller = self.account.as_caller(usage, Arc::clone);
        let slow = Slow { caller, stages: usage.stages(ended), ..slow };

        let mut recent = lock(&self.account.accounts.slow);
        recent.truncate(SLOW_MAX - 1);
        recent.push_front(slow);
    }

    /// Records that the request has failed with `status`.
    pub fn note_failure(&self, status: &tonic::Status) {
        self.account.accounts.note_failure(status, self.account.remote);
    }

    /// Adds the request to the usage statistics when its handler finishes with `code`. Returns `self` if the size of
    /// the response is not known yet, and must be counted with [`UsageRecorder::count`].
    pub fn responded(self, now: Instant, code: Code) -> Option<Self> {
        let mut usage = self.client.usage();
        // Later requests on a stream must not add stages to this request's trace.
        usage.trace = None;

        let mut counts = Counts { errors: (code != Code::Ok).into(), ..Counts::default() };
        match &usage.subject {
            Some(subject) if subject.writes => counts.writes = 1,
            Some(_) => counts.reads = 1,
            None => counts.others = 1,
        }
        let is_open = code == Code::Ok && usage.sent == 0;
        self.settle(&mut usage, now, counts);
        if !is_open {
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
    fn settle(&self, usage: &mut RequestUsage, now: Instant, mut counts: Counts) {
        let accounts = &self.account.accounts;
        counts.others += std::mem::take(&mut usage.requests);
        counts.received = std::mem::take(&mut usage.received);
        counts.sent = std::mem::take(&mut usage.sent);
        self.account.as_caller(usage, |caller| {
            accounts.add(now, caller, usage.subject.as_ref(), counts);
            if !usage.leases.is_empty() {
                let mut holders = lock(&accounts.holders);
                for lease in &usage.leases {
                    holders.note(*lease, caller, usage.granted, now);
                }
            }
        });
        usage.leases.clear();
    }

    /// Wraps a response body so that its bytes are added to the usage statistics as they are sent, along with any
    /// further requests on the stream.
    pub fn count(self, body: Body) -> Body {
        let has_subject = self.client.usage().subject.is_some();
        let opened = self.client.services().now();
        Accounted { recorder: self, has_subject, opened, stream: None }.wrap(body)
    }
}

struct Accounted {
    recorder: UsageRecorder,
    /// Whether the whole response is attributed to the keys in the request. Otherwise each frame may be attributed to
    /// its own key, as on a watch stream.
    has_subject: bool,
    opened: Instant,
    /// The id of the watch stream that this response body carries, once a watch has been created on it.
    stream: Option<StreamId>,
}

impl Tap for Accounted {
    fn poll_frame(&mut self, poll: impl FnOnce() -> Polled) -> Polled {
        let Self { recorder, has_subject, opened, stream } = self;
        let frame = ready!(poll());
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            let now = recorder.client.services().now();
            let usage = &mut *recorder.client.usage();
            usage.sent += data.len() as u64;
            if let Some(id) = usage.watches.take() {
                let caller = recorder.account.as_caller(usage, Arc::clone);
                *stream = Some(id);
                lock(&recorder.account.accounts.streams).insert(id, (caller, *opened));
            }
            recorder.settle(usage, now, Counts::default());
            if !*has_subject {
                usage.subject = None;
            }
        }
        Poll::Ready(frame)
    }
}

impl Drop for Accounted {
    fn drop(&mut self) {
        if let Some(stream) = self.stream {
            lock(&self.recorder.account.accounts.streams).remove(&stream);
        }
    }
}
