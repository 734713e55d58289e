//! The "Backup" section of the server's flag table: the continuous backup to `--backup-url`, and the periodic snapshot
//! file `member/snap/db`.

use super::{F, Value, flag, non_empty};
use crate::cli::words;

const KEY_FILE: &str = "backup-key-file";

/// Returns whether `flag` without a value is an error, and not the same as a missing flag. A template leaves the value
/// out if its variable is unset, and that must not give a plain archive.
pub fn needs_a_value(flag: &F) -> bool {
    flag.name == KEY_FILE
}

pub(super) static BACKUP: &[F] = &[
    flag(
        "backup-url",
        Value::Text(|s, v| s.extensions.backup_url = non_empty(v).map(String::from)),
        "back up continuously to a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX; give all \
         members the same",
    ),
    flag(
        KEY_FILE,
        Value::Text(|s, v| s.extensions.backup_key_file = Some(words::path(v))),
        "compress and encrypt what is written to --backup-url, with the first age key in this file; its other keys only \
         decrypt",
    ),
    flag(
        "backup-max-lag",
        Value::Duration(|s, v| s.extensions.backup.lag_max = v),
        "how long an acknowledged write may be missing from --backup-url, while that responds in time",
    )
    .by_default("5s"),
    flag(
        "backup-max-wal-bytes",
        Value::Uint(|s, v| s.extensions.backup.wal_bytes_max = v),
        "how much of the WAL is kept beyond --max-wals for changes that --backup-url lacks",
    )
    .by_default("2147483648"),
    flag(
        "backup-snapshot-interval",
        Value::Duration(|s, v| s.extensions.backup.snapshot_interval = v),
        "interval of full snapshots at --backup-url; one is taken sooner if the changes since the last one outgrow it",
    )
    .by_default("6h"),
    flag(
        "backup-retention",
        Value::Duration(|s, v| s.extensions.backup.retention = v),
        "how far back each moment at --backup-url stays restorable; 0 keeps everything",
    )
    .by_default("168h"),
    flag(
        "snap-db-interval",
        Value::Duration(|s, v| {
            s.extensions.snap_db_interval = v;
            s.extensions.disable_snap_db = v.is_zero();
        }),
        "how often the full snapshot at DATA-DIR/member/snap/db is refreshed; 0 for only a placeholder there; if not given, \
         that depends on how much clients write",
    ),
];
