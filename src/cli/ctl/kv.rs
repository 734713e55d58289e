//! Implements `ctl get`, `put`, `del` and `compaction`. The functions that build requests from flags and arguments are
//! also used by `txn`.

use std::io::Read;

use bytes::Bytes;

use super::{
    Context, Session,
    client::{CallError, Retry},
    fail::{Exit, Failure, Outcome},
    flags::{Flags, warn_of_surplus},
    output::{Format, Reply},
};
use crate::{
    cli::words,
    go,
    types::prefix_end,
    wire::etcdserverpb::{
        self as pb,
        kv_client::KvClient,
        range_request::{SortOrder, SortTarget},
    },
};

/// Standard input, from which `put` reads the value if it is not on the command line.
pub type Stdin<'a> = &'a mut dyn Read;

const ONE_OF: &str = "`--prefix` and `--from-key` cannot be set at the same time, choose one";
const TOO_MANY: &str = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";
const PUT_ARGS: &str = "put command needs 1 argument and input from stdin or 2 arguments";

/// Returns the key and the range end, from the arguments, `--prefix` and `--from-key`.
fn range_of(flags: &Flags) -> Result<(Bytes, Bytes), Failure> {
    let prefix = flags.is_on("prefix");
    let from_key = flags.is_on("from-key");
    let key = words::bytes(&flags.args[0]);
    if let Some(end) = flags.args.get(1) {
        if prefix || from_key {
            return Err(Failure::args(TOO_MANY));
        }
        return Ok((key, words::bytes(end)));
    }
    if !prefix && !from_key {
        return Ok((key, Bytes::new()));
    }

    // As a key, `\0` is the lowest possible one. As a range end, it means that the range has no end.
    let zero = Bytes::from_static(b"\0");
    if key.is_empty() {
        return Ok((zero.clone(), zero));
    }
    let end = if prefix { prefix_end(&key) } else { zero };
    Ok((key, end))
}

/// Returns `true` for `--consistency=s` (serializable) and `false` for `--consistency=l` (linearizable).
pub fn is_serializable(flags: &Flags) -> Result<bool, Failure> {
    match flags.text("consistency") {
        "l" => Ok(false),
        "s" => Ok(true),
        other => {
            let text = format!("unknown consistency flag {}", go::quote(other.as_bytes()));
            Err(Failure::new(Exit::BadFeature, text))
        }
    }
}

/// Builds the Range request from the flags and arguments of a `get` command.
pub fn range_request(flags: &Flags) -> Result<pb::RangeRequest, Failure> {
    if flags.args.is_empty() {
        return Err(Failure::args(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    }
    if flags.is_on("prefix") && flags.is_on("from-key") {
        return Err(Failure::args(ONE_OF));
    }
    if flags.is_on("keys-only") && flags.is_on("count-only") {
        return Err(Failure::args(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        ));
    }

    let serializable = is_serializable(flags)?;
    let (key, range_end) = range_of(flags)?;
    let order = match flags.text("order").to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(Failure::new(Exit::BadFeature, format!("bad sort order {}", flags.text("order")))),
    };
    let target = match flags.text("sort-by").to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => {
            return Err(Failure::new(Exit::BadFeature, format!("bad sort target {}", flags.text("sort-by"))));
        }
    };
    // Keys come in ascending order anyway. A server that is asked to sort them reads the whole range first.
    let order = if target == SortTarget::Key && order == SortOrder::Ascend { SortOrder::None } else { order };
    Ok(pb::RangeRequest {
        key,
        range_end,
        limit: flags.int("limit"),
        revision: flags.int("rev").max(0),
        sort_order: order as i32,
        sort_target: target as i32,
        serializable,
        keys_only: flags.is_on("keys-only"),
        count_only: flags.is_on("count-only"),
        min_mod_revision: flags.int("min-mod-rev"),
        max_mod_revision: flags.int("max-mod-rev"),
        min_create_revision: flags.int("min-create-rev"),
        max_create_revision: flags.int("max-create-rev"),
    })
}

/// Builds the Put request from the flags and arguments of a `put` command. Reads the value from `stdin` if it is not an
/// argument.
pub fn put_request(flags: &Flags, stdin: Stdin<'_>) -> Result<pb::PutRequest, Failure> {
    let ignore_value = flags.is_on("ignore-value");
    let ignore_lease = flags.is_on("ignore-lease");
    let Some(key) = flags.args.first() else { return Err(Failure::args(PUT_ARGS)) };
    if ignore_value && flags.args.len() > 1 {
        return Err(Failure::args("put command needs only 1 argument when 'ignore-value' is set"));
    }
    warn_of_surplus(flags);
    let value = match flags.args.get(1) {
        _ if ignore_value => Bytes::new(),
        Some(value) => words::bytes(value),
        None => {
            let mut value = Vec::new();
            stdin.read_to_end(&mut value).map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
            if value.is_empty() {
                return Err(Failure::args(PUT_ARGS));
            }
            value.into()
        }
    };
    let lease = go::parse_int(flags.text("lease"), 16)
        .map_err(|why| Failure::args(format!("bad lease ID ({why}), expecting ID in Hex")))?;
    Ok(pb::PutRequest {
        key: words::bytes(key),
        value,
        lease,
        prev_kv: flags.is_on("prev-kv"),
        ignore_value,
        ignore_lease,
    })
}

/// Builds the DeleteRange request from the flags and arguments of a `del` command.
pub fn delete_request(flags: &Flags) -> Result<pb::DeleteRangeRequest, Failure> {
    let (key, range_end) = changed_range(flags, "del")?;
    Ok(pb::DeleteRangeRequest { key, range_end, prev_kv: flags.is_on("prev-kv") })
}

/// Returns the key and range end for a command that modifies keys, such as `del`. Unlike `get`, it rejects extra
/// arguments. `command` is the name to use in the error message.
pub fn changed_range(flags: &Flags, command: &str) -> Result<(Bytes, Bytes), Failure> {
    if flags.args.is_empty() || flags.args.len() > 2 {
        return Err(Failure::args(format!(
            "{command} command needs one argument as key and an optional argument as range_end"
        )));
    }
    if flags.is_on("prefix") && flags.is_on("from-key") {
        return Err(Failure::args(ONE_OF));
    }
    range_of(flags)
}

pub async fn get(context: Context) -> Outcome {
    let request = range_request(&context.flags)?;
    let count_only = request.count_only;
    let value_only = context.flags.is_on("print-value-only");
    let stream = context.flags.is_on("stream");
    let session = context.connect().await?;
    let response = if stream {
        let timeout = session.settings.command_timeout;
        let read = tokio::time::timeout(timeout, read_streamed(&session, request));
        read.await.unwrap_or(Err(CallError::Deadline))?
    } else {
        session.call(Retry::Repeatable, request).await?
    };
    if count_only && session.printer.format() != Format::Fields {
        return Err(Failure::args("--count-only is only for `--write-out=fields`"));
    }
    if value_only && session.printer.format() != Format::Simple {
        return Err(Failure::args("print-value-only is only for `--write-out=simple`"));
    }
    session.print(&Reply::Get { response, value_only })
}

/// Reads a range with the streaming RangeStream RPC (`get --stream`), and merges the chunks into one response.
async fn read_streamed(session: &Session, request: pb::RangeRequest) -> Result<pb::RangeResponse, CallError> {
    let picked = session.client.pick().await;
    let request = session.client.stream_request(&picked, request).await;
    let mut client = KvClient::new(picked.channel).max_decoding_message_size(usize::MAX);
    let mut chunks = client.range_stream(request).await?.into_inner();
    let mut whole = pb::RangeResponse::default();
    while let Some(chunk) = chunks.message().await? {
        let Some(chunk) = chunk.range_response else { continue };
        whole.header = chunk.header.or(whole.header);
        whole.kvs.extend(chunk.kvs);
        whole.more |= chunk.more;
        whole.count = whole.count.max(chunk.count);
    }
    Ok(whole)
}

pub async fn put(context: Context) -> Outcome {
    let request = put_request(&context.flags, &mut std::io::stdin())?;
    let session = context.connect().await?;
    let response = session.call(Retry::Once, request).await?;
    session.print(&Reply::Put(response))
}

pub async fn del(context: Context) -> Outcome {
    let request = delete_request(&context.flags)?;
    let session = context.connect().await?;
    let response = session.call(Retry::Once, request).await?;
    session.print(&Reply::Del(response))
}

/// Runs `compaction`. The output is the same for every `--write-out` format.
pub async fn compaction(context: Context) -> Outcome {
    let [revision] = context.flags.args.as_slice() else {
        return Err(Failure::args("compaction command needs 1 argument"));
    };
    let revision = go::parse_int(revision, 10).map_err(|why| Failure::new(Exit::Error, why))?;
    let request = pb::CompactionRequest { revision, physical: context.flags.is_on("physical") };
    let session = context.connect().await?;
    session.call(Retry::Once, request).await?;
    super::emit(format!("compacted revision {revision}\n").into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::ctl::tree;

    fn flags(line: &[&str]) -> Flags {
        let found = tree::find(&line.iter().map(|w| w.to_string()).collect::<Vec<_>>()).expect("a command");
        Flags::parse(found.flags(), &found.line).expect("a good line")
    }

    #[test]
    fn ranges_follow_the_flags() {
        let range = |line: &[&str]| {
            let request = range_request(&flags(line)).expect("a good line");
            (request.key.to_vec(), request.range_end.to_vec())
        };
        assert_eq!(range(&["get", "a"]), (b"a".to_vec(), vec![]));
        assert_eq!(range(&["get", "a", "c"]), (b"a".to_vec(), b"c".to_vec()));
        assert_eq!(range(&["get", "a", "--prefix"]), (b"a".to_vec(), b"b".to_vec()));
        assert_eq!(range(&["get", "a", "--from-key"]), (b"a".to_vec(), vec![0]));
        assert_eq!(range(&["get", "", "--prefix"]), (vec![0], vec![0]));
        assert_eq!(range(&["get", "", "--from-key"]), (vec![0], vec![0]));
        assert_eq!(range(&["get", ""]), (vec![], vec![]));
    }

    #[test]
    fn revision_filter_flags_are_set_in_the_range_request() {
        let line =
            ["get", "a", "--min-mod-rev=1", "--max-mod-rev=2", "--min-create-rev=3", "--max-create-rev=4"];
        let got = range_request(&flags(&line)).expect("a good line");
        let modified = (got.min_mod_revision, got.max_mod_revision);
        assert_eq!((modified, got.min_create_revision, got.max_create_revision), ((1, 2), 3, 4));
    }

    #[test]
    fn invalid_arguments_fail_with_etcdctl_messages() {
        for (line, exit, text) in [
            (
                &["get"][..],
                Exit::BadArgs,
                "get command needs one argument as key and an optional argument as range_end",
            ),
            (&["get", "a", "b", "--prefix"], Exit::BadArgs, TOO_MANY),
            (&["get", "a", "--prefix", "--from-key"], Exit::BadArgs, ONE_OF),
            (&["get", "a", "--order=x"], Exit::BadFeature, "bad sort order x"),
            (&["get", "a", "--sort-by=x"], Exit::BadFeature, "bad sort target x"),
            (&["get", "a", "--consistency=x"], Exit::BadFeature, "unknown consistency flag \"x\""),
        ] {
            assert_eq!(range_request(&flags(line)), Err(Failure::new(exit, text)), "{line:?}");
        }
        assert_eq!(
            put_request(&flags(&["put", "a", "b", "--lease=zz"]), &mut &b""[..]),
            Err(Failure::args(
                "bad lease ID (strconv.ParseInt: parsing \"zz\": invalid syntax), expecting ID in Hex"
            ))
        );
        assert_eq!(put_request(&flags(&["put", "a"]), &mut &b""[..]), Err(Failure::args(PUT_ARGS)));
        assert!(delete_request(&flags(&["del", "a", "b", "c"])).is_err());
    }

    #[test]
    fn put_reads_the_value_from_stdin_unchanged() {
        let request = put_request(&flags(&["put", "a"]), &mut &b"v\n"[..]).expect("a value");
        assert_eq!(request.value, &b"v\n"[..]);
    }
}
