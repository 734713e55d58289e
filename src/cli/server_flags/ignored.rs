//! The table of etcd's flags that have no effect in Kontiki. They are accepted so that existing command lines keep
//! working, and the server logs once at startup that they are ignored.

use super::{F, Settings, flag};
use crate::cli::flags::{
    Shape::{self, Anything, Bool, Duration, Int, Text, Uint},
    Value,
};

/// Defines a flag that is ignored because it tunes an etcd component that Kontiki does not have.
const fn ignored(name: &'static str, shape: Shape) -> F {
    no_effect(name, shape, "")
}

/// Defines a flag that is accepted but has no effect. `why` is the reason that the server logs at startup.
const fn no_effect(name: &'static str, shape: Shape, why: &'static str) -> F {
    flag(name, Value::Ignored(shape), why)
}

/// Defines an etcd 3.5 flag that has become a feature gate and has no effect in Kontiki. `Gates` supplies the reason
/// for the log.
const fn gate(name: &'static str, set: fn(&mut Settings, bool)) -> F {
    flag(name, Value::Bool(set), "")
}

pub static IGNORED: &[F] = &[
    no_effect(
        "initial-election-tick-advance",
        Bool,
        "a single-member cluster elects its leader at once; in a larger one, members wait for the election \
         timeout",
    ),
    no_effect("socket-reuse-address", Bool, "SO_REUSEADDR is always set"),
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
    // Obsolete flags that etcd itself accepts and ignores.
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
