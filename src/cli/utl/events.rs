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

/// Writes an info-level log line to standard error: the time, the level, the source location `place`, the `message`,
/// and the `fields` as JSON.
pub fn info(place: &str, message: &str, fields: &[(&str, Field<'_>)]) {
    let time = rfc3339(now());
    let time = time.split_once('.').map_or(time.as_str(), |(seconds, _)| seconds);
    let value = |field: &Field<'_>| match field {
        Field::Text(text) => string(text),
        Field::Number(number) => number.to_string(),
        Field::List(texts) => {
            format!("[{}]", texts.iter().map(|text| string(text)).collect::<Vec<_>>().join(","))
        }
    };
    let fields: Vec<_> =
        fields.iter().map(|(name, field)| format!("{}: {}", string(name), value(field))).collect();
    let details = if fields.is_empty() { String::new() } else { format!("\t{{{}}}", fields.join(", ")) };
    diag!("{time}Z\tinfo\t{place}\t{message}{details}");
}
