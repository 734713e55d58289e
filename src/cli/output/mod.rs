//! Prints what commands return: one [`Reply`] for each kind of answer, one [`Printer`] for each format.
//!
//! Printers are pure: they turn a reply into the bytes for standard output and error. If a format does not support
//! a reply, the result is [`Unsupported`]. As in etcdctl, this shows only after the call was made.
//!
//! ```text
//! Reply::Put ── simple ──▶ OK
//!            ── json ────▶ {"header":{"cluster_id":…}}
//!            ── table ───▶ Unsupported
//! ```

mod fields;
pub mod json;
mod protobuf;
mod simple;
pub mod table;

use std::{
    io::{self, Write},
    time::Duration,
};

use super::fail::{Exit, Failure, Outcome};
use crate::{
    go,
    types::KeyValue,
    wire::{RawKeyValue, etcdserverpb as pb},
};

/// The answer of a command, before it is formatted.
#[derive(Clone, Debug)]
pub enum Reply {
    /// `get`; `value_only` leaves the keys out of the simple format.
    Get {
        /// The server's answer.
        response: pb::RangeResponse,
        /// From `--print-value-only`.
        value_only: bool,
    },
    /// `put`.
    Put(pb::PutResponse),
    /// `del`.
    Del(pb::DeleteRangeResponse),
    /// `txn`.
    Txn(pb::TxnResponse),
    /// One message of `watch`.
    Watch(pb::WatchResponse),
    /// `lease grant`.
    Grant(pb::LeaseGrantResponse),
    /// `lease revoke`, with the lease it was about.
    Revoke(i64, pb::LeaseRevokeResponse),
    /// `lease timetolive`; true if keys were asked for.
    TimeToLive(pb::LeaseTimeToLiveResponse, bool),
    /// `lease list`.
    Leases(pb::LeaseLeasesResponse),
    /// One renewal of `lease keep-alive`.
    KeepAlive(pb::LeaseKeepAliveResponse),
    /// `member list`.
    MemberList(pb::MemberListResponse),
    /// `member add`.
    MemberAdd(pb::MemberAddResponse),
    /// `member remove`, with the member it was about.
    MemberRemove(u64, pb::MemberRemoveResponse),
    /// `member update`, with the member it was about.
    MemberUpdate(u64, pb::MemberUpdateResponse),
    /// `member promote`, with the member it was about.
    MemberPromote(u64, pb::MemberPromoteResponse),
    /// `endpoint status`: endpoints with their answers.
    Status(Vec<(String, pb::StatusResponse)>),
    /// `endpoint health`.
    Health(Vec<Health>),
    /// `endpoint hashkv`: endpoints with their answers.
    HashKv(Vec<(String, pb::HashKvResponse)>),
    /// `alarm list` and `alarm disarm`.
    Alarms(pb::AlarmResponse),
    /// `move-leader`: from, to.
    MoveLeader(u64, u64, pb::MoveLeaderResponse),
    /// `downgrade`, with the subcommand's name.
    Downgrade(&'static str, pb::DowngradeResponse),
    /// A change of users or roles: the sentence to print, and the answer's header. The answer has nothing else.
    Changed(String, Option<pb::ResponseHeader>),
    /// `auth status`.
    AuthStatus(pb::AuthStatusResponse),
    /// `user get`, with the user's name.
    UserGet(String, pb::AuthUserGetResponse),
    /// `user list`.
    UserList(pb::AuthUserListResponse),
    /// `role get`, with the role's name.
    RoleGet(String, pb::AuthRoleGetResponse),
    /// `role list`.
    RoleList(pb::AuthRoleListResponse),
}

/// One endpoint's health.
#[derive(Clone, Debug)]
pub struct Health {
    /// The endpoint, as it was given.
    pub endpoint: String,
    /// How long the linearizable read took; None if the endpoint could not be asked.
    pub took: Option<Duration>,
    /// What is wrong; None if the endpoint is healthy.
    pub error: Option<String>,
}

impl Health {
    fn took(&self) -> String {
        self.took.map(go::format_duration).unwrap_or_default()
    }
}

/// What goes to standard output, and what to standard error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Printed {
    /// Standard output.
    pub out: Vec<u8>,
    /// Standard error.
    pub err: String,
}

impl From<Vec<u8>> for Printed {
    fn from(out: Vec<u8>) -> Self {
        Self { out, err: String::new() }
    }
}

impl From<String> for Printed {
    fn from(out: String) -> Self {
        out.into_bytes().into()
    }
}

/// Writes the output. If its reader has gone, the command ends silently, as SIGPIPE would end it.
pub fn emit(printed: Printed) -> Outcome {
    let mut out = std::io::stdout().lock();
    out.write_all(&printed.out).and_then(|()| out.flush()).map_err(|error| match error.kind() {
        std::io::ErrorKind::BrokenPipe => Failure::silent(Exit::BrokenPipe),
        _ => Failure::new(Exit::Io, error.to_string()),
    })?;
    // If nobody reads it, there is nobody to tell.
    let _ = io::stderr().write_all(printed.err.as_bytes());
    Ok(())
}

/// The format does not support the reply. Holds the sentence to print.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsupported(pub String);

impl Unsupported {
    /// The sentence for a command that does not support the format.
    pub fn format(name: &str) -> Self {
        Self(format!("{name} not supported as output format"))
    }
}

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Human-readable text.
    Simple,
    /// Go's JSON of the answer, in one line.
    Json,
    /// `"Name" : value` lines.
    Fields,
    /// The answer's bytes.
    Protobuf,
    /// An ASCII table.
    Table,
}

impl Format {
    /// The format by its name.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "simple" => Some(Self::Simple),
            "json" => Some(Self::Json),
            "fields" => Some(Self::Fields),
            "protobuf" => Some(Self::Protobuf),
            "table" => Some(Self::Table),
            _ => None,
        }
    }
}

/// Turns replies into bytes.
pub trait Printer: Send + Sync {
    /// Which format this is.
    fn format(&self) -> Format;

    /// Formats a reply.
    fn print(&self, reply: &Reply) -> Result<Printed, Unsupported>;
}

/// The printer of a format; `hex` is etcdctl's `--hex`.
pub fn printer(format: Format, hex: bool) -> Box<dyn Printer> {
    match format {
        Format::Simple => Box::new(simple::Simple { hex }),
        Format::Json => Box::new(json::Json { hex }),
        Format::Fields => Box::new(fields::Fields),
        Format::Protobuf => Box::new(protobuf::Protobuf),
        Format::Table => Box::new(table::Table),
    }
}

/// Decodes a stored key-value. If that fails, it is shown as empty, because a client can't do more about it.
fn kv(raw: &RawKeyValue) -> KeyValue {
    raw.decode_kv().unwrap_or_default()
}

/// True if an event is a deletion.
fn is_delete(event: &crate::wire::mvccpb::Event) -> bool {
    event.r#type == crate::wire::mvccpb::event::EventType::Delete as i32
}

/// The text of an alarm: decimal member id, type, and etcd's space at the end.
pub fn alarm_text(alarm: &pb::AlarmMember) -> String {
    format!("memberID:{} alarm:{} ", alarm.member_id, alarm_name(alarm.alarm))
}

/// The name of an alarm's type.
fn alarm_name(alarm: i32) -> String {
    match pb::AlarmType::try_from(alarm) {
        Ok(pb::AlarmType::None) => "NONE".into(),
        Ok(pb::AlarmType::Nospace) => "NOSPACE".into(),
        Ok(pb::AlarmType::Corrupt) => "CORRUPT".into(),
        Err(_) => alarm.to_string(),
    }
}

#[cfg(test)]
mod tests;
