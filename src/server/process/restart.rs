//! Replaces the process with a new one of the same program, with the same arguments. The new process does not repeat
//! what those ask to be done once.
#![allow(clippy::disallowed_methods, reason = "it works on the program's own file")]

use std::{
    env, io,
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{self, Command},
};

use rustix::{fs::Mode, process::umask};

use crate::server::settings::Config;

/// The variable with the id of a process that has replaced itself. The id keeps it from applying to a child.
const RESTARTED: &str = "KONTIKI_RESTARTED_PID";

/// Clears the options that act once, if this process has replaced itself. They may have come from flags, variables or the
/// configuration file. The options of a bootstrap need no clearing: they count only in a directory without a member.
pub(crate) fn skip_one_time_actions(config: &mut Config) {
    if env::var(RESTARTED).is_ok_and(|id| id == process::id().to_string()) {
        (config.force_new_cluster, config.take_over_etcd) = (false, false);
    }
}

/// What a new process has to get back.
pub(crate) struct Restart {
    /// The server restricts it once it has made its sockets.
    umask: Mode,
}

impl Restart {
    /// Call this before the server starts.
    pub fn prepare() -> Self {
        let operators = umask(Mode::RWXG | Mode::RWXO);
        umask(operators);
        Self { umask: operators }
    }

    /// Returns only if it has failed. The process keeps its id, so a service manager sees no restart.
    pub fn exec(self) -> io::Error {
        let mut args = env::args_os();
        let called = PathBuf::from(args.next().unwrap_or_default());
        // The process is named after the file, which may be a link called `etcd`. An upgrade may have deleted it.
        let running = env::current_exe().ok().filter(|program| program.exists());
        let program = match running {
            Some(running) if called.is_absolute() && called.canonicalize().is_ok_and(|to| to == running) => {
                called.clone()
            }
            Some(running) => running,
            None => "/proc/self/exe".into(),
        };
        umask(self.umask);
        Command::new(program).arg0(called).args(args).env(RESTARTED, process::id().to_string()).exec()
    }
}
