//! Who may reach what: listeners, tokens between members, the log of failed logins, and the modes of files. Real etcd
//! judges each of them in the ignored tests.

mod client;
mod console;
mod forwarding;
mod listeners;
mod logins;
mod modes;
mod origins;
mod routes;
mod tokens;
mod v2;
mod watches;

use std::path::Path;

use support::{process::Program, server::Member};

/// Runs a command with the usual umask.
const UMASK: [&str; 3] = ["/bin/sh", "-c", "umask 022 && exec \"$0\" \"$@\""];

/// Makes a member run `binary` in its own directory, with quick logins and writes.
fn running(member: Member, binary: &Path) -> Member {
    let dir = member.dir().to_owned();
    member.binary(binary).prefix(UMASK).current_dir(dir).line("--bcrypt-cost=4 --unsafe-no-fsync")
}

/// A command that runs in `folder`. `line` is split at white space.
fn command(binary: &Path, folder: &Path, line: &str) -> Program {
    Program::new(binary).prefix(UMASK).current_dir(folder).line(line)
}
