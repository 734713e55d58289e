//! Describes, filters and formats Raft log entries for `utl log`, both for a member's WAL and for an archive.

use std::fmt::Write as _;

use bytes::Bytes;

use crate::{
    archive::{SKEW_MS, UnixMillis},
    cli::{
        fail::Failure,
        gnu_flags::Flags,
        output::{Format, json::string},
        words,
    },
    go,
    membership::Change,
    mvcc::Op,
    raft::{Entry, Payload},
    state::{Command, QuotaChange},
    types::{Index, KeyRange, RangeEnd, Revision},
    wire::command,
};

/// The entry types that `utl log` prints, and that its `--type` flag accepts.
const KINDS: [&str; 18] = [
    "leader",
    "member",
    "range",
    "put",
    "delete",
    "txn",
    "compact",
    "lease-grant",
    "lease-revoke",
    "lease-checkpoint",
    "alarm",
    "version",
    "attributes",
    "quota",
    "downgrade",
    "auth",
    "nothing",
    "unknown",
];

/// A Raft log entry decoded for display and filtering in `utl log`.
pub struct Description {
    kind: &'static str,
    /// A description of what the entry does. It includes keys, but not the values stored under them.
    detail: String,
    /// The key ranges that the entry may change, which `--prefix` is matched against.
    pub keys: Vec<KeyRange>,
    user: String,
}

fn range_text(range: &KeyRange) -> String {
    let key = go::quote(&range.start);
    match &range.end {
        RangeEnd::Single => key,
        RangeEnd::Before(end) => format!("{key} to {}", go::quote(end)),
        RangeEnd::Unbounded => format!("{key} to the end"),
    }
}

fn describe_op(op: &Op, keys: &mut Vec<KeyRange>) -> String {
    match op {
        Op::Range(request) => format!("range {}", range_text(&request.range)),
        Op::Put(request) => {
            keys.push(KeyRange::single(request.key.clone()));
            let lease = match request.lease.0 {
                0 => String::new(),
                id => format!(", lease {id:x}"),
            };
            format!("put {} ({} bytes{lease})", go::quote(&request.key), request.value.len())
        }
        Op::Delete(request) => {
            keys.push(request.range.clone());
            format!("delete {}", range_text(&request.range))
        }
        Op::Txn(request) => {
            let success = describe_ops(&request.success, keys);
            let failure = describe_ops(&request.failure, keys);
            format!("if {} hold {{{success}}} else {{{failure}}}", request.compare.len())
        }
        Op::Missing => "nothing".into(),
    }
}

/// Describes one branch of a transaction.
fn describe_ops(ops: &[Op], keys: &mut Vec<KeyRange>) -> String {
    let descriptions: Vec<_> = ops.iter().map(|op| describe_op(op, keys)).collect();
    descriptions.join("; ")
}

/// Returns the kind and the detail of a key-value command. The detail does not repeat the kind.
fn describe_kv(kind: &'static str, op: Op, keys: &mut Vec<KeyRange>) -> (&'static str, String) {
    let text = describe_op(&op, keys);
    match text.strip_prefix(kind) {
        Some(detail) => (kind, detail.trim_start().to_owned()),
        None => (kind, text),
    }
}

/// Returns the kind and the detail of `command`, and adds the ranges that it may change to `keys`.
fn describe_command(command: &Command, keys: &mut Vec<KeyRange>) -> (&'static str, String) {
    match command {
        Command::Range(request) => describe_kv("range", Op::Range(request.clone()), keys),
        Command::Put(request) => describe_kv("put", Op::Put(request.clone()), keys),
        Command::Delete(request) => describe_kv("delete", Op::Delete(request.clone()), keys),
        Command::Txn(request) => describe_kv("txn", Op::Txn(request.clone()), keys),
        Command::Compact { revision } => ("compact", format!("revision {revision}")),
        Command::LeaseGrant { id, ttl } => ("lease-grant", format!("{:x} for {ttl}s", id.0)),
        Command::LeaseRevoke { id } => ("lease-revoke", format!("{:x}", id.0)),
        Command::LeaseCheckpoint(leases) => ("lease-checkpoint", format!("{} leases", leases.len())),
        Command::Alarm { action, alarm } => {
            ("alarm", format!("{action:?} {:?} of {}", alarm.kind, alarm.member))
        }
        Command::SetClusterVersion(version) => ("version", version.clone()),
        Command::SetMemberAttributes { id, name, client_urls } => {
            ("attributes", format!("{id} is {name} at {}", client_urls.join(",")))
        }
        Command::SetDowngrade { enabled, version } => ("downgrade", format!("{enabled} {version}")),
        // The `Debug` output of an auth action does not contain passwords.
        Command::Auth(action) => ("auth", format!("{action:?}")),
        Command::Nothing => ("nothing", String::new()),
    }
}

fn describe_quota(QuotaChange { prefix, limits }: &QuotaChange) -> String {
    format!(
        "{} to {} bytes and {} keys",
        go::quote(prefix),
        limit_text(limits.bytes),
        limit_text(limits.keys)
    )
}

fn limit_text(limit: Option<u64>) -> String {
    match limit {
        Some(limit) => limit.to_string(),
        None => "unlimited".into(),
    }
}

pub fn describe(entry: &Entry) -> Description {
    let mut described =
        Description { kind: "leader", detail: String::new(), keys: Vec::new(), user: String::new() };
    match &entry.payload {
        Payload::Empty => {}
        Payload::Change(change) => {
            described.kind = "member";
            described.detail = match change {
                Change::Single { step, context, .. } => {
                    format!("{:?} {} {}", step.kind, step.node, String::from_utf8_lossy(context))
                }
                Change::Joint { steps, .. } => format!("{} changes (joint consensus)", steps.len()),
            };
        }
        Payload::Command(bytes) => match command::decode(bytes) {
            Ok(request) => {
                (described.kind, described.detail) = match QuotaChange::of(bytes) {
                    Some(change) => ("quota", describe_quota(&change)),
                    None => describe_command(&request.command, &mut described.keys),
                };
                described.user = request.user;
            }
            Err(fault) => {
                described.kind = "unknown";
                described.detail = fault.to_string();
            }
        },
    }
    described
}

/// Returns whether `range` includes any key that starts with `prefix`.
fn touches(range: &KeyRange, prefix: &[u8]) -> bool {
    let from = range.start.as_ref();
    let inside = from.starts_with(prefix);
    match &range.end {
        RangeEnd::Single => inside,
        RangeEnd::Before(end) => inside || (from < prefix && prefix < end.as_ref()),
        RangeEnd::Unbounded => inside || from < prefix,
    }
}

/// Selects the entries that `utl log` prints, by index range, entry type and key prefix.
pub struct Filter {
    pub from: Index,
    pub to: Index,
    kinds: Vec<String>,
    prefix: Bytes,
}

impl Filter {
    pub fn of(flags: &Flags) -> Result<Self, Failure> {
        let from = index_flag(flags, "from")?;
        let to = index_flag(flags, "to")?;
        let kinds = flags.list("type");
        if let Some(unknown) = kinds.iter().find(|kind| !KINDS.contains(&kind.as_str())) {
            return Err(Failure::args(format!(
                "--type {unknown} is invalid; expected one of {}",
                KINDS.join(", ")
            )));
        }
        let to = Index(if to == 0 { u64::MAX } else { to });
        let prefix = words::bytes(flags.text("prefix"));
        Ok(Self { from: Index(from), to, kinds, prefix })
    }

    pub fn selects(&self, entry: &Entry, described: &Description) -> bool {
        if !(self.from..=self.to).contains(&entry.index) {
            return false;
        }
        let kind_matches = self.kinds.is_empty() || self.kinds.iter().any(|kind| kind == described.kind);
        let prefix_matches =
            self.prefix.is_empty() || described.keys.iter().any(|range| touches(range, &self.prefix));
        kind_matches && prefix_matches
    }
}

/// Reads the flag `name` as a Raft index.
fn index_flag(flags: &Flags, name: &str) -> Result<u64, Failure> {
    u64::try_from(flags.int(name))
        .map_err(|_| Failure::args(format!("--{name} must be a non-negative Raft index")))
}

/// Formats a log entry as one line of the `simple` format, without the trailing newline.
pub fn summary(entry: &Entry) -> String {
    line(Format::Simple, entry, &describe(entry), Outcomes::default()).trim_end().to_owned()
}

/// What is known about the result of a log entry: whether it was committed, the revision after it, and when it was
/// committed.
#[derive(Clone, Copy, Default)]
pub struct Outcomes {
    pub committed: bool,
    /// The revision of the key-value store after the entry was applied, if known.
    pub revision: Option<Revision>,
    /// The earliest and the latest time at which the entry may have been committed. Known only for entries from an
    /// archive.
    pub times: Option<(UnixMillis, UnixMillis)>,
}

pub fn line(format: Format, entry: &Entry, described: &Description, known: Outcomes) -> String {
    let Outcomes { committed, revision, times } = known;
    let Entry { index, term, .. } = entry;
    let Description { kind, detail, user, .. } = described;
    let revision = revision.map(|revision| revision.to_string());
    if format == Format::Json {
        let revision = revision.as_deref().unwrap_or("null");
        let detail = string(detail);
        let user = string(user);
        let times = match times {
            Some((earliest, time)) => format!(",\"earliest\":\"{earliest}\",\"time\":\"{time}\""),
            None => String::new(),
        };
        return format!(
            "{{\"index\":{index},\"term\":{term},\"committed\":{committed},\"type\":\"{kind}\",\"user\":{user},\"detail\":{detail},\"revision\":{revision}{times}}}\n"
        );
    }

    let mut line = format!("{index} {term} {kind}");
    if !detail.is_empty() {
        let _ = write!(line, " {detail}");
    }
    if !user.is_empty() {
        let _ = write!(line, " by {user}");
    }
    if let Some(revision) = revision {
        let _ = write!(line, " => revision {revision}");
    }
    match times {
        Some((earliest, time)) if earliest.0 + SKEW_MS < time.0 => format!("{line} at {time} or earlier\n"),
        Some((_, time)) => format!("{line} at {time}\n"),
        None => line + "\n",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        mvcc::{DeleteRequest, PutRequest, TxnRequest},
        types::LeaseId,
    };

    #[test]
    fn commands_are_described_without_values() {
        let put =
            PutRequest { key: "a".into(), value: "secret".into(), lease: LeaseId(16), ..Default::default() };
        let range = KeyRange::from_wire("b".into(), "c".into());
        let delete = DeleteRequest { range, prev_kv: false };
        let txn = TxnRequest {
            compare: Vec::new(),
            success: vec![Op::Put(put.clone())],
            failure: vec![Op::Delete(delete.clone())],
        };
        for (command, kind, detail) in [
            (Command::Put(put), "put", "\"a\" (6 bytes, lease 10)"),
            (Command::Delete(delete), "delete", "\"b\" to \"c\""),
            (
                Command::Txn(txn),
                "txn",
                "if 0 hold {put \"a\" (6 bytes, lease 10)} else {delete \"b\" to \"c\"}",
            ),
        ] {
            assert_eq!(describe_command(&command, &mut Vec::new()), (kind, detail.to_owned()));
        }
    }

    #[test]
    fn range_matches_a_prefix_if_it_has_a_key_with_it() {
        let range = |from: &str, to: &str| KeyRange::from_wire(from.to_owned().into(), to.to_owned().into());
        for (from, to, expect) in [
            ("b/1", "", true),
            ("a", "", false),
            ("a", "c", true),
            ("a", "b", false),
            ("a", "\0", true),
            ("c", "\0", false),
        ] {
            assert_eq!(touches(&range(from, to), b"b/"), expect, "{from} {to:?}");
        }
    }
}
