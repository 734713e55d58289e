//! Builds the shell commands that `ctl undo` suggests to the operator as a next step. They repeat the arguments of the
//! current invocation, quoted for a shell and without passwords or tokens.

use crate::cli::{
    ctl::tree::{GLOBAL_FLAGS, undo::UNDO_FLAGS},
    gnu_flags::{Flags, Kind},
    words,
};

/// The flags that are not repeated in a suggested command: secrets, and flags such as `--yes` that the next step must
/// not inherit.
const LEFT_OUT: [&str; 7] = ["password", "auth-jwt-token", "write-out", "rev", "since", "yes", "dry-run"];

/// The current `undo` invocation as a shell command, for suggesting the next step. It is split into `start` and `end`,
/// so that more flags can be inserted between them.
pub struct CommandLine {
    start: String,
    end: String,
    /// The start of a command line for any other `ctl` command: the program name and the global flags that the user
    /// gave.
    ctl: String,
}

impl CommandLine {
    /// Rebuilds the `undo` command line from `program` and `flags`. Call it before `ETCDCTL_*` variables are applied to
    /// `flags`, because a command that repeats a variable as a flag fails with a conflict.
    pub fn new(program: &str, flags: &Flags) -> Self {
        let is_link = program.rsplit('/').next() == Some("etcdctl");
        let mut ctl = format!("{}{}", quote(program), if is_link { "" } else { " ctl" });
        let mut start = format!("{ctl} undo");
        let args: String = flags.args.iter().map(|arg| format!(" {}", quote(arg))).collect();
        let mut end = String::new();
        // Arguments that look like flags must come last, after `--`.
        if flags.args.iter().any(|arg| arg.starts_with('-')) {
            end = format!(" --{args}");
        } else {
            start.push_str(&args);
        }

        for flag in UNDO_FLAGS.iter().chain(GLOBAL_FLAGS) {
            let name = flag.name;
            if !flags.is_given(name) || LEFT_OUT.contains(&name) {
                continue;
            }
            let value = flags.text(name);
            let word = match flag.kind {
                Kind::Bool if flags.is_on(name) => format!(" --{name}"),
                // Without `--password`, what follows a colon in `--user` is the password.
                _ if name == "user" && !flags.is_given("password") => {
                    let user = value.split(':').next().unwrap_or_default();
                    format!(" --user={}", quote(user))
                }
                _ => format!(" --{name}={}", quote(value)),
            };
            start.push_str(&word);
            if GLOBAL_FLAGS.iter().any(|global| global.name == name) {
                ctl.push_str(&word);
            }
        }
        Self { start, end, ctl }
    }

    /// Returns a shell command that runs the `ctl` subcommand `command` with the current global flags, such as the
    /// endpoints and the user.
    pub fn for_subcommand(&self, command: &str) -> String {
        format!("{} {command}", self.ctl)
    }

    pub fn with(&self, flags: &str) -> String {
        format!("{} {flags}{}", self.start, self.end)
    }
}

/// Quotes `word` so that a shell reads it literally. Control characters are escaped, so the result is safe to print on
/// a terminal.
fn quote(word: &str) -> String {
    quote_bytes(&words::bytes(word))
}

/// Quotes arbitrary bytes, such as a key, as one shell word that is safe to print on a terminal.
pub fn quote_bytes(bytes: &[u8]) -> String {
    let word = String::from_utf8_lossy(bytes);
    if !bytes.is_empty()
        && bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || b"@%+:,./_-".contains(byte))
    {
        return word.into_owned();
    }
    if bytes.iter().all(|byte| (b' '..=b'~').contains(byte)) {
        return format!("'{}'", word.replace('\'', r"'\''"));
    }
    format!("$'{}'", bytes.escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(program: &str, line: &[&str]) -> String {
        let line: Vec<_> = line.iter().map(ToString::to_string).collect();
        let flags = Flags::parse(UNDO_FLAGS.iter().chain(GLOBAL_FLAGS).copied(), &line).unwrap();
        CommandLine::new(program, &flags).with("--rev=4")
    }

    #[test]
    fn suggested_command_omits_passwords_and_the_yes_flag() {
        let line = ["--prefix", "/a/", "--user=root:secret", "--endpoints=a:1,b:2", "--yes", "--since=3"];
        assert_eq!(
            next("etcdctl", &line),
            "etcdctl undo /a/ --prefix --endpoints=a:1,b:2 --user=root --rev=4"
        );
        assert_eq!(next("./kontiki", &["k", "--password=secret"]), "./kontiki ctl undo k --rev=4");
    }

    #[test]
    fn keys_are_quoted_for_the_shell() {
        assert_eq!(next("etcdctl", &["", "$(it's)"]), r"etcdctl undo '' '$(it'\''s)' --rev=4");
        assert_eq!(next("etcdctl", &["--", "-\x1b'\n"]), r"etcdctl undo --rev=4 -- $'-\x1b\'\n'");
    }
}
