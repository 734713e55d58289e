//! The "Older names" section of the server's flag table: the `experimental-` names that flags had in etcd 3.5. Each
//! sets the same option as the current flag or feature gate.

use super::{F, Value, count, flag};

pub(super) static OLDER: &[F] = &[
    flag(
        "experimental-snapshot-catchup-entries",
        Value::Uint(|s, v| s.config.snapshot_catchup_entries = v),
        "same as --snapshot-catchup-entries",
    )
    .by_default("5000"),
    flag(
        "experimental-enable-distributed-tracing",
        Value::Bool(|s, v| s.config.tracing.enabled = v),
        "same as --enable-distributed-tracing",
    ),
    flag(
        "experimental-distributed-tracing-address",
        Value::Text(|s, v| v.clone_into(&mut s.config.tracing.address)),
        "same as --distributed-tracing-address",
    )
    .by_default("localhost:4317"),
    flag(
        "experimental-distributed-tracing-service-name",
        Value::Text(|s, v| v.clone_into(&mut s.config.tracing.service)),
        "same as --distributed-tracing-service-name",
    )
    .by_default("etcd"),
    flag(
        "experimental-distributed-tracing-instance-id",
        Value::Text(|s, v| v.clone_into(&mut s.config.tracing.instance)),
        "same as --distributed-tracing-instance-id",
    ),
    flag(
        "experimental-distributed-tracing-sampling-rate",
        Value::Int(|s, v| s.config.tracing.samples = v),
        "same as --distributed-tracing-sampling-rate",
    )
    .by_default("0"),
    flag(
        "experimental-corrupt-check-time",
        Value::Duration(|s, v| s.extensions.integrity.check_interval = v),
        "same as --corrupt-check-time",
    )
    .by_default("0s"),
    flag(
        "experimental-compact-hash-check-time",
        Value::Duration(|s, v| s.extensions.integrity.compact_check_interval = v),
        "same as --compact-hash-check-time",
    )
    .by_default("1m"),
    flag(
        "experimental-compact-hash-check-enabled",
        Value::Bool(|s, v| s.config.gates.set_by_flag("experimental-compact-hash-check-enabled", v)),
        "same as --feature-gates=CompactHashCheck=true",
    ),
    flag(
        "experimental-initial-corrupt-check",
        Value::Bool(|s, v| s.config.gates.set_by_flag("experimental-initial-corrupt-check", v)),
        "same as --feature-gates=InitialCorruptCheck=true",
    ),
    flag("experimental-memory-mlock", Value::Bool(|s, v| s.config.memory_lock = v), "same as --memory-mlock"),
    flag(
        "experimental-compaction-batch-limit",
        Value::Int(|s, v| s.config.compaction_batch = count(v)),
        "same as --compaction-batch-limit",
    )
    .by_default("1000"),
    flag(
        "experimental-compaction-sleep-interval",
        Value::Duration(|s, v| s.config.compaction_sleep = v),
        "same as --compaction-sleep-interval",
    )
    .by_default("10ms"),
    flag(
        "experimental-watch-progress-notify-interval",
        Value::Duration(|s, v| s.config.watch_progress_interval = v),
        "same as --watch-progress-notify-interval",
    )
    .by_default("10m"),
    flag(
        "experimental-warning-apply-duration",
        Value::Duration(|s, v| s.config.warn_apply = v),
        "same as --warning-apply-duration",
    )
    .by_default("100ms"),
    flag(
        "experimental-warning-unary-request-duration",
        Value::Duration(|s, v| s.config.warn_unary = v),
        "same as --warning-unary-request-duration",
    )
    .by_default("300ms"),
    flag(
        "experimental-peer-skip-client-san-verification",
        Value::Bool(|s, v| s.config.peer_tls.skip_client_san = v),
        "same as --peer-skip-client-san-verification",
    ),
];
