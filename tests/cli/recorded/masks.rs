//! Normalizes recorded and actual etcdctl output so that `replay` can compare them. It masks what varies between runs:
//! ids, times, sizes, Raft terms and indices, and the order of unordered items.

use std::sync::LazyLock;

use regex::{Captures, Regex};
use serde_json::{Map, Value};

/// The masks applied to each line of output, as (pattern, replacement).
static RULES: LazyLock<Vec<(Regex, &'static str)>> = LazyLock::new(|| {
    let rules = [
        (r"localhost:", "127.0.0.1:"),
        // Later etcd versions print these additions.
        (r"added as learner to", "added to"),
        (r#","storageVersion":"3\.5\.0","dbSizeQuota":\d+,"downgradeInfo":\{\}"#, ""),
        (r#","hash_revision":\d+|,"CancelReason":"""#, ""),
        (r#"("clientURLS":\[[^\]]*\]),"clientURLs":\[[^\]]*\]"#, "$1"),
        (r"memberID:\d+", "memberID:ID"),
        (r"\bMember +", "Member "),
        (r"\b[0-9a-f]{13,16}\b|\b\d{15,20}\b", "ID"),
        (r"^(Leadership transferred from).*", "$1"),
        (r#""(raft_?[tT]erm|raftIndex|raftAppliedIndex|dbSize|dbSizeInUse|hash|ttl)":\d+"#, r#""$1":N"#),
        (r#""(RaftTerm|RaftIndex|RaftAppliedIndex|DBSize|Hash)" : [1-9]\d*"#, r#""$1" : N"#),
        (r#"("[vV]ersion" ?: ?)"3\.[57]\.\d+""#, r#"$1"3.5.N""#),
        (
            r"ID, 3\.[57]\.\d+, [0-9.]+ [kMG]?B, (\w+), (\w+), \d+, \d+, \d+",
            "ID, 3.5.N, SIZE, $1, $2, TERM, INDEX, INDEX",
        ),
        (
            r"\| +3\.[57]\.\d+ \| +[0-9.]+ [kMG]?B( \|.*?\|.*?\|) +\d+ \| +\d+ \| +\d+ \|",
            "| 3.5.N | SIZE$1 TERM | INDEX | INDEX |",
        ),
        (r"(127\.0\.0\.1:\d+)(, | \| +)\d{5,10}\b", "$1$2 HASH"),
        (r"\b\d+(\.\d+)?(ms|µs|s)\b", "TOOK"),
        (r"remaining\(\w+\)", "remaining(N)"),
        (r#""TTL" : \d+"#, r#""TTL" : N"#),
        (r"found \d+ leases", "found N leases"),
        (r#"(\{"id":ID\},?)+"#, "LEASES"),
        (r"used : .* MB", "used : N MB"),
        (r"\b(1=ID 2=ID (?:3=\d+ )?)4=\d+", "${1}4=N"),
        // A key that holds an id.
        (r#""key":"[A-Za-z0-9+/=]{24,}""#, r#""key":"KEY""#),
        (r"-{2,}", "-"),
        (r"  +", " "),
    ];
    rules.map(|(pattern, text)| (Regex::new(pattern).expect("it is one"), text)).into()
});

/// Matches the output lines that are not compared: progress bars, retry counts, `stty` errors without a terminal,
/// etcd's log line before it parses its flags, and HTTP headers, whose order varies.
static NOISE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(
        r#"(?i)^\r.*%|^<\d+ more such|^stty: |"msg":"Running: "|^(access-control|content|x-content|grpc-metadata|date)[a-z-]*: .*\r$"#,
    )
    .expect("it is one")
});

/// The lines of `-w fields` that later versions added. `tests/advice/tools.sh` compares them with those of etcdctl 3.7.
const ADDED_FIELDS: [&str; 6] = [
    "HashRevision",
    "StorageVersion",
    "DBSizeInUse",
    "DBSizeQuota",
    "DowngradeTargetVersion",
    "DowngradeEnabled",
];

/// Matches revisions in the output. They are masked for recordings that don't contain every write of the original
/// session.
static REVISIONS: LazyLock<Regex> = LazyLock::new(|| {
    let names = r#""((?:Prev)?(?:revision|create_revision|mod_revision|CreateRevision|ModRevision|Revision))" ?: ?\d+"#;
    Regex::new(&format!(
        r"{names}|(ETCD_(?:LOCK_REV|WATCH_REVISION)=|progress notify: |evision:? ?|1=ID 2=ID 3=)\d+"
    ))
    .expect("it is one")
});

/// Returns `text` with everything masked that varies between runs. If `revisions` is true, revisions are masked too.
pub fn masked(text: &str, revisions: bool) -> String {
    let mut lines = Vec::new();
    let mut usage = false;
    for line in text.split('\n') {
        // Kontiki has its own usage texts, and the recordings omit etcdctl's.
        if line.starts_with("<usage block") || line == "NAME:" || line == "Usage:" {
            usage = true;
            lines.push("usage".to_owned());
        }
        if usage && !line.starts_with("Error: ") {
            continue;
        }
        usage = false;
        if NOISE.is_match(line) || ADDED_FIELDS.iter().any(|name| line.starts_with(&format!("{name:?} : "))) {
            continue;
        }
        lines.push(masked_line(line, revisions));
    }
    // The number of retries and the number of remaining leases depend on timing.
    let several = |line: &str| line.starts_with("log:") || line == "ID" || line == "\"ID\" : ID";
    lines.dedup_by(|next, last| next == last && several(next));
    lines.join("\n")
}

fn masked_line(line: &str, revisions: bool) -> String {
    // The recorder truncated stack traces, and with them the end of the JSON line.
    let whole = line.split_once(r#","stacktrace":"<trimmed"#).map(|(event, _)| format!("{event}}}"));
    if let Ok(Value::Object(event)) = serde_json::from_str(whole.as_deref().unwrap_or(line))
        && event.contains_key("level")
    {
        return format!("log: {}", event_text(event));
    }
    let mut line =
        RULES.iter().fold(line.to_owned(), |line, (rule, text)| rule.replace_all(&line, *text).into());
    if revisions {
        let name = |found: &Captures<'_>| {
            let name = found.get(1).or(found.get(2)).map_or("", |name| name.as_str());
            format!("{name}=R")
        };
        line = REVISIONS.replace_all(&line, name).into();
    }
    line
}

/// Splits `text` into words and sorts them, to compare output whose order depends on ids.
pub fn sorted(text: &str) -> String {
    let mut words: Vec<_> =
        text.split([',', '{', '}', '[', ']', '"', '\n', ' ']).filter(|word| !word.is_empty()).collect();
    words.sort_unstable();
    words.join(" ")
}

/// Returns the comparable fields of one JSON log line of etcdctl, without timestamps, source locations and addresses.
fn event_text(mut event: Map<String, Value>) -> String {
    event
        .retain(|name, _| ["level", "msg", "error", "environment-variable", "path"].contains(&name.as_str()));
    Value::Object(event).to_string()
}

/// Renders protobuf output as text, so that the ids in it can be masked. Bytes that are not a protobuf message are read
/// as UTF-8.
pub fn message(bytes: &[u8]) -> String {
    fields(bytes).unwrap_or_else(|| String::from_utf8_lossy(bytes).into_owned())
}

/// Renders the protobuf fields in `bytes` as `number=value` pairs. Returns `None` unless all of the bytes parse as a
/// message.
fn fields(mut bytes: &[u8]) -> Option<String> {
    use prost::encoding::{WireType, decode_key, decode_varint};

    let mut text = String::new();
    while !bytes.is_empty() {
        let (number, kind) = decode_key(&mut bytes).ok()?;
        let value = match kind {
            WireType::Varint => decode_varint(&mut bytes).ok()?.to_string(),
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                let (inner, rest) = bytes.split_at_checked(length)?;
                bytes = rest;
                fields(inner).map_or_else(
                    || format!("{:?}", String::from_utf8_lossy(inner)),
                    |text| format!("{{{text}}}"),
                )
            }
            _ => return None,
        };
        text += &format!("{number}={value} ");
    }
    Some(text)
}
