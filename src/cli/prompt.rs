//! Prompts for passwords and confirmations for the command-line tools. It reads from the terminal, or from standard
//! input if that is not a terminal.

use std::io::{IsTerminal as _, Read, Write};

use rustix::termios::{self, LocalModes, OptionalActions};

use crate::cli::fail::{Exit, Failure};

/// The byte that Ctrl-C produces when the terminal's signal handling is turned off.
const INTERRUPT: u8 = 3;
/// The byte that Ctrl-D produces. It ends the input.
const END: u8 = 4;
/// The byte that Ctrl-U sends. It clears the line.
const KILL: u8 = 21;
/// The two bytes that terminals send for the backspace key: BS and DEL.
const BACK: [u8; 2] = [8, 127];

/// Prints `prompt` to standard output, and reads a password without echoing it. Standard input need not be a terminal.
pub fn password(prompt: &str) -> Result<String, Failure> {
    match prompt_without_echo(prompt) {
        Ok(Some(password)) => Ok(password),
        Ok(None) => Err(Failure::silent(Exit::Interrupted)),
        Err(error) => Err(Failure::args(format!("failed to ask password: {error}"))),
    }
}

/// Prints `prompt`, and reads a line while the terminal's echo is off. Returns `None` if the user presses Ctrl-C.
fn prompt_without_echo(prompt: &str) -> std::io::Result<Option<String>> {
    let mut out = std::io::stdout().lock();
    write!(out, "{prompt}")?;
    out.flush()?;
    let line = {
        let quiet = Quiet::begin();
        read_line(&mut std::io::stdin().lock(), quiet.is_some())?
    };
    writeln!(out)?;
    Ok(line)
}

/// Prompts twice for the new password of `user`. Fails if the password is empty or the two entries differ.
pub fn new_password(user: &str) -> Result<String, Failure> {
    let first = password(&format!("Password of {user}: "))?;
    if first.is_empty() {
        return Err(Failure::args("empty password"));
    }
    if password(&format!("Type password of {user} again for confirmation: "))? != first {
        return Err(Failure::args("given passwords are different"));
    }
    Ok(first)
}

/// Prints a yes/no `question` to standard error, and returns whether the user answers `y` or `yes`.
pub fn confirm(question: &str) -> bool {
    if write!(std::io::stderr(), "{question} [y/N] ").is_err() {
        return false;
    }
    let Ok(Some(response)) = read_line(&mut std::io::stdin().lock(), false) else { return false };
    matches!(response.trim().to_lowercase().as_str(), "y" | "yes")
}

/// Reads a password from standard input without a prompt: the first line, without the white space around it. Fails if
/// a pipe gives an empty one, as it does when the command before it has failed.
pub fn piped_password() -> Result<String, Failure> {
    let line = read_line(&mut std::io::stdin().lock(), false)
        .map_err(|error| Failure::args(format!("failed to read the password: {error}")))?
        .unwrap_or_default();
    // Windows' tools may write a byte order mark.
    let password = line.trim_start_matches('\u{feff}').trim();
    if password.is_empty() && std::io::stdin().is_terminal() {
        // Somebody has pressed Enter, as etcd's own tests do.
        diag!("Warning: the password is empty, so anybody can log in as this user.");
    } else if password.is_empty() {
        return Err(Failure::args("empty password: the first line of standard input has none"));
    }
    if password.contains([char::REPLACEMENT_CHARACTER, '\0']) {
        return Err(Failure::args("the password on standard input is not text in UTF-8"));
    }
    Ok(password.to_owned())
}

/// Reads one line byte by byte, so that the following bytes remain for the next reader. If `edited` is true, the input
/// is a terminal with line editing turned off, and the editing keys are handled here. Returns `None` if the user
/// presses Ctrl-C.
fn read_line(input: &mut impl Read, edited: bool) -> std::io::Result<Option<String>> {
    let mut line = Vec::new();
    let mut byte = [0];
    while input.read(&mut byte)? == 1 {
        match byte[0] {
            b'\n' => break,
            b'\r' if edited => break,
            INTERRUPT if edited => return Ok(None),
            END if edited => break,
            KILL if edited => line.clear(),
            back if edited && BACK.contains(&back) => {
                line.pop();
            }
            other => line.push(other),
        }
    }
    if line.last() == Some(&b'\r') {
        line.pop();
    }
    Ok(Some(String::from_utf8_lossy(&line).into_owned()))
}

/// A guard that turns off the terminal's echo, line editing and signal keys until it is dropped. Ctrl-C is read as a
/// byte, because a `SIGINT` would kill the process and leave the terminal in this mode.
pub struct Quiet(termios::Termios);

impl Quiet {
    pub fn begin() -> Option<Self> {
        let before = termios::tcgetattr(std::io::stdin()).ok()?;
        let mut quiet = before.clone();
        quiet.local_modes -= LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG;
        termios::tcsetattr(std::io::stdin(), OptionalActions::Drain, &quiet).ok()?;
        Some(Self(before))
    }
}

impl Drop for Quiet {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = termios::tcsetattr(std::io::stdin(), OptionalActions::Drain, &self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, edited: bool) -> Option<String> {
        read_line(&mut text.as_bytes(), edited).expect("bytes can be read")
    }

    #[test]
    fn reading_a_line_leaves_the_rest_of_the_input() {
        let mut input = &b"one\ntwo\n"[..];
        assert_eq!(read_line(&mut input, false).expect("bytes").as_deref(), Some("one"));
        assert_eq!(input, b"two\n");
        assert_eq!(read("pw\r\n", false).as_deref(), Some("pw"));
        assert_eq!(read("", false).as_deref(), Some(""));
    }

    #[test]
    fn editing_keys_are_handled_in_terminal_input() {
        assert_eq!(read("px\x7fw\r", true).as_deref(), Some("pw"));
        assert_eq!(read("wrong\x15pw\n", true).as_deref(), Some("pw"));
        assert_eq!(read("\x7f\x7fpw\x04", true).as_deref(), Some("pw"));
        assert_eq!(read("pw\x03", true), None);
    }
}
