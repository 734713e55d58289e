//! Parses URL-encoded forms, queries and paths for the v2 API. For compatibility with etcd, it is as strict as Go's
//! `net/http` and uses the same error texts.

use std::collections::BTreeMap;

use crate::go;

/// The maximum size of a form in a request body, in bytes, as in Go's `net/http`.
pub(super) const BODY_BYTES_MAX: usize = 10 << 20;

/// The maximum number of form fields in one request body or one URL query, as in Go.
const FIELDS_MAX: usize = 10_000;

/// The decoded form fields of a request, by name. If a name is repeated, only its first value is kept.
#[derive(Debug, Default)]
pub(super) struct Form(BTreeMap<String, String>);

impl Form {
    /// Parses a URL-encoded body or query, and adds the fields that the form does not have yet. The error is the text
    /// that Go would return.
    pub fn add(&mut self, encoded: &[u8]) -> Result<(), String> {
        let fields = encoded.split(|byte| *byte == b'&');
        if fields.clone().count() > FIELDS_MAX {
            return Err("number of URL query parameters exceeded limit".into());
        }
        if encoded.contains(&b';') {
            return Err("invalid semicolon separator in query".into());
        }
        for field in fields {
            let mut parts = field.splitn(2, |byte| *byte == b'=');
            let name = unescape_field(parts.next().unwrap_or_default())?;
            let value = unescape_field(parts.next().unwrap_or_default())?;
            self.0.entry(name).or_insert(value);
        }
        Ok(())
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }
}

fn unescape_field(encoded: &[u8]) -> Result<String, String> {
    // Validate before replacing `+`, so that an error quotes the original text.
    go::url::path_unescape(encoded)?;
    let with_spaces: Vec<u8> = encoded.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
    unescape(&with_spaces)
}

/// Percent-decodes a URL path. Each byte that is not valid UTF-8 becomes U+FFFD, as it does in etcd's responses and
/// snapshots.
pub(super) fn unescape(encoded: &[u8]) -> Result<String, String> {
    let bytes = go::url::path_unescape(encoded)?;
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    Ok(text)
}

/// Returns whether `content_type` denotes a URL-encoded form, or Go's error text if it is malformed. The v2 keys API
/// ignores any other body, including a multipart form.
pub(super) fn is_form(content_type: &str) -> Result<bool, String> {
    if content_type.is_empty() {
        return Ok(false);
    }
    let (media_type, mut parameters) =
        content_type.split_at(content_type.find(';').unwrap_or(content_type.len()));
    let media_type = media_type.trim();
    let rest = skip_token(media_type).ok_or("mime: no media type")?;
    if !rest.is_empty() {
        let subtype = rest.strip_prefix('/').ok_or("mime: expected slash after first token")?;
        let after_subtype = skip_token(subtype).ok_or("mime: expected token after slash")?;
        if !after_subtype.is_empty() {
            return Err("mime: unexpected content after media subtype".into());
        }
    }
    while !matches!(parameters.trim(), "" | ";") {
        parameters = skip_parameter(parameters).ok_or("mime: invalid media parameter")?;
    }
    Ok(media_type.eq_ignore_ascii_case("application/x-www-form-urlencoded"))
}

/// Skips the MIME token at the start of `text` and returns the rest. Returns `None` if `text` does not start with a
/// token.
fn skip_token(text: &str) -> Option<&str> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_graphic() && !r#"()<>@,;:\"/[]?="#.contains(c));
    if rest.len() < text.len() { Some(rest) } else { None }
}

/// Skips one media type parameter, `; name=value` or `; name="value"`, at the start of `text` and returns the rest.
/// Returns `None` if the parameter is malformed.
fn skip_parameter(text: &str) -> Option<&str> {
    let name = text.trim_start().strip_prefix(';')?.trim_start();
    let value = skip_token(name)?.trim_start().strip_prefix('=')?.trim_start();
    let Some(quoted) = value.strip_prefix('"') else { return skip_token(value) };
    let mut letters = quoted.chars();
    loop {
        match letters.next()? {
            '"' => return Some(letters.as_str()),
            '\\' => {
                letters.next();
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_unescape_keeps_plus_and_rejects_partial_escapes() {
        assert_eq!(unescape(b"/a+b%2Fc%E2%80").as_deref(), Ok("/a+b/c\u{fffd}\u{fffd}"));
        assert_eq!(unescape(b"/a%2"), Err(r#"invalid URL escape "%2""#.into()));
        assert_eq!(unescape(b"/%zzz"), Err(r#"invalid URL escape "%zz""#.into()));
    }

    #[test]
    fn the_fields_of_a_form_are_limited() {
        assert_eq!(Form::default().add(&[b'&'; FIELDS_MAX - 1]), Ok(()));
        assert!(Form::default().add(&[b'&'; FIELDS_MAX]).is_err());
    }
}
