//! `kontiki bench`: a load generator for any etcd endpoint. It reports throughput and latency, and the resources that
//! the servers and the generator itself used.
//!
//! ```text
//! options ──▶ connections ──▶ clients (tasks) ── tallies ──▶ Report: throughput, latencies, errors, CPU, memory
//!                                   ▲
//!                       tickets: how many are left, when each is due
//! ```
//!
//! - The generator must be cheap, since it often shares its cores with the servers: keys and values are generated
//!   before the measurement starts, clients share connections, and each client has its own histogram.
//! - With `--rate`, latency counts from when an operation was scheduled, so a server that stalls can't hide the stall.
//! - The CPU time of the processes named by `--server-pid` is read from /proc before and after the run.
//!
//! TLS is supported; authentication with a user name and password is not.

mod clients;
mod keys;
mod kubernetes;
pub(super) mod options;
mod raw;
mod report;
mod watchers;

use std::{
    io::IsTerminal,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use clap::Parser;
use futures_util::FutureExt as _;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::{
    sync::watch,
    task::{JoinHandle, JoinSet},
};
use tonic::transport::Channel;

use self::{
    clients::Shared,
    keys::Keys,
    options::{BenchOptions, Common, Load},
    report::{Report, Tally, Usage, usage},
};
use crate::server::net::Security;

/// The timeout for opening one connection to an endpoint.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `kontiki bench` with the arguments that follow the word `bench`, and returns the exit code.
pub fn main(line: &[String]) -> i32 {
    let options = match BenchOptions::try_parse_from(line) {
        Ok(options) => options,
        Err(error) => {
            // Help goes to standard output and errors to standard error. If that stream is closed, there is nowhere to
            // report it.
            let _ = error.print();
            return error.exit_code();
        }
    };
    match run(options) {
        Ok(()) => 0,
        Err(text) => {
            diag!("Error: {text}");
            1
        }
    }
}

fn run(options: BenchOptions) -> Result<(), String> {
    options.check()?;
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if options.common.threads > 0 {
        builder.worker_threads(options.common.threads);
    }
    let runtime = builder.enable_all().build().map_err(|error| error.to_string())?;
    let json = options.common.json;
    let report = runtime.block_on(measure(options).boxed_local())?;
    runtime.shutdown_background();
    if json {
        println!("{}", report.json());
    } else {
        print!("{}", report.text());
    }
    if report.tally.ops() == 0 {
        return Err("all operations failed".into());
    }
    Ok(())
}

async fn measure(options: BenchOptions) -> Result<Report, String> {
    let common = options.common.clone();
    let channels = connect(&common).await?;
    let keys = Arc::new(Keys::new(&common));
    let value = keys::value(common.val_size);
    if common.fill {
        clients::fill(keys.clone(), value.clone(), &channels)
            .await
            .map_err(|status| status.message().to_string())?;
    }

    let pids: Vec<String> = common.server_pids.iter().map(u32::to_string).collect();
    let servers_before = usage(&pids);
    let own_before = usage(&["self".into()]);
    let load = options.name();
    let shared = Arc::new(Shared::new(options, keys, value));
    let bar = spawn_progress_bar(shared.clone());
    let tally = match shared.options.load {
        Load::Watch => run_watch_workload(&shared, &channels).await?,
        Load::Kubernetes { compact_every } => {
            run_kubernetes_workload(&shared, &channels, compact_every).await?
        }
        Load::KeepAlive => {
            let clients = (0..common.clients)
                .map(|client| clients::keep_alive(shared.clone(), channel_for_client(&channels, client)));
            run_clients(clients).await
        }
        Load::Put | Load::TxnPut { .. } | Load::Range { .. } | Load::Mixed { .. } => {
            let clients = (0..common.clients).map(|client| {
                clients::run_kv_client(shared.clone(), channel_for_client(&channels, client), client as u64)
            });
            run_clients(clients).await
        }
    };
    let elapsed = shared.start.elapsed();
    if let Some(bar) = bar {
        bar.abort();
    }

    let servers_after = usage(&pids);
    let own_after = usage(&["self".into()]);
    let cpu_seconds = servers_after.cpu_seconds - servers_before.cpu_seconds;
    let servers = if pids.is_empty() { None } else { Some(Usage { cpu_seconds, ..servers_after }) };
    Ok(Report {
        load,
        clients: common.clients,
        conns: channels.len(),
        elapsed,
        tally,
        servers,
        own_cpu_seconds: own_after.cpu_seconds - own_before.cpu_seconds,
    })
}

/// Opens `--conns` connections, assigning them to the endpoints round-robin.
async fn connect(common: &Common) -> Result<Vec<Channel>, String> {
    let security = Security::new([&common.cert, &common.key, &common.cacert], false, false)?;
    let mut channels = Vec::with_capacity(common.conns);
    for connection in 0..common.conns {
        let endpoint = &common.endpoints[connection % common.endpoints.len()];
        let (channel, _) = security
            .connect(endpoint, |target| target.connect_timeout(CONNECT_TIMEOUT))
            .await
            .map_err(|error| format!("no connection to {endpoint}: {}", root_cause(&error)))?;
        channels.push(channel);
    }
    Ok(channels)
}

/// Returns the innermost source of `error`. The outer errors of a connection only name the step that failed.
fn root_cause(mut error: &dyn std::error::Error) -> &dyn std::error::Error {
    while let Some(source) = error.source() {
        error = source;
    }
    error
}

/// Returns the connection that the client with the index `client` uses.
fn channel_for_client(channels: &[Channel], client: usize) -> Channel {
    channels[client % channels.len()].clone()
}

/// Runs the benchmark clients concurrently, and returns the sum of their latency and error statistics.
async fn run_clients(clients: impl Iterator<Item = impl Future<Output = Tally> + Send + 'static>) -> Tally {
    let mut tasks: JoinSet<Tally> = clients.collect();
    let mut sum = Tally::new();
    while let Some(tally) = tasks.join_next().await {
        match tally {
            Ok(tally) => sum.merge(tally),
            Err(error) => sum.record_failure(error.to_string()),
        }
    }
    sum
}

/// Runs the `watch` workload. All watches are created before the first write, and each finishes when it has received an
/// event for every successful write.
async fn run_watch_workload(shared: &Arc<Shared>, channels: &[Channel]) -> Result<Tally, String> {
    let mut watches = Vec::new();
    for client in 0..shared.options.common.clients {
        let opened = watchers::open_watch(shared, channel_for_client(channels, client)).await;
        watches.push(opened.map_err(|status| status.message().to_string())?);
    }
    let (count_sender, expected_count) = watch::channel(None);
    let counters: Vec<_> = watches
        .into_iter()
        .map(|watch| watchers::count_events(shared.clone(), watch, expected_count.clone()))
        .collect();
    let events = tokio::spawn(run_clients(counters.into_iter()));

    let (written, mut tally) = watchers::write_watched(shared.clone(), channels[0].clone()).await;
    // If all watches have failed, no receiver is left.
    let _ = count_sender.send(Some(written));
    tally.merge(events.await.map_err(|error| error.to_string())?);
    Ok(tally)
}

/// Runs the `kubernetes` workload, which ends early if the watches of a connection fail.
async fn run_kubernetes_workload(
    shared: &Arc<Shared>,
    channels: &[Channel],
    compact_every: u32,
) -> Result<Tally, String> {
    let mut watches: JoinSet<_> = channels.iter().cloned().map(kubernetes::watch_all_kinds).collect();
    let clients = (0..shared.options.common.clients).map(|client| {
        kubernetes::run_client(
            shared.clone(),
            channel_for_client(channels, client),
            client as u64,
            compact_every,
        )
    });
    tokio::select! {
            biased;
            tally = run_clients(clients) => Ok(tally),
            Some(joined) = watches.join_next() => {
    let Err(status) = joined.map_err(|error| error.to_string())?;
                Err(status.message().to_string())
            }
        }
}

/// Spawns a task that draws a progress bar for the run. Returns `None` if standard error is not a terminal.
fn spawn_progress_bar(shared: Arc<Shared>) -> Option<JoinHandle<()>> {
    const EVERY: Duration = Duration::from_millis(200);
    if !std::io::stderr().is_terminal() {
        return None;
    }
    let common = &shared.options.common;
    let (length, timed) = match common.duration {
        Some(duration) => (duration.as_millis() as u64, true),
        None => (common.total, false),
    };
    let template = if timed { "{bar:40} {percent}%  {msg}" } else { "{bar:40} {pos}/{len}  {msg}" };
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = ProgressBar::new(length).with_style(style);
    Some(tokio::spawn(async move {
        loop {
            tokio::time::sleep(EVERY).await;
            let finished_operations = shared.finished_operations.load(Ordering::Relaxed);
            let elapsed = shared.start.elapsed();
            bar.set_position(if timed { elapsed.as_millis() as u64 } else { finished_operations });
            bar.set_message(format!("{:.0} ops/s", finished_operations as f64 / elapsed.as_secs_f64()));
        }
    }))
}
