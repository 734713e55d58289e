//! Keeps passwords and tokens out of the log.

use std::borrow::Cow;

/// What the log has in place of a secret; Go's package `url` uses the same.
const HIDDEN: &str = "xxxxx";

/// The flags whose values are secret, or may be: a user is `NAME:PASSWORD`, and a discovery URL ends with its token.
const SECRET_FLAGS: [&str; 4] = ["discovery", "discovery-password", "discovery-token", "discovery-user"];

/// If a variable that is not ours has one of these in its name, it counts as a secret: `ETCD_ROOT_PASSWORD`.
const SECRET_WORDS: [&str; 8] = ["AUTH", "CRED", "KEY", "PASS", "PWD", "SECRET", "TOKEN", "USER"];

/// What the log may show of the value of a flag.
pub(super) fn of_flag<'v>(flag: &str, value: &'v str) -> &'v str {
    // A query may be a signature.
    hide_if(SECRET_FLAGS.contains(&flag) || (flag == "backup-url" && value.contains(['?', '#'])), value)
}

/// What the log may show of the value of a variable that belongs to no flag.
pub(super) fn of_unknown_variable<'v>(name: &str, value: &'v str) -> &'v str {
    hide_if(SECRET_WORDS.iter().any(|word| name.contains(word)), value)
}

/// A value with `@` is hidden, too. It may be an address with a password, in any syntax.
fn hide_if(is_secret: bool, value: &str) -> &str {
    if is_secret || value.contains('@') { HIDDEN } else { value }
}

/// A line of the log without the user and the password of any URL in it.
pub(super) fn without_userinfo(line: &str) -> Cow<'_, str> {
    if !line.contains('@') {
        return line.into();
    }
    let mut parts = line.split("://");
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let authority = part.split(['/', '"', ' ']).next().unwrap_or_default();
        match authority.rfind('@') {
            // With nothing before it, `@` begins the name of an abstract unix socket.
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
    fn urls_lose_their_user_and_password_and_nothing_else() {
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
