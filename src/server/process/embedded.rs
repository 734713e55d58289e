//! Runs the server inside another program, on a tokio runtime of its own. The public embedding API is built on it.
//!
//! With a separate runtime, the program's tasks can't delay heartbeats, and shutting that runtime down ends all of the
//! member's tasks.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::{
    server::{Event, Host, Server},
    startup_log,
    threads::Threads,
};
use crate::{
    error::Fault,
    membership::urls::Url,
    server::{
        member::{Exit, StopReason},
        ports::{
            files::Connections,
            open::{InProcess, resolve_port},
        },
        settings::{Config, Extensions},
    },
};

/// Runs an embedded server until `stop` receives a value or its sender is dropped, or the member stops by itself.
/// Blocks the calling thread. On return, the member's threads have exited, and its ports and files are closed.
pub(crate) fn run(
    config: Config,
    extensions: Extensions,
    in_process: InProcess,
    stop: oneshot::Receiver<()>,
    report: impl Fn(Event),
) -> Exit {
    let runtime =
        match tokio::runtime::Builder::new_multi_thread().thread_name("kontiki").enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return Exit::Fault(Fault::io("start the runtime", error)),
        };
    let threads = Arc::new(Threads::default());
    let exit = runtime.block_on(async {
        tokio::select! {
            biased;
            () = threads.wait_for_panic() => Exit::Fault(panic_fault()),
            exit = serve(config, extensions, in_process, Arc::clone(&threads), stop, report) => exit,
        }
    });
    // Shut down the network tasks first: after a fatal error, the member must not respond any more.
    drop(runtime);
    threads.join();
    exit
}

/// Returns the fatal error that is reported when one of an embedded member's threads or tasks has panicked.
pub(crate) fn panic_fault() -> Fault {
    Fault::Refused("the member panicked: this is a bug, please report it".into())
}

async fn serve(
    config: Config,
    extensions: Extensions,
    in_process: InProcess,
    threads: Arc<Threads>,
    mut stop: oneshot::Receiver<()>,
    report: impl Fn(Event),
) -> Exit {
    // A start may wait for discovery or for peers.
    let (server, client_urls) = tokio::select! {
        biased;
        _ = &mut stop => return Exit::Stopped,
        started = start(config, extensions, in_process, threads) => match started {
            Ok(started) => started,
            Err(reason) => return reason.into(),
        },
    };
    report(Event::Started(client_urls));
    let peers = server.handle().peers().clone();
    let ended = server.run(stop, None, report).await;
    peers.stop();
    match ended {
        Ok(_) => Exit::Stopped,
        Err(reason) => reason.into(),
    }
}

async fn start(
    mut config: Config,
    extensions: Extensions,
    in_process: InProcess,
    threads: Arc<Threads>,
) -> Result<(Server, Vec<Url>), StopReason> {
    startup_log::settings(&config, &extensions);
    let mut host = Host::open(&config, Connections::within_limit()).await?;
    host.threads = threads;
    host.sockets.in_process = Some(in_process);
    for url in config.listen_client.iter_mut().chain(&mut config.advertise_client) {
        *url = resolve_port(url, &host.sockets.clients);
    }
    let client_urls = config.listen_client.clone();
    let server = Server::start(config, extensions, host, None).await?;
    Ok((server, client_urls))
}
