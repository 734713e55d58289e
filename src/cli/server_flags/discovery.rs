//! The "Discovery" section of the server's flag table: how the initial members of a cluster find each other, through
//! DNS SRV records or a v2 or v3 discovery service.

use super::{F, Value, flag};

/// The server's flags for DNS discovery and for the v2 and v3 discovery services.
pub(super) static DISCOVERY: &[F] = &[
    flag(
        "discovery-srv",
        Value::Text(|s, v| v.clone_into(&mut s.config.discovery.srv)),
        "domain to query for the initial members (SRV records _etcd-server._tcp and _etcd-server-ssl._tcp)",
    ),
    flag(
        "discovery-srv-name",
        Value::Text(|s, v| v.clone_into(&mut s.config.discovery.srv_name)),
        "service name suffix for the SRV query: _etcd-server-NAME._tcp",
    ),
    flag(
        "discovery-endpoints",
        Value::List(|s, v| s.config.discovery.registry.endpoints = v),
        "client URLs of the discovery service, an etcd cluster in which the initial members register",
    ),
    flag(
        "discovery-token",
        Value::Text(|s, v| v.clone_into(&mut s.config.discovery.registry.token)),
        "discovery token; the cluster size is read from /_etcd/registry/TOKEN/_config/size",
    ),
    flag(
        "discovery",
        Value::Text(|s, v| v.clone_into(&mut s.config.discovery.url)),
        "v2 discovery URL, including the token",
    ),
    flag(
        "discovery-proxy",
        Value::Text(|s, v| v.clone_into(&mut s.config.discovery.proxy)),
        "HTTP proxy for requests to --discovery",
    ),
    flag(
        "discovery-fallback",
        Value::Choice(&["exit", "proxy"], |s, v| s.extensions.proxy.discovery_fallback = v == "proxy"),
        "what to do if --discovery finds the cluster full: exit, or run as a v2 proxy",
    )
    .by_default("proxy"),
    flag(
        "discovery-dial-timeout",
        Value::Duration(|s, v| s.config.discovery.registry.dial_timeout = v),
        "timeout for connecting to the discovery service",
    )
    .by_default("2s"),
    flag(
        "discovery-request-timeout",
        Value::Duration(|s, v| s.config.discovery.registry.request_timeout = v),
        "timeout for a request to the discovery service",
    )
    .by_default("5s"),
    flag(
        "discovery-keepalive-time",
        Value::Duration(|s, v| s.config.discovery.registry.keepalive_time = v),
        "idle time before a keepalive ping is sent to the discovery service",
    )
    .by_default("2s"),
    flag(
        "discovery-keepalive-timeout",
        Value::Duration(|s, v| s.config.discovery.registry.keepalive_timeout = v),
        "timeout for a keepalive ping to the discovery service",
    )
    .by_default("6s"),
    flag(
        "discovery-insecure-transport",
        Value::Bool(|s, v| s.config.discovery.registry.insecure_transport = v),
        "connect to the discovery service without TLS, unless another option requires it",
    )
    .by_default("true"),
    flag(
        "discovery-insecure-skip-tls-verify",
        Value::Bool(|s, v| s.config.discovery.registry.trust_any = v),
        "skip verification of the discovery service's certificate (for tests only)",
    ),
    flag(
        "discovery-cert",
        Value::Text(|s, v| v.clone_into(&mut s.config.discovery.registry.cert)),
        "TLS client certificate file for the discovery service",
    ),
    flag(
        "discovery-key",
        Value::Text(|s, v| v.clone_into(&mut s.config.discovery.registry.key)),
        "private key file for --discovery-cert",
    ),
    flag(
        "discovery-cacert",
        Value::Text(|s, v| v.clone_into(&mut s.config.discovery.registry.trusted_ca)),
        "CA bundle for verifying the discovery service's certificate",
    ),
    flag(
        "discovery-user",
        Value::Text(|s, v| v.clone_into(&mut s.config.discovery.registry.user)),
        "user for the discovery service, as NAME or NAME:PASSWORD",
    ),
    flag(
        "discovery-password",
        Value::Text(|s, v| v.clone_into(&mut s.config.discovery.registry.password)),
        "password for --discovery-user",
    ),
];
