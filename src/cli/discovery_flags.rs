//! The server's flags for finding the first members of a cluster.

use super::flags::{Flag, Value};
use crate::server::settings::Config;

const fn flag(name: &'static str, value: Value<Config>, help: &'static str) -> Flag<Config> {
    Flag { name, value, default: "", help }
}

/// The flags of DNS, v2 and v3 discovery.
pub static DISCOVERY: &[Flag<Config>] = &[
    flag(
        "discovery-srv",
        Value::Text(|c, v| v.clone_into(&mut c.discovery.srv)),
        "domain to query for the initial members (SRV records _etcd-server._tcp and _etcd-server-ssl._tcp)",
    ),
    flag(
        "discovery-srv-name",
        Value::Text(|c, v| v.clone_into(&mut c.discovery.srv_name)),
        "service name suffix for the SRV query: _etcd-server-NAME._tcp",
    ),
    flag(
        "discovery-endpoints",
        Value::List(|c, v| c.discovery.registry.endpoints = v),
        "client URLs of the discovery service, an etcd cluster in which the initial members register",
    ),
    flag(
        "discovery-token",
        Value::Text(|c, v| v.clone_into(&mut c.discovery.registry.token)),
        "discovery token; the cluster size is read from /_etcd/registry/TOKEN/_config/size",
    ),
    flag(
        "discovery",
        Value::Text(|c, v| v.clone_into(&mut c.discovery.url)),
        "v2 discovery URL, including the token",
    ),
    flag(
        "discovery-proxy",
        Value::Text(|c, v| v.clone_into(&mut c.discovery.proxy)),
        "HTTP proxy for requests to --discovery",
    ),
    flag(
        "discovery-fallback",
        Value::Choice(&["exit", "proxy"], |c, v| c.discovery.falls_back = v == "proxy"),
        "behavior when the discovered cluster is already full; only exit is supported",
    )
    .by_default("exit"),
    flag(
        "discovery-dial-timeout",
        Value::Duration(|c, v| c.discovery.registry.dial_timeout = v),
        "timeout for connecting to the discovery service",
    )
    .by_default("2s"),
    flag(
        "discovery-request-timeout",
        Value::Duration(|c, v| c.discovery.registry.request_timeout = v),
        "timeout for a request to the discovery service",
    )
    .by_default("5s"),
    flag(
        "discovery-keepalive-time",
        Value::Duration(|c, v| c.discovery.registry.keepalive_time = v),
        "idle time before a keepalive ping is sent to the discovery service",
    )
    .by_default("2s"),
    flag(
        "discovery-keepalive-timeout",
        Value::Duration(|c, v| c.discovery.registry.keepalive_timeout = v),
        "timeout for a keepalive ping to the discovery service",
    )
    .by_default("6s"),
    flag(
        "discovery-insecure-transport",
        Value::Bool(|c, v| c.discovery.registry.insecure_transport = v),
        "connect to the discovery service without TLS, unless another option requires it",
    )
    .by_default("true"),
    flag(
        "discovery-insecure-skip-tls-verify",
        Value::Bool(|c, v| c.discovery.registry.trust_any = v),
        "skip verification of the discovery service's certificate (for tests only)",
    ),
    flag(
        "discovery-cert",
        Value::Text(|c, v| v.clone_into(&mut c.discovery.registry.cert)),
        "TLS client certificate file for the discovery service",
    ),
    flag(
        "discovery-key",
        Value::Text(|c, v| v.clone_into(&mut c.discovery.registry.key)),
        "private key file for --discovery-cert",
    ),
    flag(
        "discovery-cacert",
        Value::Text(|c, v| v.clone_into(&mut c.discovery.registry.trusted_ca)),
        "CA bundle for verifying the discovery service's certificate",
    ),
    flag(
        "discovery-user",
        Value::Text(|c, v| v.clone_into(&mut c.discovery.registry.user)),
        "user for the discovery service, as NAME or NAME:PASSWORD",
    ),
    flag(
        "discovery-password",
        Value::Text(|c, v| v.clone_into(&mut c.discovery.registry.password)),
        "password for --discovery-user",
    ),
];
