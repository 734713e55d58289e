//! The log lines that etcdutl writes to standard error while it works, in columns for people.

use crate::cli::{
    clock::{now, rfc3339},
    output::json::string,
};

/// A field's value.
pub enum Field<'a> {
    /// A text.
    Text(&'a str),
    /// A number.
    Number(u64),
    /// A list of strings.
    List(&'a [String]),
}

/// Writes a line: time, level, place, what happened, and its details as JSON.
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
    tell!("{time}Z\tinfo\t{place}\t{message}{details}");
}
