//! Restarts the server by replacing the process with a new run of the same program, with the same arguments. The new
//! process skips the one-time actions that those arguments request, such as `--force-new-cluster`.
#![allow(clippy::disallowed_methods, reason = "it works on the program's own file")]

use std::{
    env, io,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{self, Command},
};

use rustix::{fs::Mode, process::umask};

use crate::server::settings::Config;

/// The environment variable that a process sets to its own PID when it restarts itself. Comparing the PID keeps the
/// variable from applying to child processes.
const RESTARTED: &str = "KONTIKI_RESTARTED_PID";

/// Clears the one-time options `force_new_cluster` and `take_over_etcd` if this process has restarted itself, whether
/// they came from flags, variables or the configuration file. The bootstrap options need no clearing, because they
/// apply only to a directory without a member.
pub(crate) fn skip_one_time_actions(config: &mut Config) {
    if env::var(RESTARTED).is_ok_and(|id| id == process::id().to_string()) {
        config.force_new_cluster = false;
        config.take_over_etcd = false;
    }
}

/// The original process state that must be restored when the server restarts itself with `exec`.
pub(crate) struct Restart {
    /// The umask that the process was started with. The server restricts its umask once it has created its sockets.
    umask: Mode,
}

impl Restart {
    /// Records the current umask for a later restart. Call this before the server starts and restricts the umask.
    pub fn prepare() -> Self {
        // The umask can be read only by replacing it.
        let original = umask(Mode::RWXG | Mode::RWXO);
        umask(original);
        Self { umask: original }
    }

    /// Replaces this process with a new run of the same program and arguments, and returns only if that fails. The PID
    /// stays the same, so a service manager sees no restart.
    pub fn exec(self) -> io::Error {
        let mut args = env::args_os();
        let called_as = PathBuf::from(args.next().unwrap_or_default());
        let program = own_program(&called_as);
        umask(self.umask);
        Command::new(program).arg0(called_as).args(args).env(RESTARTED, process::id().to_string()).exec()
    }
}

/// Returns a path from which to run this process's program again. `called_as` is the process's argument 0.
fn own_program(called_as: &Path) -> PathBuf {
    let running = match env::current_exe() {
        Ok(path) if path.exists() => path,
        // An upgrade may have deleted the file.
        _ => return "/proc/self/exe".into(),
    };
    // The process is named after the file, which may be a link called `etcd`.
    if called_as.is_absolute() && called_as.canonicalize().is_ok_and(|target| target == running) {
        return called_as.to_owned();
    }
    running
}
