//! Writes progress log lines to standard error in the format of etcdutl: tab-separated columns, with the details as
//! JSON. The `utl` commands that mirror etcdutl's use it.

use crate::cli::{
    clock::{now, rfc3339},
    output::json::string,
};

/// The value of a field in an etcdutl-style log line.
pub enum Field<'a> {
    /// A string, printed in JSON quotes.
    Text(&'a str),
    /// An unsigned integer, printed without quotes.
    Number(u64),
    /// A list of strings, printed as a JSON array.
    List(&'a [String]),
}

impl Field<'_> {
    fn to_json(&self) -> String {
        match self {
            Self::Text(text) => string(text),
            Self::Number(number) => number.to_string(),
            Self::List(texts) => {
                let items: Vec<_> = texts.iter().map(|text| string(text)).collect();
                format!("[{}]", items.join(","))
            }
        }
    }
}

/// Writes an info-level log line to standard error: the time, the level, the source `location`, the `message`, and the
/// `fields` as JSON.
pub fn info(location: &str, message: &str, fields: &[(&str, Field<'_>)]) {
    let time = rfc3339(now());
    let time = time.split_once('.').map_or(time.as_str(), |(seconds, _)| seconds);

    let fields: Vec<_> =
        fields.iter().map(|(name, field)| format!("{}: {}", string(name), field.to_json())).collect();
    let details = if fields.is_empty() { String::new() } else { format!("\t{{{}}}", fields.join(", ")) };
    diag!("{time}Z\tinfo\t{location}\t{message}{details}");
}
