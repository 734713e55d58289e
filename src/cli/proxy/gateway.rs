//! The `gateway start` command. It finds and validates the endpoints, then runs a TCP proxy that forwards each client
//! connection to one of them.

use std::{collections::BTreeSet, convert::Infallible, net::IpAddr};

use super::{discover, report_refusal};
use crate::{
    cli::{
        fail::{Exit, Failure},
        gnu_flags::Flags,
    },
    go::net::{parse_port, split_host_port},
    server::{
        discovery::srv::Target,
        net::{listen_at, resolver, without_scheme},
        process::notify,
        proxy::tcp,
    },
};

/// Prints `text` to standard output, where etcd's gateway reports these errors, and returns a failure with exit code 1.
fn report_failure(text: String) -> Failure {
    println!("{text}");
    Failure::silent(Exit::Error)
}

/// Splits `host:port` into the host and the port number. Returns `None` if the address is malformed.
fn parse_host_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = split_host_port(address).ok()?;
    Some((host, parse_port(port).ok()?))
}

async fn resolve_addresses(host: &str) -> Option<BTreeSet<IpAddr>> {
    let addresses = resolver::resolve_host(host, 0).await.ok()?;
    Some(addresses.iter().map(|address| address.ip()).collect())
}

pub async fn start(flags: &Flags) -> Result<Infallible, Failure> {
    let mut targets: Vec<Target> =
        discover(flags).await?.into_iter().map(|endpoint| endpoint.target).collect();
    if targets.is_empty() {
        for endpoint in flags.list("endpoints") {
            let Some((host, port)) = parse_host_port(without_scheme(&endpoint)) else {
                return Err(report_failure(format!("error parsing endpoint {endpoint:?}")));
            };
            targets.push(Target { priority: 0, weight: 0, host: host.into(), port });
        }
    }

    let listen = flags.text("listen-addr");
    let Some((host, listen_port)) = parse_host_port(listen) else {
        return Err(report_failure(format!("failed to validate listen address: {listen}")));
    };
    // An empty host means all interfaces.
    let host = if host.is_empty() { "0.0.0.0" } else { host };
    let Some(listen_addresses) = resolve_addresses(host).await else {
        return Err(report_failure(format!("failed to resolve listen host: {host}")));
    };

    // A gateway that is one of its own endpoints would forward connections to itself.
    for Target { host, port, .. } in &targets {
        let Some(target_addresses) = resolve_addresses(host).await else {
            return Err(report_failure(format!("failed to resolve endpoint host: {host}")));
        };
        if let Some(same) = target_addresses.intersection(&listen_addresses).next()
            && *port == listen_port
        {
            return Err(report_failure(format!(
                "SRV or endpoint ({host}:{port}->{same}:{port}) should not resolve to the gateway listen addr ({listen})"
            )));
        }
    }
    if targets.is_empty() {
        return Err(report_failure("no endpoints found".into()));
    }

    let listener = listen_at(listen, false)
        .await
        .map_err(|error| report_refusal(format!("listen tcp {listen}: {error}")))?;
    notify("READY=1");
    Ok(tcp::serve(listener, targets, flags.duration("retry-delay")).await)
}
