//! Replaces the process with a new one of the same program, with the same arguments.
#![allow(clippy::disallowed_methods, reason = "it works on the program's own file")]

use std::{env, io, os::unix::process::CommandExt as _, path::PathBuf, process::Command};

use rustix::{fs::Mode, process::umask};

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
        Command::new(program).arg0(called).args(args).exec()
    }
}
