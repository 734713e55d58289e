//! The command line of the two proxies, `gateway start` and `grpc-proxy start`, with etcd's flags, messages and exit
//! codes.
//!
//! As in etcd, their flags can't be set through environment variables. A proxy runs until a signal terminates it.

mod gateway;
mod grpc_proxy;
pub(super) mod tree;

use std::{io, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use tree::{Action, PROGRAM};

use super::{
    emit, exit_by_signal,
    fail::{self, Exit, Failure, Outcome},
    gnu_flags::{Flags, Refused},
    ignore_unused_signals, logging, stop_on_panic,
    tree::{report_usage_error, usage},
};
use crate::{
    membership::urls::Scheme,
    server::{
        discovery::{
            look_up_ahead,
            srv::{self, Endpoint},
        },
        net::{Proxy, Tls},
        process::signals,
        settings::Logging,
    },
};

/// Runs a `gateway` or `grpc-proxy` command line, and returns the exit code. `line` does not include the program name.
pub fn main(line: &[String]) -> i32 {
    fail::exit_code(run(line))
}

fn run(line: &[String]) -> Outcome {
    let found = PROGRAM.find(line).map_err(|text| Failure::new(Exit::Error, text))?;
    let flags = match Flags::parse(found.flags(), &found.line) {
        Ok(flags) => flags,
        Err(Refused::Help) => return emit(usage(&found).into()),
        Err(Refused::Text(text)) => return Err(report_usage_error(&found, text)),
    };
    let Some(action) = found.command().action else { return emit(usage(&found).into()) };

    ignore_unused_signals();
    let level = if flags.is_on("debug") { "debug" } else { "info" };
    let logging = Logging { level: level.into(), ..Logging::default() };
    logging::start(&logging).map_err(|error| Failure::new(Exit::Error, error.to_string()))?;
    stop_on_panic();

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(Exit::Error, error.to_string()))?;
    let ended = runtime.block_on(async {
        let signals = signals();
        tokio::select! {
            biased;
            signal = signals => Ok(signal),
            failed = start(action, &flags).boxed_local() => Err(failed),
        }
    });
    runtime.shutdown_background();
    let signal = ended?;
    // As with the server, let the parent see which signal terminated the process.
    match exit_by_signal(signal) {
        0 => Ok(()),
        code => Err(Failure { program: Some(code), ..Failure::silent(Exit::Error) }),
    }
}

/// Runs the proxy that `action` selects. It returns only if the proxy fails.
async fn start(action: Action, flags: &Flags) -> Failure {
    let started = match action {
        Action::Gateway => gateway::start(flags).await,
        Action::GrpcProxy => grpc_proxy::start(flags).await,
    };
    match started {
        Ok(never) => match never {},
        Err(failure) => failure,
    }
}

/// Prints `text` to standard error without an `Error:` prefix, as etcd's proxies do, and returns a failure with exit
/// code 1.
fn report_refusal(text: impl std::fmt::Display) -> Failure {
    diag!("{text}");
    Failure::silent(Exit::Error)
}

/// The timeout for the test connection to an endpoint found by DNS discovery.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks that a discovered TLS endpoint accepts TCP connections, using the HTTPS proxy from the environment if one is
/// set.
async fn check_reachable(address: &str) -> io::Result<()> {
    let proxy = Proxy::for_http(Scheme::Https, address)?;
    Arc::<Tls>::default().dial_through(proxy.as_ref(), Scheme::Http, address, None).await.map(drop)
}

/// Looks up the endpoints for `--discovery-srv`, or returns an empty list if the flag is not set. Without
/// `--insecure-discovery`, it keeps only TLS endpoints that accept a connection.
async fn discover(flags: &Flags) -> Result<Vec<Endpoint>, Failure> {
    let domain = flags.text("discovery-srv");
    if domain.is_empty() {
        return Ok(Vec::new());
    }
    let found = srv::endpoints(domain, flags.text("discovery-srv-name")).await.map_err(report_refusal)?;

    tracing::info!(srv_server = domain, endpoints = url_list(&found), "discovered cluster from SRV");
    if flags.is_on("insecure-discovery") {
        return Ok(found);
    }

    // Each endpoint gets only one attempt.
    let mut dialled = Vec::new();
    for endpoint in found.iter().filter(|endpoint| endpoint.tls) {
        dialled.push(format!("https://{}", endpoint.target.address()));
    }
    look_up_ahead(&dialled).await;

    let mut reachable = Vec::new();
    for endpoint in found {
        let url = endpoint.url();
        if !endpoint.tls {
            tracing::warn!(
                endpoint = url,
                "ignoring discovered non-TLS endpoint; --insecure-discovery allows it"
            );
            continue;
        }
        match tokio::time::timeout(DIAL_TIMEOUT, check_reachable(&endpoint.target.address())).await {
            Ok(Ok(())) => reachable.push(endpoint),
            Ok(Err(error)) => {
                tracing::warn!(endpoint = url, %error, "failed to validate discovered endpoints")
            }
            Err(_) => tracing::warn!(endpoint = url, "discovered endpoint is unreachable"),
        }
    }
    tracing::info!(
        srv_server = domain,
        endpoints = url_list(&reachable),
        "using validated discovered SRV endpoints"
    );
    Ok(reachable)
}

/// Returns the URLs of `endpoints`, separated by commas.
fn url_list(endpoints: &[Endpoint]) -> String {
    endpoints.iter().map(Endpoint::url).collect::<Vec<_>>().join(",")
}
