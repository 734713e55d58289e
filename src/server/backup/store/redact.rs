//! Turns the errors of an object store's client into one line without secrets, so that they can be logged.
//!
//! The errors quote the request's URL, which may be signed, and the response. S3's response to a wrong signature
//! repeats the request's headers, including the session token.

use std::error::Error;

use crate::server::net::explanation;

/// The text that replaces a secret in an error message, as elsewhere in the server's log.
const HIDDEN: &str = "xxxxx";

/// The maximum length of an error message, in characters. Without a limit, it could quote a whole HTML page from a
/// proxy.
const CHARS_MAX: usize = 600;

/// An environment variable's value is treated as a secret if its name contains one of these words.
const SECRET_WORDS: [&str; 3] = ["KEY", "SECRET", "TOKEN"];

/// The minimum length of a value that is treated as a secret. Hiding shorter values, as in
/// `AWS_SSE_BUCKET_KEY_ENABLED=true`, would garble the rest of a message.
const SECRET_CHARS_MIN: usize = 6;

/// Removes the secrets that an object store was configured with from its error messages.
pub(super) struct Redactor {
    secrets: Vec<String>,
}

impl Redactor {
    pub fn new(variables: &[(String, String)]) -> Self {
        let mut secrets = Vec::new();
        for (name, value) in variables {
            let names_secret =
                SECRET_WORDS.iter().any(|word| name.contains(word)) && !name.ends_with("_FILE");
            if names_secret && value.len() >= SECRET_CHARS_MIN {
                secrets.push(value.clone());
            }
        }
        // Replace the longest first, because one secret may contain another.
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        Self { secrets }
    }

    /// Formats `error` as one line without secrets. Appends its root cause, which the client's own message omits.
    pub fn describe(&self, error: &(dyn Error + 'static)) -> String {
        let mut text = error.to_string();
        let mut root = error;
        while let Some(source) = root.source() {
            root = source;
        }
        let cause = explanation(error).unwrap_or_else(|| root.to_string());
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
        self.redact(&text)
    }

    fn redact(&self, text: &str) -> String {
        let mut text = without_details(text);
        for secret in &self.secrets {
            text = text.replace(secret, HIDDEN);
        }
        let words: Vec<String> = text
            .split(|c: char| c.is_whitespace() || c.is_control())
            .filter(|word| !word.is_empty())
            .map(bare_url)
            .collect();
        words.join(" ").chars().take(CHARS_MAX).collect()
    }
}

/// If `text` contains an XML error response, reduces that response to its code and its message.
fn without_details(text: &str) -> String {
    let Some((before, _)) = ["<?xml", "<Error"].iter().find_map(|start| text.split_once(start)) else {
        return text.to_owned();
    };
    let parts: Vec<&str> =
        ["Code", "Message"].into_iter().filter_map(|name| xml_element(text, name)).collect();
    format!("{before}{}", parts.join(": "))
}

/// Returns the contents of the first XML element `name` in `text`.
fn xml_element<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    let (_, rest) = text.split_once(&format!("<{name}>"))?;
    let (contents, _) = rest.split_once(&format!("</{name}>"))?;
    Some(contents)
}

/// Returns `word` with the user and password of its URL hidden, and the query removed. A word without a URL is returned
/// unchanged.
fn bare_url(word: &str) -> String {
    let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
    let rest = rest.split('?').next().unwrap_or_default();
    match rest.rsplit_once('@') {
        Some((_, location)) => format!("{scheme}://{HIDDEN}@{location}"),
        None => format!("{scheme}://{rest}"),
    }
}

#[cfg(test)]
mod tests {
    use super::Redactor;

    #[test]
    fn a_message_keeps_the_cause_and_loses_the_secrets() {
        let variables =
            [("AWS_SECRET_ACCESS_KEY", "hidden/key"), ("AWS_REGION", "eu-west-1"), ("AWS_X_KEY", "in")];
        let redactor = Redactor::new(&variables.map(|(name, value)| (name.into(), value.into())));
        for (text, shown) in [
            ("GET https://a/b?sig=hidden in 3ms", "GET https://a/b in 3ms"),
            ("proxy (http://me:hidden@a:1) refused", "proxy (http://xxxxx@a:1) refused"),
            ("hidden/key is wrong in eu-west-1\n\u{1b}[2J", "xxxxx is wrong in eu-west-1 [2J"),
            (
                "403: <?xml version=\"1.0\"?>\n<Error><Code>SignatureDoesNotMatch</Code><Message>Check your key.</Message>\
                 <CanonicalRequest>x-amz-security-token:hidden</CanonicalRequest></Error>",
                "403: SignatureDoesNotMatch: Check your key.",
            ),
        ] {
            assert_eq!(redactor.redact(text), shown);
        }
        assert_eq!(redactor.redact(&"é".repeat(5000)).chars().count(), 600);
    }
}
