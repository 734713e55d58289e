//! Builds the `ServeOptions` (timeouts, keepalive rules and connection limits) of the peer and client listeners from
//! the member's config.

use std::time::Duration;

use super::{files::Connections, listen::ServeOptions};
use crate::server::settings::Config;

pub(crate) fn peer_options(connections: Connections) -> ServeOptions {
    ServeOptions {
        write_timeout: Some(Duration::from_secs(5)),
        grace: Duration::from_millis(100),
        connections_max: connections.peers_max,
        ..ServeOptions::default()
    }
}

/// The minimum interval between a client's HTTP/2 pings if `--grpc-keepalive-min-time` is 0, as in etcd.
const PING_TIME_MIN: Duration = Duration::from_secs(300);

pub(crate) fn client_options(config: &Config, connections: Connections) -> ServeOptions {
    let keepalive = &config.keepalive;
    let ping_time_min = if keepalive.min_time.is_zero() { PING_TIME_MIN } else { keepalive.min_time };
    let keepalive_interval = if keepalive.interval.is_zero() { None } else { Some(keepalive.interval) };
    ServeOptions {
        concurrent_streams_max: config.concurrent_streams_max,
        ping_time_min: Some(ping_time_min),
        connections_max: connections.clients_max,
        keepalive_interval,
        keepalive_timeout: keepalive.timeout,
        ..ServeOptions::default()
    }
}

/// Returns the listener options for the ports that etcd serves with Go's HTTP server: ports without gRPC, and ports
/// with both TLS and HTTP. Like that server, these options do not limit how often a client pings.
pub(crate) fn http_options(config: &Config, connections: Connections) -> ServeOptions {
    ServeOptions { ping_time_min: None, ..client_options(config, connections) }
}
