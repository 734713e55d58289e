//! The file of an export. It has the form of `etcdctl get --prefix -w json`: keys and values in base64, and integers as
//! numbers. `console/src/keys/transfer/file.ts` has the same rules.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, value::RawValue};

use crate::{
    cli::fail::{Exit, Failure},
    go,
    types::KeyValue,
    wire::etcdserverpb::ResponseHeader,
};

/// The maximum size of a file that is imported. An import holds the file and its decoded keys in memory.
pub const FILE_BYTES_MAX: u64 = 4 << 30;

const SHAPE: &str = "It should be an export, or the output of etcdctl get --prefix -w json";

const FIELDS: [&str; 6] = ["key", "value", "lease", "version", "create_revision", "mod_revision"];

pub fn head(header: &ResponseHeader) -> String {
    let ResponseHeader { cluster_id, member_id, revision, raft_term } = header;
    format!(
        r#"{{"header":{{"cluster_id":{cluster_id},"member_id":{member_id},"revision":{revision},"raft_term":{raft_term}}},"kvs":["#
    )
}

/// Returns the line of `kv`, after `count` earlier keys. As etcdctl does, it leaves out an empty value and no lease.
pub fn line(kv: &KeyValue, count: u64) -> String {
    let mut line = format!(
        r#"{}{{"key":"{}","create_revision":{},"mod_revision":{},"version":{}"#,
        if count > 0 { ",\n" } else { "\n" },
        STANDARD.encode(&kv.key),
        kv.created,
        kv.modified,
        kv.version
    );
    if !kv.value.is_empty() {
        line += &format!(r#","value":"{}""#, STANDARD.encode(&kv.value));
    }
    if kv.lease.0 != 0 {
        line += &format!(r#","lease":{}"#, kv.lease.0);
    }
    line + "}"
}

pub fn tail(count: u64) -> String {
    format!("\n],\"count\":{count}}}\n")
}

/// One key of a file.
#[derive(Debug, PartialEq, Eq)]
pub struct Item {
    pub key: Bytes,
    pub value: Bytes,
    pub had_lease: bool,
}

#[derive(Debug)]
pub struct KeyFile {
    pub items: Vec<Item>,
    pub warnings: Vec<&'static str>,
}

fn invalid(text: String) -> Failure {
    Failure::new(Exit::BadInput, text)
}

/// Parses a whole file. The error says what is wrong with it.
pub fn parse(bytes: Vec<u8>) -> Result<KeyFile, Failure> {
    #[derive(Deserialize)]
    struct Json<'t> {
        #[serde(borrow)]
        kvs: Option<Vec<&'t RawValue>>,
        header: Option<Value>,
        more: Option<Value>,
    }

    let text = decode_text(bytes).ok_or_else(|| invalid(format!("the file is not text. {SHAPE}")))?;
    let text = text.trim_start_matches('\u{feff}').trim();
    if text.is_empty() {
        return Err(invalid("the file is empty".into()));
    }
    let json: Json<'_> = serde_json::from_str(text)
        .map_err(|error| invalid(format!("the file is not the right JSON ({error}). {SHAPE}")))?;
    if !text.starts_with('{') || (json.kvs.is_none() && json.header.is_none()) {
        return Err(invalid(format!("the file has no \"kvs\". {SHAPE}")));
    }

    let mut items = Vec::new();
    let mut numbers = BTreeMap::new();
    for (number, entry) in (1..).zip(json.kvs.unwrap_or_default()) {
        let item = parse_item(entry, number)?;
        if let Some(first) = numbers.insert(item.key.clone(), number) {
            let key = go::quote(&item.key);
            return Err(invalid(format!(
                "the key {key} is in the file twice, as entries {first} and {number}"
            )));
        }
        items.push(item);
    }
    if items.is_empty() {
        return Err(invalid("the file has no keys".into()));
    }

    let mut warnings = Vec::new();
    if json.more == Some(Value::Bool(true)) {
        warnings.push("the file is incomplete: it was written with a limit, and more keys had its prefix");
    }
    if items.iter().all(|item| item.value.is_empty()) {
        warnings
            .push("all values in the file are empty, as after --keys-only. Keys that exist would be emptied");
    }
    Ok(KeyFile { items, warnings })
}

/// Decodes UTF-8, or the UTF-16 with a byte order mark that some tools of Windows write.
fn decode_text(bytes: Vec<u8>) -> Option<String> {
    let unit: fn([u8; 2]) -> u16 = match bytes[..] {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8(bytes).ok(),
    };
    let (pairs, _) = bytes.as_chunks();
    char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<_, _>>().ok()
}

fn parse_item(entry: &RawValue, number: u64) -> Result<Item, Failure> {
    let fields: Map<String, Value> = serde_json::from_str(entry.get())
        .map_err(|_| invalid(format!("entry {number} of the file is not an object. {SHAPE}")))?;
    let key = decode_field(&fields, "key", number)?;
    if key.is_empty() {
        return Err(invalid(format!("entry {number} of the file has no key")));
    }
    // A misspelt "value" would empty the key.
    if !fields.contains_key("value")
        && let Some(other) = fields.keys().find(|name| !FIELDS.contains(&name.as_str()))
    {
        let other = go::quote(other.as_bytes());
        return Err(invalid(format!("entry {number} of the file has {other}, but no \"value\"")));
    }
    let had_lease = fields.get("lease").is_some_and(|lease| !lease.is_null() && *lease != 0 && *lease != "0");
    Ok(Item { key, value: decode_field(&fields, "value", number)?, had_lease })
}

fn decode_field(fields: &Map<String, Value>, name: &str, number: u64) -> Result<Bytes, Failure> {
    let decoded = match fields.get(name) {
        None | Some(Value::Null) => Some(Vec::new()),
        Some(Value::String(text)) => STANDARD.decode(text).ok(),
        Some(_) => None,
    };
    decoded.map(Bytes::from).ok_or_else(|| {
        invalid(format!(
            "the {name} of entry {number} is not a string in base64, such as printf %s TEXT | base64 -w0 writes"
        ))
    })
}

/// Returns whether the base64 of `bytes` may be text that nobody has encoded. `true`, `8080` and `/app/url` are valid
/// base64, of other bytes.
pub fn may_be_plain(bytes: &[u8]) -> bool {
    // Any other length is padded with `=`, which plain text rarely ends with.
    let is_unpadded = !bytes.is_empty() && bytes.len().is_multiple_of(3);
    let is_kubernetes = bytes.starts_with(b"k8s\0") || bytes.starts_with(b"k8s:enc:");
    if !is_unpadded || is_kubernetes {
        return false;
    }
    let Ok(text) = str::from_utf8(bytes) else { return true };
    let field = STANDARD.encode(bytes);
    let letters = field.trim_end_matches(|letter: char| letter.is_ascii_digit());
    if letters.is_empty() || is_lower(&field) {
        return true;
    }
    // "UTF8" gives "Q1|", but "MTA0" is how 104 is encoded.
    let after_capital = letters.strip_prefix(|letter: char| letter.is_ascii_uppercase()).unwrap_or(letters);
    let is_word = is_lower(after_capital) || letters.bytes().all(|byte| byte.is_ascii_uppercase());
    if is_word && !text.chars().all(|letter| letter.is_ascii_alphanumeric() || "_ ./:-".contains(letter)) {
        return true;
    }
    // A short word can give UTF-8 by chance.
    if field.len() <= 8 {
        return text.chars().any(|letter| letter != '\n' && !(' '..='~').contains(&letter));
    }
    text.chars().any(|letter| letter.is_control() && !"\t\r\n".contains(letter))
}

/// Returns whether `word` has only lowercase ASCII letters.
fn is_lower(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(text: &str) -> String {
        parse(text.into()).unwrap_err().text.unwrap()
    }

    #[test]
    fn file_of_windows_or_the_gateway_is_read() {
        let text = "\u{feff}{\"kvs\":[{\"key\":\"YQ==\",\"value\":\"/wA=\",\"lease\":\"0\"},{\"key\":\"Yg==\",\"lease\":\"7\"}]}\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.into(), utf16] {
            let expected = [
                Item { key: "a".into(), value: Bytes::from_static(&[255, 0]), had_lease: false },
                Item { key: "b".into(), value: Bytes::new(), had_lease: true },
            ];
            assert_eq!(parse(bytes).unwrap().items, expected);
        }
    }

    #[test]
    fn faulty_file_is_refused_with_its_cause() {
        for (text, cause) in [
            (" \n", "is empty"),
            (r#"{"kvs":[{"key":"YQ==""#, "not the right JSON"),
            (r#"{"a":1}"#, "has no \"kvs\""),
            (r#"{"header":{}}"#, "has no keys"),
            (r#"{"kvs":[1]}"#, "not an object"),
            (r#"{"kvs":[{"value":"YQ=="}]}"#, "has no key"),
            (r#"{"kvs":[{"key":"YQ==","Value":"YQ=="}]}"#, "but no \"value\""),
            (r#"{"kvs":[{"key":"YQ==","value":"hello"}]}"#, "value of entry 1 is not a string in base64"),
            (r#"{"kvs":[{"key":"YR=="}]}"#, "key of entry 1 is not a string in base64"),
            (r#"{"kvs":[{"key":"YQ=="},{"key":"YQ=="}]}"#, "twice, as entries 1 and 2"),
        ] {
            assert!(error_of(text).contains(cause), "{text}: {}", error_of(text));
        }
    }

    #[test]
    fn text_that_happens_to_be_base64_is_doubted() {
        let is_doubted = |field: &str| may_be_plain(&STANDARD.decode(field).unwrap());
        for field in ["true", "8080", "/app/url", "UTF8", "Test", "password"] {
            assert!(is_doubted(field), "{field}");
        }
        for field in ["", "MTA0", "Zm9v", "/wA=", "L2FwcC91cmwx", "azhzAAr/"] {
            assert!(!is_doubted(field), "{field}");
        }
    }
}
