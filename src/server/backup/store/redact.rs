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
        let is_secret = |(name, value): &&(String, String)| {
            SECRET_WORDS.iter().any(|word| name.contains(word))
                && !name.ends_with("_FILE")
                && value.len() >= SECRET_CHARS_MIN
        };
        let mut secrets: Vec<_> =
            variables.iter().filter(is_secret).map(|(_, value)| value.clone()).collect();
        // Replace the longest first, because one secret may contain another.
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        Self { secrets }
    }

    /// Formats `error` as one line without secrets. Appends its root cause, which the client's own message omits.
    pub fn describe(&self, error: &(dyn Error + 'static)) -> String {
        let mut text = error.to_string();
        let first = std::iter::successors(Some(error), |&error| error.source()).last();
        let cause = explanation(error).or(first.map(ToString::to_string)).unwrap_or_default();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
        self.redact(&text)
    }

    fn redact(&self, text: &str) -> String {
        let text =
            self.secrets.iter().fold(without_details(text), |text, secret| text.replace(secret, HIDDEN));
        let words = text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
        words.map(bare_url).collect::<Vec<_>>().join(" ").chars().take(CHARS_MAX).collect()
    }
}

/// If `text` contains an XML error response, reduces that response to its code and its message.
fn without_details(text: &str) -> String {
    let element =
        |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0);
    match ["<?xml", "<Error"].iter().find_map(|start| text.split_once(start)) {
        Some((before, _)) => {
            before.to_owned()
                + &["Code", "Message"].into_iter().filter_map(element).collect::<Vec<_>>().join(": ")
        }
        None => text.to_owned(),
    }
}

/// Returns `word` with the user and password of its URL hidden, and the query removed. A word without a URL is returned
/// unchanged.
fn bare_url(word: &str) -> String {
    let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
    let rest = rest.split('?').next().unwrap_or_default();
    match rest.rsplit_once('@') {
        Some((_, place)) => format!("{scheme}://{HIDDEN}@{place}"),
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
