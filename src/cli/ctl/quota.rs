//! Implements `ctl quota set`, `quota list` and `quota remove`, which manage limits on the bytes and the number of keys
//! under a prefix. The RPCs are specific to Kontiki, so these commands fail against etcd.

use bytes::Bytes;
use tonic::Code;

use super::{
    Context,
    client::{CallError, Retry},
};
use crate::{
    cli::{
        emit,
        fail::{Exit, Failure, Outcome},
        output::Format,
        report::{self, Cell, Column, Count},
        size, words,
    },
    go,
    wire::kontikipb::{PrefixQuota, QuotaListRequest, QuotaRemoveRequest, QuotaSetRequest},
};

const COLUMNS: [Column; 5] = [
    Column("PREFIX", "Prefix", "prefix"),
    Column("SIZE", "UsedBytes", "usedBytes"),
    Column("MAX SIZE", "MaxBytes", "maxBytes"),
    Column("KEYS", "UsedKeys", "usedKeys"),
    Column("MAX KEYS", "MaxKeys", "maxKeys"),
];

fn prefix(context: &Context, command: &str) -> Result<Bytes, Failure> {
    match &context.flags.args[..] {
        [prefix] => Ok(words::bytes(prefix)),
        _ => Err(Failure::args(format!("quota {command} needs one prefix"))),
    }
}

fn failure(error: CallError) -> Failure {
    match error {
        CallError::Status(status) if status.code() == Code::Unimplemented => Failure::new(
            Exit::BadFeature,
            "this endpoint is etcd, a proxy or an older release of Kontiki, and has no quotas by prefix",
        ),
        CallError::Status(status) => Failure::new(Exit::Error, status.message()),
        CallError::Deadline => error.into(),
    }
}

fn print(format: Format, count: Count, quotas: &[PrefixQuota]) -> Outcome {
    let rows: Vec<_> = quotas.iter().map(row).collect();
    let printed = report::print(format, &COLUMNS, count, &rows);
    emit(printed.map_err(|unsupported| Failure::new(Exit::BadFeature, unsupported.0))?)
}

/// Returns the cells of `quota`, in the order of [`COLUMNS`].
fn row(quota: &PrefixQuota) -> [Cell; 5] {
    [
        Cell::text(&quota.prefix),
        Cell::size(quota.used_bytes),
        quota.max_bytes.map_or_else(Cell::none, Cell::size),
        Cell::number(quota.used_keys),
        quota.max_keys.map_or_else(Cell::none, Cell::number),
    ]
}

/// What `--bytes` or `--keys` of `quota set` does to its limit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LimitChange {
    /// The flag was not given.
    Keep,
    Remove,
    Set(u64),
}

impl LimitChange {
    /// Reads the flag named `flag`, whose numbers `parse` understands. `example` shows valid numbers in the error.
    fn of_flag(
        context: &Context,
        flag: &str,
        parse: fn(&str) -> Option<u64>,
        example: &str,
    ) -> Result<Self, Failure> {
        if !context.flags.is_given(flag) {
            return Ok(Self::Keep);
        }
        let text = context.flags.text(flag);
        if matches!(text, "none" | "-" | "null") {
            return Ok(Self::Remove);
        }
        match parse(text) {
            Some(limit) => Ok(Self::Set(limit)),
            None => Err(Failure::args(format!(
                "--{flag} {text:?} is neither a number such as {example}, nor none"
            ))),
        }
    }

    /// Returns the limit that replaces `current`. `None` means no limit.
    fn apply(self, current: Option<u64>) -> Option<u64> {
        match self {
            Self::Keep => current,
            Self::Remove => None,
            Self::Set(limit) => Some(limit),
        }
    }
}

pub async fn set(context: Context) -> Outcome {
    let prefix = prefix(&context, "set")?;
    let bytes = LimitChange::of_flag(&context, "bytes", size::parse, "1000000, 1.5GB or 2GiB")?;
    let keys = LimitChange::of_flag(&context, "keys", |text| text.parse().ok(), "50000")?;
    if bytes == LimitChange::Keep && keys == LimitChange::Keep {
        return Err(Failure::args("quota set needs --bytes, --keys or both"));
    }

    let session = context.connect().await?;
    let timeout = Some(session.settings.command_timeout);
    let listed = session.client.call(timeout, Retry::Once, QuotaListRequest {}).await.map_err(failure)?;
    let before = listed.quotas.into_iter().find(|quota| quota.prefix == prefix).unwrap_or_default();
    let max_bytes = bytes.apply(before.max_bytes);
    let max_keys = keys.apply(before.max_keys);
    if max_bytes.is_none() && max_keys.is_none() {
        return Err(Failure::args("this would leave the quota without a limit: use quota remove"));
    }

    let request = QuotaSetRequest { prefix, max_bytes, max_keys };
    let quota = session.client.call(timeout, Retry::Once, request).await.map_err(failure)?;
    if quota.ratio() >= 1.0 {
        diag!("Warning: the prefix has reached this quota already, so writes that add to it are refused.");
    }
    print(session.printer.format(), Count::One, &[quota])
}

pub async fn list(context: Context) -> Outcome {
    if !context.flags.args.is_empty() {
        return Err(Failure::args("quota list takes no arguments"));
    }
    let session = context.connect().await?;
    let listed = session.call(Retry::Once, QuotaListRequest {}).await.map_err(failure)?;
    print(session.printer.format(), Count::Many, &listed.quotas)
}

pub async fn remove(context: Context) -> Outcome {
    let prefix = prefix(&context, "remove")?;
    let session = context.connect().await?;
    let request = QuotaRemoveRequest { prefix: prefix.clone() };
    session
        .client
        .call(Some(session.settings.command_timeout), Retry::Once, request)
        .await
        .map_err(failure)?;
    diag!("Removed the quota of {}", go::quote(&prefix));
    Ok(())
}
