//! Records what happens in a run. It keeps a rolling hash of all events for the determinism check, counters for the
//! summary, and optionally the full trace that `replay` prints and `report` draws.

use std::{
    collections::BTreeMap,
    hash::Hasher,
    sync::{Arc, Mutex, MutexGuard},
};

use kontiki::{
    raft::{Body, Message},
    wire::etcdserverpb as pb,
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::{
    base::{
        lock::lock,
        units::{Address, Micros},
    },
    check::Exemption,
    drivers::holds::Hold,
    history::Outcome,
};

/// An event in the human-readable trace of a run. `replay` prints these events, and `report` draws them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "what", rename_all = "snake_case")]
pub enum Event {
    /// A member's process starts.
    Start {
        /// The address of the member that starts.
        member: Address,
    },
    /// A member has finished starting, and serves requests.
    Up {
        /// The address of the member that has begun to serve.
        member: Address,
        /// The member's id, in hexadecimal.
        id: String,
    },
    /// A member's process exited by itself, or failed to start.
    Exit {
        /// The address of the member that exited.
        member: Address,
        /// The reason why the member exited.
        why: String,
    },
    /// The simulator ended a member's process, for example by a kill or a power loss.
    Crash {
        /// The address of the member whose process was ended.
        member: Address,
        /// A description of how the member's process was ended.
        how: String,
    },
    /// An injected fault begins or ends. This variant also carries other annotations of the trace, such as violations.
    Fault {
        /// The address of the member that the fault affects, or 0 if it is not specific to one, as for a network fault.
        member: Address,
        /// A description of the fault.
        text: String,
    },
    /// A member sends a Raft message.
    Send {
        /// The message's sequence number in the run, by which `Deliver` and `Lose` events refer to it.
        number: u64,
        /// The address of the message's sender.
        from: Address,
        /// The address of the message's receiver.
        to: Address,
        /// The kind of Raft message, such as `Append` or `Vote`.
        kind: String,
        /// The sender's Raft term, as the message carries it.
        term: u64,
        /// A summary of the message's other fields, such as log indices.
        detail: String,
    },
    /// A Raft message arrives at its receiver.
    Deliver {
        /// The sequence number of the delivered message, as in its `Send` event.
        number: u64,
    },
    /// A Raft message is lost.
    Lose {
        /// The sequence number of the lost message, as in its `Send` event.
        number: u64,
    },
    /// A member wrote a batch of applied entries to its backend.
    Applied {
        /// The address of the member that applied the entries.
        member: Address,
        /// The member's applied index after the batch.
        index: u64,
        /// The Raft term of the last applied entry.
        term: u64,
        /// The member's state hash after the batch.
        hash: u64,
    },
    /// A member learned who the current leader is.
    Lead {
        /// The address of the member that learned of the leader.
        member: Address,
        /// The member's Raft term when it learned of the leader.
        term: u64,
        /// Whether the member that learned of the leader is itself the leader.
        leads: bool,
    },
    /// A client's call begins.
    Call {
        /// The call's operation number in the recorded client history.
        op: u64,
        /// The number of the client that makes the call.
        client: u32,
        /// The address of the member that is called.
        member: Address,
        /// A description of the client's request.
        text: String,
    },
    /// A client's call returns.
    Return {
        /// The call's operation number in the recorded client history, as in its `Call` event.
        op: u64,
        /// A description of the call's outcome.
        text: String,
    },
    /// A client receives a response on a watch stream.
    Watch {
        /// The number of the client that owns the watch.
        client: u32,
        /// A description of the watch response.
        text: String,
    },
    /// The run enters another phase, such as the liveness phase.
    Phase {
        /// The name of the phase that begins.
        name: String,
    },
}

/// An event in a run's trace, with its timestamp.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traced {
    /// The virtual time at which the event happened.
    pub at: Micros,
    /// The event that was recorded.
    #[serde(flatten)]
    pub event: Event,
}

/// The recorder of a run: it hashes all events to check determinism, counts them for the summary, and optionally keeps
/// a trace. Clones share its state.
#[derive(Clone)]
pub struct Probe(Arc<Mutex<Seen>>);

struct Seen {
    hash: Xxh3,
    now: Box<dyn Fn() -> Micros + Send>,
    messages: u64,
    trace: Option<Vec<Traced>>,
    counts: BTreeMap<&'static str, u64>,
    outcomes: BTreeMap<(&'static str, &'static str), u64>,
    cells: BTreeMap<(&'static str, &'static str), u64>,
}

impl Seen {
    fn fold_numbers(&mut self, kind: u8, numbers: &[u64]) {
        let now = (self.now)();
        self.hash.write_u8(kind);
        self.hash.write_u64(now);
        for &number in numbers {
            self.hash.write_u64(number);
        }
    }
}

impl Probe {
    /// Creates a recorder that reads the virtual time from `now`. It keeps the full trace only if `keep` is set.
    pub fn new(now: impl Fn() -> Micros + Send + 'static, keep: bool) -> Self {
        let seen = Seen {
            hash: Xxh3::new(),
            now: Box::new(now),
            messages: 0,
            trace: keep.then(Vec::new),
            counts: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            cells: BTreeMap::new(),
        };
        Self(Arc::new(Mutex::new(seen)))
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        lock(&self.0)
    }

    /// Returns the rolling hash of the run so far. Two runs of the same plan must give the same hash.
    pub fn hash(&self) -> u64 {
        self.lock().hash.digest()
    }

    /// Removes and returns the trace, and stops tracing. The result is empty if no trace was kept.
    pub fn take_trace(&self) -> Vec<Traced> {
        self.lock().trace.take().unwrap_or_default()
    }

    /// Returns how often each named event was counted with [`Self::count`].
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.lock().counts.clone()
    }

    /// Returns the event counts at the end of a run, together with how often each oracle exemption (`Exemption`) was
    /// used. Resets this thread's exemption counts.
    pub(crate) fn counts_with_exemptions(&self) -> BTreeMap<&'static str, u64> {
        let mut counts = self.counts();
        for (exemption, count) in Exemption::take_counts() {
            counts.insert(exemption.key(), count);
        }
        counts
    }

    /// Counts one occurrence of the event named `what`, for the run's summary and the coverage report.
    pub fn count(&self, what: &'static str) {
        *self.lock().counts.entry(what).or_default() += 1;
    }

    /// Increments the counter `what`, and returns its previous value: 0 at the first call, then 1, and so on.
    pub fn turn(&self, what: &'static str) -> u32 {
        let mut seen = self.lock();
        let turns = seen.counts.entry(what).or_default();
        *turns += 1;
        *turns as u32 - 1
    }

    /// Counts, for the coverage report, that a fault of the kind `fault` hit a member that was in `state`.
    pub fn hit(&self, fault: &'static str, state: &'static str) {
        *self.lock().cells.entry((fault, state)).or_default() += 1;
    }

    /// Returns how often each kind of fault hit a member in each state, keyed by (fault, state).
    pub fn hits(&self) -> BTreeMap<(&'static str, &'static str), u64> {
        self.lock().cells.clone()
    }

    /// Adds the current time and `bytes` to the run's determinism hash.
    pub fn fold(&self, bytes: &[u8]) {
        let mut seen = self.lock();
        let now = (seen.now)();
        seen.hash.write_u64(now);
        seen.hash.update(bytes);
    }

    /// Appends an event to the trace. The closure is called only if the trace is being kept.
    pub fn event(&self, event: impl FnOnce() -> Event) {
        let seen = &mut *self.lock();
        if let Some(trace) = &mut seen.trace {
            trace.push(Traced { at: (seen.now)(), event: event() });
        }
    }

    fn fold_numbers(&self, kind: u8, numbers: &[u64]) {
        self.lock().fold_numbers(kind, numbers);
    }

    /// Counts and traces a pause that was injected into a member's task.
    pub(crate) fn record_pause(&self, Hold { task, location, span }: &Hold) {
        self.count("task held");
        self.event(|| {
            let point = match location {
                Some(location) => format!("{}:{}", location.file(), location.line()),
                None => "an await".into(),
            };
            Event::Fault { member: 0, text: format!("{task} is held at {point} for {span} µs") }
        });
    }

    /// Records that a member sends a Raft message, and returns the message's sequence number in the trace.
    pub fn sent(&self, from: Address, to: Address, message: &Message) -> u64 {
        let number = {
            let mut seen = self.lock();
            seen.messages += 1;
            seen.messages
        };
        self.event(|| {
            let (kind, detail) = describe(&message.body);
            Event::Send { number, from, to, kind: kind.to_owned(), term: message.term.0, detail }
        });
        number
    }

    /// Records that the Raft message with the sequence number `number` has arrived at `to`, and adds its `bytes` to the
    /// run's hash.
    pub fn delivered(&self, number: u64, to: Address, bytes: &[u8]) {
        {
            let mut seen = self.lock();
            seen.fold_numbers(1, &[number, u64::from(to)]);
            seen.hash.update(bytes);
        }
        self.event(|| Event::Deliver { number });
    }

    /// Records that the Raft message with the sequence number `number` was lost.
    pub fn lost(&self, number: u64) {
        self.fold_numbers(2, &[number]);
        self.count("message lost");
        self.event(|| Event::Lose { number });
    }

    /// Counts the outcome of a client's call to the method `call`: ok, refused or unknown.
    pub fn outcome(&self, call: &'static str, outcome: &Outcome) {
        let how = match outcome {
            Outcome::Ok(_) => "ok",
            Outcome::Refused { .. } => "refused",
            Outcome::Unknown(_) => "unknown",
        };
        *self.lock().outcomes.entry((call, how)).or_default() += 1;
    }

    /// Returns the number of client calls for each pair of method and outcome.
    pub fn outcomes(&self) -> BTreeMap<(&'static str, &'static str), u64> {
        self.lock().outcomes.clone()
    }

    /// Counts a watch response that a client has received, by its kind: creation, cancellation, progress or events.
    pub fn watch(&self, response: &pb::WatchResponse) {
        let counter = if response.created {
            "watch created"
        } else if response.canceled && response.compact_revision > 0 {
            "watch canceled by compaction"
        } else if response.canceled && !response.cancel_reason.is_empty() {
            "watch revoked"
        } else if response.canceled {
            "watch canceled"
        } else if response.fragment {
            "watch fragment"
        } else if response.events.is_empty() {
            "watch progress"
        } else {
            "watch events"
        };
        self.count(counter);
    }

    /// Records that a member's backend has reached the applied index `index`, with that entry's term and the state
    /// hash.
    pub fn applied(&self, member: Address, index: u64, term: u64, hash: u64) {
        self.fold_numbers(3, &[u64::from(member), index, term, hash]);
        self.event(|| Event::Applied { member, index, term, hash });
    }
}

/// Returns the name of a Raft message's kind and a summary of its fields, for the trace.
fn describe(body: &Body) -> (&'static str, String) {
    match body {
        Body::Propose { payloads } => ("Propose", format!("{} entries", payloads.len())),
        Body::Append { prev, entries, commit } => {
            let last = entries.last().map_or(prev.index, |entry| entry.index);
            ("Append", format!("behind {}/{} up to {last}, commit {commit}", prev.term, prev.index))
        }
        Body::AppendAccepted { matched } => ("Accepted", format!("up to {matched}")),
        Body::AppendRejected { prev, hint } => {
            ("Rejected", format!("behind {prev}, try {}/{}", hint.term, hint.index))
        }
        Body::Vote { pre, last, transfer } => {
            let how = if *transfer { ", by transfer" } else { "" };
            let kind = if *pre { "PreVote" } else { "Vote" };
            (kind, format!("last {}/{}{how}", last.term, last.index))
        }
        Body::VoteReply { pre, granted } => {
            let kind = if *pre { "PreVoteReply" } else { "VoteReply" };
            let verdict = if *granted { "granted" } else { "refused" };
            (kind, verdict.to_owned())
        }
        Body::Snapshot(snapshot) => ("Snapshot", format!("at {}", snapshot.meta.last.index)),
        Body::Heartbeat { commit, .. } => ("Heartbeat", format!("commit {commit}")),
        Body::HeartbeatReply { .. } => ("HeartbeatReply", String::new()),
        Body::TransferLeader { target } => ("TransferLeader", format!("to {target}")),
        Body::TimeoutNow => ("TimeoutNow", String::new()),
        Body::ReadIndex { .. } => ("ReadIndex", String::new()),
        Body::ReadIndexReply { index, .. } => ("ReadIndexReply", format!("index {index}")),
    }
}
