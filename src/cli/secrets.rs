//! Redacts passwords and tokens in what the server logs: the values of flags and environment variables, and the
//! credentials in URLs.

use std::borrow::Cow;

/// The placeholder that replaces a secret in the log. Go's `net/url` package uses the same string.
const HIDDEN: &str = "xxxxx";

/// The flags whose values may be secret. `--discovery-user` can be `NAME:PASSWORD`, and the `--discovery` URL ends with
/// its token.
const SECRET_FLAGS: [&str; 4] = ["discovery", "discovery-password", "discovery-token", "discovery-user"];

/// Words that mark an unrecognized `ETCD_` environment variable as secret if its name contains one, as in
/// `ETCD_ROOT_PASSWORD`.
const SECRET_WORDS: [&str; 8] = ["AUTH", "CRED", "KEY", "PASS", "PWD", "SECRET", "TOKEN", "USER"];

/// Returns the value of `flag` as it may be logged: unchanged, or a placeholder if it may contain a secret.
pub(super) fn redact_flag_value<'v>(flag: &str, value: &'v str) -> &'v str {
    // The query string of a backup URL may hold a signature.
    let may_have_signature = flag == "backup-url" && value.contains(['?', '#']);
    hide_if(SECRET_FLAGS.contains(&flag) || may_have_signature, value)
}

/// Returns the value of an unrecognized environment variable as it may be logged: unchanged, or a placeholder if it may
/// be a secret.
pub(super) fn of_unknown_variable<'v>(name: &str, value: &'v str) -> &'v str {
    hide_if(SECRET_WORDS.iter().any(|word| name.contains(word)), value)
}

/// Returns the placeholder if `is_secret` is true, and otherwise `value`. A value that contains `@` is always hidden,
/// because it may be an address with a password.
fn hide_if(is_secret: bool, value: &str) -> &str {
    if is_secret || value.contains('@') { HIDDEN } else { value }
}

/// Returns a log line with the user name and password of every URL replaced by a placeholder.
pub(super) fn without_userinfo(line: &str) -> Cow<'_, str> {
    if !line.contains('@') {
        return line.into();
    }
    let mut parts = line.split("://");
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let authority = part.split(['/', '"', ' ']).next().unwrap_or_default();
        match authority.rfind('@') {
            // A leading `@` starts the name of an abstract Unix socket.
            None | Some(0) => shown.extend(["://", part]),
            Some(at) => shown.extend(["://", HIDDEN, &part[at..]]),
        }
    }
    shown.into()
}

#[cfg(test)]
mod tests {
    use super::without_userinfo;

    #[test]
    fn only_user_and_password_of_urls_are_redacted() {
        for (line, shown) in [
            (r#"{"url":"http://me:p@ss@host:1/a@b"}"#, r#"{"url":"http://xxxxx@host:1/a@b"}"#),
            ("a=http://a:1,b=https://token@b:1", "a=http://a:1,b=https://xxxxx@b:1"),
            (r#"{"url":"http://a","user":"me@b"}"#, r#"{"url":"http://a","user":"me@b"}"#),
            ("unix://@abstract:1 or http://a of me@b", "unix://@abstract:1 or http://a of me@b"),
        ] {
            assert_eq!(without_userinfo(line), shown);
        }
    }
}
