//! The "v2 API" section of the server's flag table: serving etcd's v2 API, what happens to existing v2 data, and
//! running as a v2 proxy.

use std::time::Duration;

use super::{F, Value, flag, non_empty};
use crate::server::settings::{V2Deprecation, V2ProxyMode};

pub(super) static V2: &[F] = &[
    flag("enable-v2", Value::Bool(|s, v| s.extensions.v2.enabled = v), "serve the v2 API to clients"),
    flag(
        "experimental-enable-v2v3",
        Value::Text(|s, v| s.extensions.v2.v2v3_prefix = non_empty(v).map(String::from)),
        "with --enable-v2, keep the v2 API's keys in the v3 store, under this prefix",
    ),
    flag(
        "v2-deprecation",
        Value::Choice(&V2Deprecation::NAMES, |s, v| {
            s.extensions.v2.deprecation = V2Deprecation::from_name(v).unwrap_or_default();
            s.config.set_v2_deprecation(v);
        }),
        "what becomes of v2 data: not-yet keeps them, write-only refuses to start with any, write-only-skip-check \
         starts anyway, write-only-drop-data and gone drop them; only not-yet allows --enable-v2",
    )
    .by_default("not-yet"),
    flag(
        "proxy",
        Value::Choice(&["off", "on", "readonly"], |s, v| {
            s.extensions.proxy.mode = match v {
                "on" => V2ProxyMode::On,
                "readonly" => V2ProxyMode::ReadOnly,
                _ => V2ProxyMode::Off,
            };
        }),
        "run as a proxy for the v2 API instead of as a member: off, on or readonly",
    )
    .by_default("off"),
    flag(
        "proxy-failure-wait",
        Value::Uint(|s, v| s.extensions.proxy.failure_wait = Duration::from_millis(v)),
        "milliseconds for which the proxy avoids an endpoint that has failed",
    )
    .by_default("5000"),
    flag(
        "proxy-refresh-interval",
        Value::Uint(|s, v| s.extensions.proxy.refresh_interval = Duration::from_millis(v)),
        "milliseconds between refreshes of the proxy's endpoints",
    )
    .by_default("30000"),
    flag(
        "proxy-dial-timeout",
        Value::Uint(|s, v| s.extensions.proxy.dial_timeout = Duration::from_millis(v)),
        "the proxy's timeout for connecting, in milliseconds; 0 for none",
    )
    .by_default("1000"),
    flag(
        "proxy-write-timeout",
        Value::Uint(|s, v| s.extensions.proxy.write_timeout = Duration::from_millis(v)),
        "the proxy's timeout for a write, in milliseconds; 0 for none",
    )
    .by_default("5000"),
    flag(
        "proxy-read-timeout",
        Value::Uint(|s, v| s.extensions.proxy.read_timeout = Duration::from_millis(v)),
        "the proxy's timeout for a read, in milliseconds; 0 for none",
    )
    .by_default("0"),
];
