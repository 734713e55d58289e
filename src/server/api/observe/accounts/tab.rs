//! Takes the usage of a request, and of its response's body, into the accounts.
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
            usage::{RequestUsage, Subject},
        },
    },
    sync::{Mutex, lock},
    watch::StreamId,
};

/// The accounts, for one connection.
#[derive(Debug)]
pub(in crate::server::api) struct Account {
    accounts: Arc<Accounts>,
    remote: Option<SocketAddr>,
    /// That of its first request.
    agent: OnceLock<String>,
    /// The credentials and the caller of its last request.
    last: Mutex<(Option<u64>, Option<Arc<Caller>>)>,
}

impl Account {
    pub fn new(accounts: Arc<Accounts>, remote: Option<SocketAddr>) -> Arc<Self> {
        Arc::new(Self { accounts, remote, agent: OnceLock::new(), last: Mutex::default() })
    }

    pub fn accounts(&self) -> Arc<Accounts> {
        Arc::clone(&self.accounts)
    }

    /// Opens the tab of a request.
    pub fn open(self: &Arc<Self>, headers: &HeaderMap, client: Client) -> Tab {
        let agent = || headers.get(USER_AGENT).map(|agent| cut(&String::from_utf8_lossy(agent.as_bytes())));
        self.agent.get_or_init(|| agent().unwrap_or_default());
        Tab { account: Arc::clone(self), client }
    }

    /// Runs `with` on the caller of a request. One that ends before its user is looked up, at the quota or without a quorum, is
    /// known by the credentials of the request before it.
    fn as_caller<T>(&self, usage: &RequestUsage, with: impl FnOnce(&Arc<Caller>) -> T) -> T {
        let ((credentials, last), user) = (&mut *lock(&self.last), usage.user.as_str());
        let (user_id, is_same) = (xxh3_64(user.as_bytes()), *credentials == usage.credentials);
        last.take_if(|last| last.user_id != user_id && !(is_same && user.is_empty()));
        *credentials = usage.credentials;
        with(last.get_or_insert_with(|| {
            let host =
                self.remote.map_or_else(|| "unix".into(), |remote| remote.ip().to_canonical().to_string());
            let agent = self.agent.get().cloned().unwrap_or_default();
            let id = xxh3_64_with_seed(format!("{host} {agent}").as_bytes(), user_id);
            Arc::new(Caller { user: cut(user), host, agent, user_id, id })
        }))
    }
}

/// What is noted of a request and not in the accounts yet.
#[derive(Clone)]
pub(in crate::server::api) struct Tab {
    account: Arc<Account>,
    pub client: Client,
}

impl Tab {
    /// Adds the request to the slow ones, with its caller and its stages.
    pub fn was_slow(&self, slow: Slow) {
        let (ended, usage) = (self.client.member().micros(), &mut *self.client.usage());
        let caller = self.account.as_caller(usage, Arc::clone);
        let slow = Slow { caller, stages: usage.stages(ended), ..slow };
        let mut last = lock(&self.account.accounts.slow);
        last.truncate(SLOW_MAX - 1);
        last.push_front(slow);
    }

    /// Counts the request. Returns the tab if the bytes of its response are still to be [counted](Tab::count).
    pub fn answered(self, now: Instant, code: Code) -> Option<Self> {
        let mut usage = self.client.usage();
        // The later requests of a stream are no stages of this one.
        usage.trace = None;
        let mut counts = Counts { errors: (code != Code::Ok).into(), ..Counts::default() };
        match &usage.subject {
            Some(subject) if subject.writes => counts.writes = 1,
            Some(_) => counts.reads = 1,
            None => counts.others = 1,
        }
        let is_open = code == Code::Ok && usage.sent == 0;
        self.settle(&mut usage, now, counts);
        // The key shares the buffer of the request, which must not live for as long as a client takes to read the response.
        let subject = usage.subject.take().filter(|_| is_open);
        usage.subject = subject
            .map(|subject| Subject { start: bytes::Bytes::copy_from_slice(&subject.start), ..subject });
        drop(usage);
        is_open.then_some(self)
    }

    /// Adds `counts`, and all that was noted since the last time.
    fn settle(&self, usage: &mut RequestUsage, now: Instant, mut counts: Counts) {
        let accounts = &self.account.accounts;
        counts.others += std::mem::take(&mut usage.requests);
        (counts.received, counts.sent) =
            (std::mem::take(&mut usage.received), std::mem::take(&mut usage.sent));
        self.account.as_caller(usage, |caller| {
            accounts.add(now, caller, usage.subject.as_ref(), counts);
            if !usage.leases.is_empty() {
                let mut holders = lock(&accounts.holders);
                usage.leases.iter().for_each(|lease| holders.note(*lease, caller, usage.granted, now));
            }
        });
        usage.leases.clear();
    }

    /// Counts the bytes of a response as they are sent, and the further requests of a stream.
    pub fn count(self, body: Body) -> Body {
        let (has_subject, opened) = (self.client.usage().subject.is_some(), self.client.services().now());
        Accounted { tab: self, has_subject, opened, stream: None }.wrap(body)
    }
}

struct Accounted {
    tab: Tab,
    /// Whether all of the response is for the keys of the request. Else each frame may name its own.
    has_subject: bool,
    opened: Instant,
    /// The watch stream that this is.
    stream: Option<StreamId>,
}

impl Tap for Accounted {
    fn poll_frame(&mut self, poll: impl FnOnce() -> Polled) -> Polled {
        let Self { tab, has_subject, opened, stream } = self;
        let frame = ready!(poll());
        let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
        if let Some(data) = data {
            let (now, usage) = (tab.client.services().now(), &mut *tab.client.usage());
            usage.sent += data.len() as u64;
            if let Some(id) = usage.watches.take() {
                let caller = tab.account.as_caller(usage, Arc::clone);
                lock(&tab.account.accounts.streams).insert(*stream.insert(id), (caller, *opened));
            }
            tab.settle(usage, now, Counts::default());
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
            lock(&self.tab.account.accounts.streams).remove(&stream);
        }
    }
}
