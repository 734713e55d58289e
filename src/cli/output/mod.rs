//! Formats the results of `kontiki ctl` commands in etcdctl's output formats. [`Reply`] has a variant for each kind of
//! response, and each format has a [`Printer`].
//!
//! Printers do no I/O: they turn a reply into the bytes for standard output and standard error. If a format does not
//! support a reply, the result is [`Unsupported`]. As in etcdctl, this error appears only after the request has been
//! sent.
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

/// The result of a `ctl` command, before it is formatted for output.
#[derive(Clone, Debug)]
pub enum Reply {
    /// The result of `get`.
    Get {
        /// The server's response to the Range request.
        response: pb::RangeResponse,
        /// Whether the simple format prints only the values and not the keys (`--print-value-only`).
        value_only: bool,
    },
    /// The response to `put`.
    Put(pb::PutResponse),
    /// The response to `del`.
    Del(pb::DeleteRangeResponse),
    /// The response to `txn`.
    Txn(pb::TxnResponse),
    /// One response from the stream of `watch`.
    Watch(pb::WatchResponse),
    /// The response to `lease grant`.
    Grant(pb::LeaseGrantResponse),
    /// The result of `lease revoke`: the ID of the revoked lease, and the response.
    Revoke(i64, pb::LeaseRevokeResponse),
    /// The result of `lease timetolive`: the response, and whether the attached keys were requested with `--keys`.
    TimeToLive(pb::LeaseTimeToLiveResponse, bool),
    /// The response to `lease list`.
    Leases(pb::LeaseLeasesResponse),
    /// The response to one renewal by `lease keep-alive`.
    KeepAlive(pb::LeaseKeepAliveResponse),
    /// The response to `member list`.
    MemberList(pb::MemberListResponse),
    /// The response to `member add`.
    MemberAdd(pb::MemberAddResponse),
    /// The result of `member remove`: the ID of the removed member, and the response.
    MemberRemove(u64, pb::MemberRemoveResponse),
    /// The result of `member update`: the ID of the updated member, and the response.
    MemberUpdate(u64, pb::MemberUpdateResponse),
    /// The result of `member promote`: the ID of the promoted member, and the response.
    MemberPromote(u64, pb::MemberPromoteResponse),
    /// The result of `endpoint status`: each endpoint with its response.
    Status(Vec<(String, pb::StatusResponse)>),
    /// The result of `endpoint health`, with one item for each endpoint.
    Health(Vec<Health>),
    /// The result of `endpoint hashkv`: each endpoint with its response.
    HashKv(Vec<(String, pb::HashKvResponse)>),
    /// The response to `alarm list` or `alarm disarm`.
    Alarms(pb::AlarmResponse),
    /// The result of `move-leader`: the ID of the old leader, the ID of the new leader, and the response.
    MoveLeader(u64, u64, pb::MoveLeaderResponse),
    /// The result of `downgrade`: the name of the subcommand, and the response.
    Downgrade(&'static str, pb::DowngradeResponse),
    /// The result of a command that changes users or roles: the confirmation message to print, and the response header.
    /// These responses have no other fields.
    Changed(String, Option<pb::ResponseHeader>),
    /// The response to `auth status`.
    AuthStatus(pb::AuthStatusResponse),
    /// The result of `user get`: the user's name, and the response.
    UserGet(String, pb::AuthUserGetResponse),
    /// The response to `user list`.
    UserList(pb::AuthUserListResponse),
    /// The result of `role get`: the role's name, and the response.
    RoleGet(String, pb::AuthRoleGetResponse),
    /// The response to `role list`.
    RoleList(pb::AuthRoleListResponse),
}

/// The result of checking one endpoint with `endpoint health`.
#[derive(Clone, Debug)]
pub struct Health {
    /// The address of the checked endpoint, exactly as it was given to the command.
    pub endpoint: String,
    /// How long the health check's linearizable read took. `None` if no request could be sent to the endpoint.
    pub took: Option<Duration>,
    /// Why the endpoint is unhealthy, or `None` if it is healthy.
    pub error: Option<String>,
}

impl Health {
    fn took(&self) -> String {
        self.took.map(go::format_duration).unwrap_or_default()
    }
}

/// The formatted output of a command, split into standard output and standard error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Printed {
    /// The bytes to write to standard output.
    pub out: Vec<u8>,
    /// The text to write to standard error.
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

/// Writes `printed` to standard output and standard error. If the pipe of standard output is closed, it returns a
/// silent failure, so that the command ends as if by `SIGPIPE`.
pub fn emit(printed: Printed) -> Outcome {
    let mut out = std::io::stdout().lock();
    let written = out.write_all(&printed.out).and_then(|()| out.flush());
    written.map_err(|error| match error.kind() {
        std::io::ErrorKind::BrokenPipe => Failure::silent(Exit::BrokenPipe),
        _ => Failure::new(Exit::Io, error.to_string()),
    })?;
    // If standard error is closed, there is nowhere to report that.
    let _ = io::stderr().write_all(printed.err.as_bytes());
    Ok(())
}

/// The error for a reply that the selected output format can't represent. Holds the message to print.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsupported(pub String);

impl Unsupported {
    /// Creates the error for a command that does not support the output format `name`.
    pub fn format(name: &str) -> Self {
        Self(format!("{name} not supported as output format"))
    }
}

/// An output format, as selected with `--write-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Human-readable text.
    Simple,
    /// The response as one line of JSON, encoded as Go's `encoding/json` does it.
    Json,
    /// One `"Name" : value` line for each field of the response.
    Fields,
    /// The response encoded as protobuf.
    Protobuf,
    /// An ASCII table.
    Table,
}

impl Format {
    /// Parses a `--write-out` value. Returns `None` for an unknown format.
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

/// Formats the results of commands in one output format.
pub trait Printer: Send + Sync {
    /// Returns the output format that this printer produces.
    fn format(&self) -> Format;

    /// Formats `reply` for output, or fails if this printer's format does not support that kind of reply.
    fn print(&self, reply: &Reply) -> Result<Printed, Unsupported>;
}

/// Returns the printer for `format`. `hex` is etcdctl's `--hex` flag, which affects only the simple and JSON formats.
pub fn printer(format: Format, hex: bool) -> Box<dyn Printer> {
    match format {
        Format::Simple => Box::new(simple::Simple { hex }),
        Format::Json => Box::new(json::Json { hex }),
        Format::Fields => Box::new(fields::Fields),
        Format::Protobuf => Box::new(protobuf::Protobuf),
        Format::Table => Box::new(table::Table),
    }
}

/// Decodes an encoded key-value pair from a response. Returns an empty pair if decoding fails, because a client can't
/// do anything better.
fn decode_kv(raw: &RawKeyValue) -> KeyValue {
    raw.decode_kv().unwrap_or_default()
}

/// Returns whether a watch event is a deletion.
fn is_delete(event: &crate::wire::mvccpb::Event) -> bool {
    event.r#type == crate::wire::mvccpb::event::EventType::Delete as i32
}

/// Formats an alarm as etcdctl does: the member ID in decimal, the alarm type, and a trailing space.
pub fn alarm_text(alarm: &pb::AlarmMember) -> String {
    format!("memberID:{} alarm:{} ", alarm.member_id, alarm_name(alarm.alarm))
}

/// Returns the name of an alarm type, such as `NOSPACE`, or its number if the type is unknown.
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
