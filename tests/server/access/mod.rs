//! Tests access control with real processes: which listener serves which caller, the credentials of requests that
//! members forward, the logging of failed logins, and file permissions. The ignored tests check the same expectations
//! against real etcd.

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

/// A command prefix that runs the rest of the command line with the usual umask, 022.
const UMASK: [&str; 3] = ["/bin/sh", "-c", "umask 022 && exec \"$0\" \"$@\""];

/// Configures `member` to run `binary` in the member's own directory with umask 022. A low bcrypt cost and no fsync
/// keep logins and writes fast.
fn running(member: Member, binary: &Path) -> Member {
    let dir = member.dir().to_owned();
    member.binary(binary).prefix(UMASK).current_dir(dir).line("--bcrypt-cost=4 --unsafe-no-fsync")
}

/// Builds a command that runs `binary` in `folder` with umask 022. `line` is split into arguments at white space.
fn command(binary: &Path, folder: &Path, line: &str) -> Program {
    Program::new(binary).prefix(UMASK).current_dir(folder).line(line)
}
