//! Runs the server as the main job of its process. On top of `Server`, it handles what is shared by the whole process:
//! signals, resource limits, the umask and `sd_notify`.

use std::sync::{
    Arc, LazyLock,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use signal_hook::{
    consts::{SIGINT, SIGTERM},
    flag,
};
use tokio::signal::unix::{SignalKind, signal};

use super::{
    notify::{notify, notify_ready, report_status},
    server::{Event, Hooks, Host, Server},
    startup_log,
};
use crate::{
    server::{
        member::{Exit, StopReason},
        ports::files::Connections,
        settings::{Config, Extensions, SetLevel},
        startup::Startup,
    },
    storage::OsDisk,
};

/// Runs the server until it receives SIGTERM or SIGINT, the member is removed, or a fatal error stops it.
pub async fn serve(config: Config, set_level: SetLevel) -> Ended {
    serve_extended(config, Extensions::default(), set_level).await
}

/// Runs the server until it stops, like [`serve`], with additional options in `extensions` that [`Config`] has no field
/// for.
pub async fn serve_extended(config: Config, extensions: Extensions, set_level: SetLevel) -> Ended {
    match serve_with(config, extensions, set_level, None).await {
        Ok(signal) => Ended::Signal(signal),
        Err(reason) => Ended::Exit(reason.into()),
    }
}

/// The result of running a server: the number of the signal that stopped it, or the reason why it stopped by itself.
pub(crate) type Served = Result<i32, StopReason>;

/// Runs the server until it stops, like [`serve_extended`], and calls `hooks` during its start and shutdown. Managed
/// membership uses the hooks.
pub(crate) async fn serve_with(
    config: Config,
    extensions: Extensions,
    set_level: SetLevel,
    hooks: Option<&dyn Hooks>,
) -> Served {
    let starting = exit_on_signal_if_pid_1();
    let startup = hooks.map(Hooks::startup).unwrap_or_default();
    // Dropping this ends the task that reports the phases to systemd.
    let _status = report_status(&startup);
    let server = start(config, extensions, set_level, startup, hooks).await?;

    // The new handlers are installed first, so that no signal is ignored in between.
    let signals = signals();
    starting.store(false, SeqCst);
    server.run(signals, hooks, report_to_systemd).await
}

fn report_to_systemd(event: Event) {
    match event {
        Event::Started(_) => {}
        Event::Ready => notify_ready(),
        Event::Stopping => notify("STOPPING=1"),
    }
}

pub(super) async fn start(
    config: Config,
    extensions: Extensions,
    set_level: SetLevel,
    startup: Startup,
    hooks: Option<&dyn Hooks>,
) -> Result<Server, StopReason> {
    startup_log::settings(&config, &extensions);
    let mut host = Host::open(&config, Connections::prepare()).await?;
    host.set_level = Some(set_level);
    host.startup = startup;
    // As with etcd, the modes of unix sockets and of the log's file follow the operator's umask. Both exist by now.
    OsDisk::restrict_umask();
    Server::start(config, extensions, host, hooks).await
}

/// Makes SIGTERM and SIGINT exit the process with status 0 if it is PID 1, until the returned flag is cleared. A signal
/// should end a long start at once, and the kernel does that by default for every process except the first of a
/// container.
pub(crate) fn exit_on_signal_if_pid_1() -> Arc<AtomicBool> {
    let starting = Arc::new(AtomicBool::new(true));
    if std::process::id() == 1 {
        for signal in [SIGTERM, SIGINT] {
            // This fails only for signals that can't be caught.
            let _ = flag::register_conditional_shutdown(signal, 0, starting.clone());
        }
    }
    starting
}

/// Whether the handlers of `install_handlers_early` still end the process.
static ENDS_ON_SIGNAL: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(AtomicBool::new(true)));

/// Installs handlers for SIGTERM and SIGINT that end the process as the default action does, until [`signals`] takes
/// over. A signal is lost if it arrives while its first handler is being installed. That must not happen to a server
/// which has begun to log and listen, and which a script may therefore stop.
#[cfg(feature = "cli")]
pub(crate) fn install_handlers_early() {
    // The default action does not end PID 1.
    if std::process::id() != 1 {
        for signal in [SIGTERM, SIGINT] {
            // This fails only for signals that can't be caught.
            let _ = flag::register_conditional_default(signal, ENDS_ON_SIGNAL.clone());
        }
    }
}

/// The reason why a server has stopped.
#[derive(Debug)]
pub enum Ended {
    /// The member stopped by itself, for the given reason.
    Exit(Exit),
    /// The process received the signal with this number.
    Signal(i32),
}

/// Installs handlers for SIGTERM and SIGINT, and returns a future that yields the number of the first such signal.
/// Signals are caught from this call on, even before the future is polled.
pub fn signals() -> impl Future<Output = i32> {
    let terminate = signal(SignalKind::terminate());
    let interrupt = signal(SignalKind::interrupt());
    ENDS_ON_SIGNAL.store(false, SeqCst);
    async move {
        let Ok(mut terminate) = terminate else { return std::future::pending().await };
        let Ok(mut interrupt) = interrupt else { return std::future::pending().await };
        let (number, name) = tokio::select! {
            biased;
            _ = terminate.recv() => (SignalKind::terminate().as_raw_value(), "terminated"),
            _ = interrupt.recv() => (SignalKind::interrupt().as_raw_value(), "interrupt"),
        };
        tracing::info!(signal = name, "received signal; shutting down");
        number
    }
}
