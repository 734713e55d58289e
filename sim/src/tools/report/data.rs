//! The data model of the HTML report, which is embedded in the page as JSON and drawn by its script. All times are
//! virtual microseconds since the start of the run.

use serde::{Serialize, Serializer, ser::SerializeSeq};

use crate::base::units::Micros;

/// All the data that the HTML report shows about one run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Story {
    /// The page's title.
    pub title: String,
    /// The name of the rule that the first violation breaks, or empty if the run passed.
    pub rule: String,
    /// A plain-language explanation of the violated rule.
    pub words: String,
    /// The run's violations, ordered by the time at which each became observable.
    pub findings: Vec<Finding>,
    /// The `sim replay` command that reproduces the run.
    pub replay: String,
    /// The main settings of the cluster, as (label, formatted value) pairs.
    pub knobs: Vec<(String, String)>,
    /// The addresses of all members in the run. Each member has a lane in the diagram.
    pub members: Vec<u32>,
    /// The clients of the run, as (client number, display name) pairs.
    pub clients: Vec<(u32, String)>,
    /// When the run ended.
    pub end: Micros,
    /// The start and end of the time range that the diagram initially shows.
    pub window: (Micros, Micros),
    /// The phases of the run, as (start time, name) pairs.
    pub phases: Vec<(Micros, String)>,
    /// The names of the kinds of peer messages. `Message::kind` is an index into this list.
    pub kinds: Vec<String>,
    /// The Raft messages between members, in the order in which they were sent.
    pub messages: Vec<Message>,
    /// The point events on the members' lanes, such as starts, crashes and changes of leadership.
    pub marks: Vec<Mark>,
    /// The batches of log entries that members applied to their backends.
    pub applied: Vec<Applied>,
    /// The injected faults, each with its start and end.
    pub faults: Vec<Band>,
    /// All calls that clients made during the run.
    pub calls: Vec<Call>,
    /// All watches that clients created during the run.
    pub watches: Vec<Watch>,
    /// Sentences that tell the reader which events were omitted to keep the page small.
    pub left_out: Vec<String>,
}

/// One violation of a rule, as the report shows it.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Finding {
    /// The name of the violated rule, such as `linear/stale`.
    pub rule: String,
    /// The description of the violation.
    pub text: String,
    /// The earliest time at which the violation was observable.
    pub at: Micros,
    /// The ids of the client calls that are involved in the violation.
    pub calls: Vec<u64>,
    /// The ids of the watches that are involved in the violation.
    pub watches: Vec<u64>,
    /// The addresses of the members that the violation's description mentions.
    pub members: Vec<u32>,
}

/// A Raft message between two members. It is serialized as an array rather than an object, because a report has many of
/// them.
#[derive(Clone, Debug, Default)]
pub struct Message {
    /// The message's sequence number in the run's trace.
    pub number: u64,
    /// The address of the member that sent the message.
    pub from: u32,
    /// The address of the member that the message was sent to.
    pub to: u32,
    /// The kind of the message, as an index into `Story::kinds`.
    pub kind: usize,
    /// The Raft term in the message.
    pub term: u64,
    /// A short description of the message's contents.
    pub detail: String,
    /// The time at which the message was sent.
    pub sent: Micros,
    /// The times at which the message was delivered. There are several if the network duplicated it.
    pub arrived: Vec<Micros>,
    /// The time at which the network dropped the message, if it did.
    pub lost: Option<Micros>,
}

impl Serialize for Message {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut seq = to.serialize_seq(Some(9))?;
        seq.serialize_element(&self.number)?;
        seq.serialize_element(&self.from)?;
        seq.serialize_element(&self.to)?;
        seq.serialize_element(&self.kind)?;
        seq.serialize_element(&self.term)?;
        seq.serialize_element(&self.detail)?;
        seq.serialize_element(&self.sent)?;
        seq.serialize_element(&self.arrived)?;
        seq.serialize_element(&self.lost)?;
        seq.end()
    }
}

/// The kind of a point event on a member's lane in the report's diagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MarkKind {
    /// The member's process started.
    Start,
    /// The member finished starting, and began to serve.
    Up,
    /// The member's process exited on its own.
    Exit,
    /// The member was killed, or lost power.
    Crash,
    /// The member became the leader.
    Lead,
    /// The member became a follower.
    Follow,
    /// A check that runs during the simulation reported a violation.
    Failure,
}

/// A point event on a member's lane in the report's diagram, such as a start, a crash or an election win.
#[derive(Clone, Debug, Serialize)]
pub struct Mark {
    /// The time of the event.
    pub at: Micros,
    /// The address of the member, or 0 for an event of the whole cluster.
    pub member: u32,
    /// The kind of the event.
    pub kind: MarkKind,
    /// The Raft term for a `Lead` or `Follow` event, otherwise 0.
    pub term: u64,
    /// The description of the event that the page displays.
    pub text: String,
}

/// A batch of log entries that a member applied to its backend, as (time, member address, applied index, term of that
/// entry, state hash in hex).
#[derive(Clone, Debug, Serialize)]
pub struct Applied(pub Micros, pub u32, pub u64, pub u64, pub String);

/// An injected fault, which the report's diagram draws as a band from its start to its end.
#[derive(Clone, Debug, Serialize)]
pub struct Band {
    /// The time at which the fault began.
    pub from: Micros,
    /// The time at which the fault ended.
    pub to: Micros,
    /// The address of the affected member, or 0 for a fault of the network or of all members.
    pub member: u32,
    /// The name of the fault's kind.
    pub name: String,
    /// The full description of the fault, with its parameters.
    pub text: String,
}

/// The outcome of a client's call, as the report classifies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum How {
    /// The call succeeded.
    Ok,
    /// The call was rejected, and had no effect.
    Refused,
    /// The call may or may not have taken effect, as after a timeout.
    Unknown,
}

/// A client's call, as the report shows it.
#[derive(Clone, Debug, Serialize)]
pub struct Call {
    /// The call's id in the history.
    pub id: u64,
    /// The number of the client that made the call.
    pub client: u32,
    /// The address of the member that the call was sent to.
    pub member: u32,
    /// The time at which the client started the call.
    pub from: Micros,
    /// The time at which the call returned, or `None` if it never did.
    pub to: Option<Micros>,
    /// A short description of the request.
    pub asks: String,
    /// Whether the call succeeded, was rejected, or has an unknown outcome.
    pub how: How,
    /// A short description of the response or error.
    pub got: String,
    /// The `Debug` output of the request and its outcome, each truncated to a maximum length.
    pub full: String,
}

/// A client's watch on one stream, as the report shows it. A watch that is resumed on another stream gets a separate
/// entry.
#[derive(Clone, Debug, Serialize)]
pub struct Watch {
    /// The watch's id in the history, which is not its id on the wire.
    pub id: u64,
    /// The number of the client that created the watch.
    pub client: u32,
    /// The address of the member that served the watch.
    pub member: u32,
    /// The time at which the client requested the watch.
    pub from: Micros,
    /// The time at which the watch's stream ended, if it did.
    pub to: Option<Micros>,
    /// A short description of the watch's keys, start revision and options.
    pub asks: String,
    /// The id of the watch on an earlier stream that this watch resumes, if any.
    pub resumes: Option<u64>,
    /// The responses that the watch received, as (arrival time, short description) pairs.
    pub heard: Vec<(Micros, String)>,
}
