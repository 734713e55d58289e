//! Tests how the backup flags are parsed and validated, by calling the flag parser. `tests/cli/utl` tests their
//! effects.

use std::time::Duration;

use kontiki::{cli::server::Stop, server::settings::Extensions};

use super::{extensions, run};

#[test]
fn backup_settings_are_read_from_flags_environment_and_config_file() {
    let mut expected = Extensions::default();
    expected.backup_url = Some("s3://bucket/prefix".into());
    expected.backup.lag_max = Duration::from_millis(500);
    expected.backup.snapshot_interval = Duration::from_secs(3600);
    expected.backup.retention = Duration::ZERO;
    expected.snap_db_interval = Duration::from_secs(300);
    let options = [
        ("backup-url", "s3://bucket/prefix"),
        ("backup-max-lag", "500ms"),
        ("backup-snapshot-interval", "1h"),
        ("backup-retention", "0"),
        ("snap-db-interval", "5m"),
    ];
    let flags = options.map(|(name, value)| format!("--{name}={value} "));
    let variables =
        options.map(|(name, value)| format!("ETCD_{}={value} ", name.to_uppercase().replace('-', "_")));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, options.map(|(name, value)| format!("{name}: {value}\n")).concat()).unwrap();
    for line in [flags.concat(), variables.concat(), format!("--config-file={}", file.path().display())] {
        assert_eq!(extensions(&line), expected, "{line}");
    }
}

#[test]
fn invalid_backup_flag_error_suggests_a_fix_and_hides_secrets() {
    for (line, part) in [
        ("--backup-url=s3://key:hidden/too@bucket", "AWS_ACCESS_KEY_ID"),
        ("ETCD_BACKUP_URL=s3://key:hidden@bucket", "AWS_ACCESS_KEY_ID"),
        ("ETCD_BACKUP_URL=az://container?sig=hidden", "no user, password, query"),
        ("--backup-url=ftp://host", "s3://BUCKET/PREFIX"),
        ("--backup-max-lag=0", "--backup-max-lag=0s is too short: give at least 100ms"),
        ("--backup-snapshot-interval=-1h", "give at least 1s"),
        ("--backup-retention=7d", "write 168h"),
        ("--snap-db-interval=5ms", "give at least 1s"),
    ] {
        let stop: Stop = run(line).expect_err(line);
        let (_, said) = stop.output(Duration::ZERO);
        assert!(said.contains(part) && !said.contains("hidden"), "{line}: {said}");
    }
}

#[test]
fn backup_settings_without_backup_url_cause_a_warning() {
    let warns =
        |line| run(line).unwrap().notes.iter().any(|note| note.message.contains("without --backup-url"));
    assert!(
        warns("--backup-retention=1h")
            && !warns("--backup-retention=1h --backup-url=/mnt")
            && !warns("--snap-db-interval=1h")
    );
}
