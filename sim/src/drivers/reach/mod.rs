//! Measures API coverage for `run --reach`: which methods, request fields and enum values the simulated clients send to
//! each interface, and whether those requests are served or rejected.
//!
//! The drivers report each request that they carry. Nothing is counted before [`enable`], and from then on all runs in
//! the process share one tally. No run reads the tally, so it does not affect determinism.

mod others;
mod schema;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex, OnceLock},
};

use futures_util::{Stream, StreamExt as _};
use serde::{Deserialize, Serialize};
use tonic::Status;

pub(crate) use self::others::Options;
use self::schema::{Item, Kind, LEFT_OUT, Schema};
use crate::{base::lock::lock, history::Outcome};

static TALLY: OnceLock<Tally> = OnceLock::new();

struct Tally {
    schema: Schema,
    reached: Mutex<BTreeMap<Item, Level>>,
}

/// The best outcome of any request that contained a given API method, field or value, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Level {
    Unsent,
    Sent,
    Refused,
    Served,
}

/// Turns on the measurement of API coverage for all later requests in this process.
pub(crate) fn enable() {
    TALLY.get_or_init(|| {
        let schema = Schema::new();
        let proxied = schema.items().into_iter().filter_map(others::proxied);
        let items = schema.items().into_iter().chain(proxied).chain(others::items());
        let reached = Mutex::new(items.map(|item| (item, Level::Unsent)).collect());
        Tally { schema, reached }
    });
}

pub(crate) fn is_enabled() -> bool {
    TALLY.get().is_some()
}

fn raise_level(items: impl IntoIterator<Item = (Item, Level)>) {
    let Some(tally) = TALLY.get() else { return };
    let mut reached = lock(&tally.reached);
    for (item, level) in items {
        if let Some(known) = reached.get_mut(&item) {
            *known = level.max(*known);
        }
    }
}

/// Tracks the API coverage of one gRPC call or stream: what it has sent, and whether that was served. Clones share the
/// state.
#[derive(Clone)]
pub(crate) struct Rpc {
    method: &'static str,
    /// The methods, fields and values that were sent since the last response. `None` if API coverage is not being
    /// measured.
    unanswered_items: Option<Arc<Mutex<Vec<Item>>>>,
}

impl Rpc {
    pub fn of(method: &'static str) -> Self {
        Self { method, unanswered_items: is_enabled().then(Arc::default) }
    }

    /// Starts to track the API coverage of a call to `method`, and counts its single `request` as sent.
    pub fn with(method: &'static str, request: &impl prost::Message) -> Self {
        let rpc = Self::of(method);
        rpc.record_sent(request);
        rpc
    }

    /// Wraps the request stream `requests`, so that each request counts as sent, for API coverage, when it is taken
    /// from the stream.
    pub fn sending<S: Stream<Item: prost::Message>>(
        &self,
        requests: S,
    ) -> impl Stream<Item = S::Item> + use<S> {
        let rpc = self.clone();
        requests.inspect(move |request| rpc.record_sent(request))
    }

    /// Starts to track the API coverage of a call that has no protobuf description, and counts its `options` as sent.
    pub fn with_options(options: impl FnOnce() -> Options) -> Self {
        let rpc = Self::of("");
        rpc.add(|_| options().sent().collect());
        rpc
    }

    /// Counts the encoded `request` of `method` as sent to the gRPC proxy, for API coverage.
    pub fn sent_to_proxy(&self, method: &str, request: impl FnOnce() -> Vec<u8>) {
        self.add(|schema| {
            schema.items_of(method, &request()).into_iter().filter_map(others::proxied).collect()
        });
    }

    /// Wraps the request stream `requests`, so that each request counts as sent to the gRPC proxy when it is taken from
    /// the stream.
    pub fn sending_to_proxy<S: Stream<Item: prost::Message>>(
        &self,
        requests: S,
    ) -> impl Stream<Item = S::Item> + use<S> {
        let rpc = self.clone();
        requests
            .inspect(move |request| rpc.sent_to_proxy(rpc.method, || prost::Message::encode_to_vec(request)))
    }

    fn record_sent(&self, request: &impl prost::Message) {
        self.add(|schema| schema.items_of(self.method, &request.encode_to_vec()));
    }

    fn add(&self, items: impl FnOnce(&Schema) -> BTreeSet<Item>) {
        let Some(unanswered) = &self.unanswered_items else { return };
        let Some(tally) = TALLY.get() else { return };
        let items = items(&tally.schema);
        lock(unanswered).extend(items.iter().cloned());
        raise_level(items.into_iter().map(|item| (item, Level::Sent)));
    }

    pub fn record_response<T>(&self, result: &Result<T, Status>) {
        if self.unanswered_items.is_none() {
            return;
        }
        // An error with an unknown outcome shows neither that the request was served nor that it was rejected.
        if let Err(status) = result
            && Outcome::from_status(status.code() as i32, status.message()).is_unknown()
        {
            return;
        }
        self.ended(result.is_ok());
    }

    /// Counts everything that was sent since the last response as served if `is_served` is set, and otherwise as
    /// rejected.
    pub fn ended(&self, is_served: bool) {
        let Some(unanswered) = &self.unanswered_items else { return };
        let level = if is_served { Level::Served } else { Level::Refused };
        let items = std::mem::take(&mut *lock(unanswered));
        raise_level(items.into_iter().map(|item| (item, level)));
    }
}

/// The API coverage report: every method, field, value and option that clients can send, with the best outcome that it
/// has had.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Report(Vec<(Item, Level)>);

/// How many items of one kind exist, and how many of them were sent.
struct Total {
    label: &'static str,
    sent: usize,
    all: usize,
}

impl Report {
    /// Returns the API coverage so far, or `None` if it is not being measured.
    pub fn now() -> Option<Self> {
        let reached = lock(&TALLY.get()?.reached).clone();
        Some(Self(reached.into_iter().collect()))
    }

    /// Merges this report, which another process has produced, into the API coverage of the current process.
    pub fn merge(self) {
        raise_level(self.0);
    }

    /// Returns the total for each kind of item, such as methods and fields.
    fn totals(&self) -> [Total; 7] {
        [
            ("methods", Kind::Method),
            ("fields", Kind::Field),
            ("enum_values", Kind::Value),
            ("proxy_options", Kind::Proxy),
            ("v2_options", Kind::V2),
            ("metadata_options", Kind::Metadata),
            ("quota_options", Kind::Quota),
        ]
        .map(|(label, kind)| {
            let items = self.0.iter().filter(|(item, _)| item.kind == kind);
            let sent = items.clone().filter(|(_, level)| *level > Level::Unsent).count();
            Total { label, sent, all: items.count() }
        })
    }

    fn gaps(&self) -> [(&'static str, Vec<&str>); 3] {
        let gaps = [
            ("never_sent", Level::Unsent),
            ("never_answered", Level::Sent),
            ("only_refused", Level::Refused),
        ];
        gaps.map(|(name, wanted)| {
            let items = self.0.iter().filter(|(_, level)| *level == wanted);
            (name, items.map(|(item, _)| item.name.as_str()).collect())
        })
    }

    pub fn json(&self) -> serde_json::Value {
        let totals = self
            .totals()
            .map(|Total { label, sent, all }| (label, serde_json::json!({"sent": sent, "of": all})));
        let gaps = self.gaps().map(|(name, items)| (name, items.into()));
        totals.into_iter().chain(gaps).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let totals = self
            .totals()
            .map(|Total { label, sent, all }| format!("{sent} of {all} {}", label.replace('_', " ")));
        writeln!(f, "sent: {}", totals.join(", "))?;
        for (name, items) in self.gaps() {
            writeln!(f, "{}: {}", name.replace('_', " "), items.len())?;
            for item in items {
                writeln!(f, "  {item}")?;
            }
        }
        writeln!(f, "not counted:")?;
        for (package, why) in LEFT_OUT {
            writeln!(f, "  {package}: {why}")?;
        }
        Ok(())
    }
}
