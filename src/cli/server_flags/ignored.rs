//! etcd's flags that have no effect here. They are accepted, and the log says so once at the start.

use super::{F, Settings, flag};
use crate::cli::flags::{
    Shape::{self, Anything, Bool, Duration, Int, Text, Uint},
    Value,
};

/// One that tunes what this server does not have.
const fn ignored(name: &'static str, shape: Shape) -> F {
    idle(name, shape, "")
}

/// One that is taken and changes nothing, and why.
const fn idle(name: &'static str, shape: Shape, why: &'static str) -> F {
    flag(name, Value::Ignored(shape), why)
}

/// A flag of etcd 3.5 that became a feature gate. `Gates` says why it has no effect.
const fn gate(name: &'static str, set: fn(&mut Settings, bool)) -> F {
    flag(name, Value::Bool(set), "")
}

pub static IGNORED: &[F] = &[
    idle(
        "initial-election-tick-advance",
        Bool,
        "a single-member cluster elects its leader at once; in a larger one, members wait for the election \
         timeout",
    ),
    idle("socket-reuse-address", Bool, "SO_REUSEADDR is always set"),
    gate("experimental-enable-lease-checkpoint", |s, v| {
        s.config.gates.set_by_flag("experimental-enable-lease-checkpoint", v);
    }),
    gate("experimental-enable-lease-checkpoint-persist", |s, v| {
        s.config.gates.set_by_flag("experimental-enable-lease-checkpoint-persist", v);
    }),
    gate("experimental-stop-grpc-service-on-defrag", |s, v| {
        s.config.gates.set_by_flag("experimental-stop-grpc-service-on-defrag", v);
    }),
    gate("experimental-txn-mode-write-with-shared-buffer", |s, v| {
        s.config.gates.set_by_flag("experimental-txn-mode-write-with-shared-buffer", v);
    }),
    ignored("backend-bbolt-freelist-type", Text),
    ignored("backend-batch-interval", Duration),
    ignored("backend-batch-limit", Int).by_default("0"),
    ignored("raft-read-timeout", Duration).by_default("5s"),
    ignored("raft-write-timeout", Duration).by_default("5s"),
    ignored("experimental-downgrade-check-time", Duration).by_default("5s"),
    ignored("downgrade-check-time", Duration).by_default("5s"),
    ignored("experimental-bootstrap-defrag-threshold-megabytes", Uint).by_default("0"),
    ignored("bootstrap-defrag-threshold-megabytes", Uint).by_default("0"),
    ignored("test.coverprofile", Anything),
    ignored("test.outputdir", Anything),
    // What even etcd ignores, from its own past.
    ignored("cluster-active-size", Anything),
    ignored("cluster-remove-delay", Anything),
    ignored("cluster-sync-interval", Anything),
    ignored("config", Anything),
    ignored("force", Anything),
    ignored("max-result-buffer", Anything),
    ignored("max-retry-attempts", Anything),
    ignored("peer-heartbeat-interval", Anything),
    ignored("peer-election-timeout", Anything),
    ignored("retry-interval", Anything),
    ignored("snapshot", Anything),
    ignored("v", Anything),
    ignored("vv", Anything),
];
