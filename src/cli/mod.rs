//! The command line of the `kontiki` binary: selects the command to run, and starts the server process.
//!
//! `kontiki [flags]` runs the server, and `kontiki managed [flags]` runs it with managed membership. `kontiki ctl …`
//! and `kontiki utl …` replace etcdctl and etcdutl, `kontiki bench …` is the load generator, and `kontiki gateway …`
//! and `kontiki grpc-proxy …` are etcd's proxies. When invoked through a link named `etcd`, `etcdctl` or `etcdutl`, the
//! binary acts as that program. [`server::parse`] parses the server's flags without starting anything.

/// Writes a diagnostic line to standard error. Unlike `eprintln!`, it ignores write errors, so a closed pipe does not
/// stop the command.
#[cfg(not(fuzzing))]
macro_rules! diag {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stderr(), $($text)*);
    }};
}

#[cfg(not(fuzzing))]
mod archive;
#[cfg(not(fuzzing))]
mod backup_key;
#[cfg(not(fuzzing))]
pub mod bench;
pub mod clock;
#[cfg(not(fuzzing))]
mod commands;
#[cfg(not(fuzzing))]
mod completion;
mod config_file;
#[cfg(not(fuzzing))]
pub mod ctl;
#[cfg(not(fuzzing))]
mod ctl2;
#[cfg(not(fuzzing))]
mod endpoints;
#[cfg(not(fuzzing))]
mod fail;
pub mod flags;
#[cfg(not(fuzzing))]
mod gnu_flags;
#[cfg(not(any(madsim, fuzzing)))]
mod image;
#[cfg(not(fuzzing))]
mod init;
mod journal;
mod log_file;
pub mod logging;
#[cfg(not(fuzzing))]
mod output;
#[cfg(not(fuzzing))]
mod private_file;
#[cfg(not(fuzzing))]
mod progress;
#[cfg(not(fuzzing))]
mod prompt;
#[cfg(not(fuzzing))]
pub mod proxy;
#[cfg(not(fuzzing))]
mod report;
#[cfg(not(fuzzing))]
mod scratch;
mod secrets;
pub mod server;
mod server_flags;
mod size;
#[cfg(not(fuzzing))]
mod time;
#[cfg(not(fuzzing))]
mod tree;
#[cfg(not(fuzzing))]
mod unary;
#[cfg(not(fuzzing))]
pub mod utl;
pub mod words;

#[cfg(not(fuzzing))]
use futures_util::FutureExt as _;

#[cfg(not(fuzzing))]
#[doc(hidden)]
pub use self::commands::main;
#[cfg(not(fuzzing))]
use self::output::emit;
#[cfg(not(fuzzing))]
use crate::server::{Exit, member::StopReason, process::restart, proxy::v2 as proxy_v2};

/// The program that the binary acts as, selected by the name it was invoked with or by its first argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The server, which runs one member of a cluster.
    Server,
    /// The replacement for etcdctl: `kontiki ctl`.
    Ctl,
    /// The replacement for etcdutl: `kontiki utl`.
    Utl,
    /// The load generator: `kontiki bench`.
    Bench,
    /// One of etcd's proxies: `kontiki gateway` or `kontiki grpc-proxy`.
    Proxy,
}

/// Returns the role that a command line selects, and the remaining arguments for that role. `args` starts with the
/// program name.
pub fn role(args: &[String]) -> (Role, &[String]) {
    let Some((program, rest)) = args.split_first() else { return (Role::Server, args) };
    match (program.rsplit('/').next(), rest.first().map(String::as_str)) {
        (Some("etcdctl"), _) => (Role::Ctl, rest),
        (Some("etcdutl"), _) => (Role::Utl, rest),
        (_, Some("gateway" | "grpc-proxy")) => (Role::Proxy, rest),
        (Some("etcd"), _) => (Role::Server, rest),
        (_, Some("ctl")) => (Role::Ctl, &rest[1..]),
        (_, Some("utl")) => (Role::Utl, &rest[1..]),
        (_, Some("bench")) => (Role::Bench, &rest[1..]),
        (_, _) => (Role::Server, rest),
    }
}

/// Parses the server's flags, runs the server until it stops, and returns the exit code for the process.
#[cfg(not(fuzzing))]
pub fn run_server(args: &[String]) -> i32 {
    ignore_unused_signals();
    crate::server::process::install_handlers_early();
    let managed = args.first().is_some_and(|word| word == "managed");
    let args = if managed { &args[1..] } else { args };
    let variables =
        std::env::vars_os().map(|(name, value)| (words::text(name), words::text(value))).collect();
    let (start, extensions) = match server::parse_extended(args, &variables) {
        Ok(parsed) => parsed,
        Err(stop) => {
            let (out, err) = stop.output(clock::now());
            print!("{out}");
            eprint!("{err}");
            return stop.exit_code().into();
        }
    };

    let data_dir = start.config.data_dir.clone();
    let code = serve(start, extensions, managed);
    if managed && code == 1 {
        crate::server::managed::process::refuse_force(&data_dir);
    }
    code
}

/// Starts the logger and the Tokio runtime, runs the server until it stops, and returns the exit code.
#[cfg(not(fuzzing))]
fn serve(mut start: server::Start, extensions: crate::server::settings::Extensions, managed: bool) -> i32 {
    let set_level = match logging::start_for_server(&start.config.logging, start.config_file()) {
        Ok(set_level) => set_level,
        Err(error) => {
            eprintln!("failed to open the log output: {error}");
            return 1;
        }
    };
    stop_on_panic();
    for note in &start.notes {
        let fields = serde_json::json!(note.fields).to_string();
        match note.level {
            "warn" => tracing::warn!(fields, "{}", note.message),
            _ => tracing::info!(fields, "{}", note.message),
        }
    }

    if let Err(error) = image::choose_working_directory(&start.config.data_dir) {
        tracing::error!(fatal = true, %error, "cannot look for the data directory");
        return 1;
    }
    if start.config.memory_lock
        && let Err(error) = lock_memory()
    {
        tracing::error!(fatal = true, %error, "{MEMORY_NOT_LOCKED}");
        return 1;
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(fatal = true, %error, "cannot start the runtime");
            return 1;
        }
    };

    restart::skip_one_time_actions(&mut start.config);
    let restart = restart::Restart::prepare();
    // Boxed so that the future is compiled once, not once for each kind of runtime.
    let ended = runtime.block_on(proxy_v2::serve(start.config, extensions, set_level, managed).boxed_local());
    let starts_again = ended.as_ref().is_err_and(StopReason::starts_again);
    let ended = ended.map_err(Exit::from);
    if starts_again && let Err(Exit::Fault(fault)) = &ended {
        tracing::error!(error = %fault, "stopped serving; starting again");
        tracing::error!(error = %restart.exec(), "failed to start again");
    }

    // The server has stopped, so there is no reason to wait for the remaining tasks.
    runtime.shutdown_background();
    match ended {
        Err(Exit::Fault(fault)) => {
            tracing::error!(fatal = true, error = %fault, "stopped");
            1
        }
        Err(Exit::Removed | Exit::Stopped) => 0,
        Ok(signal) => exit_by_signal(signal),
    }
}

/// Terminates the process with `signal`, as etcd does, so that the parent sees that the signal killed it. For PID 1 in
/// a container this returns the exit code 0 instead, because the kernel ignores signals that PID 1 has no handler for.
#[cfg(not(any(madsim, fuzzing)))]
fn exit_by_signal(signal: i32) -> i32 {
    if std::process::id() == 1 {
        return 0;
    }
    let _ = signal_hook::low_level::emulate_default_handler(signal);
    128 + signal
}

/// Installs no-op handlers for `SIGALRM`, `SIGUSR1` and `SIGUSR2`, so that they don't terminate the process. etcd
/// survives these signals because Go's runtime catches them.
#[cfg(not(any(madsim, fuzzing)))]
fn ignore_unused_signals() {
    use signal_hook::{
        consts::{SIGALRM, SIGUSR1, SIGUSR2},
        flag,
    };

    for signal in [SIGALRM, SIGUSR1, SIGUSR2] {
        let _ = flag::register(signal, std::sync::Arc::default());
    }
}

#[cfg(not(fuzzing))]
const MEMORY_NOT_LOCKED: &str =
    "--memory-mlock: failed to lock the memory; allow it (ulimit -l unlimited, LimitMEMLOCK=infinity)";

/// Locks all current and future memory of the process, so that it is never swapped out. Fails unless the process may
/// lock any amount (an unlimited `RLIMIT_MEMLOCK`, or `CAP_IPC_LOCK`), because with a limit, allocations would fail at
/// some later point.
#[cfg(not(any(madsim, fuzzing)))]
#[allow(unsafe_code, reason = "there is no safe call for it among the libraries that are here")]
fn lock_memory() -> std::io::Result<()> {
    use rustix::process::{Resource, Rlimit, setrlimit};

    let unlimited = setrlimit(Resource::Memlock, Rlimit { current: None, maximum: None });
    #[cfg(target_os = "linux")]
    let unlimited = unlimited.or_else(|refused| {
        let capabilities = rustix::thread::capabilities(None)?.effective;
        // Outside the initial user namespace, the capability is reported but does not lift the limit.
        let uid_map = std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
        let is_initial_namespace = uid_map.split_whitespace().eq(["0", "0", "4294967295"]);
        let has_capability = capabilities.contains(rustix::thread::CapabilitySet::IPC_LOCK);
        if is_initial_namespace && has_capability { Ok(()) } else { Err(refused) }
    });
    unlimited?;

    #[cfg(target_os = "linux")]
    let flags = libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT;
    #[cfg(not(target_os = "linux"))]
    let flags = libc::MCL_CURRENT | libc::MCL_FUTURE;
    // SAFETY: `mlockall` takes only integer flags, and modifies no memory.
    match unsafe { libc::mlockall(flags) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}

/// Installs a panic hook that logs one line and exits the process immediately, whichever thread panics. Otherwise the
/// other threads would wait for the dead thread or continue with its half-finished work, while the cluster considers
/// this member healthy.
#[cfg(not(any(madsim, fuzzing)))]
fn stop_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current().name().unwrap_or("unnamed").to_owned();
        let error = panic.to_string().replace('\n', " ");
        tracing::error!(thread, error, "stopped by a bug: please report it");
        signal_hook::low_level::exit(1);
    }));
}

#[cfg(all(test, not(any(madsim, fuzzing))))]
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a process that is to end is started")]
mod tests {
    use std::{env, process::Command, thread};

    /// Reruns this test in a child process, in which one thread panics while another waits for it.
    #[test]
    fn a_panic_on_any_thread_ends_the_process_with_one_line() {
        const INSIDE: &str = "KONTIKI_TEST_PANICS";
        if env::var_os(INSIDE).is_some() {
            tracing_subscriber::fmt().with_writer(std::io::stderr).init();
            super::stop_on_panic();
            let worker = thread::Builder::new().name("applier".into()).spawn(|| panic!("two\nlines"));
            let _ = worker.expect("a thread can be started").join();
            println!("it went on");
            return;
        }
        let name = "cli::tests::a_panic_on_any_thread_ends_the_process_with_one_line";
        let mut again = Command::new(env::current_exe().expect("this test"));
        let output = again.args([name, "--exact", "--nocapture"]).env(INSIDE, "1").output().expect("it runs");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!String::from_utf8_lossy(&output.stdout).contains("it went on"), "{stderr}");
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert_eq!(stderr.lines().count(), 1, "{stderr}");
        assert!(stderr.contains("applier") && stderr.contains("two lines"), "{stderr}");
    }
}
