//! Tests how the flag parser turns flags and environment variables into a `Config`, including etcd's defaults and the
//! accepted spellings of flags and values.

use std::{path::PathBuf, time::Duration};

use kontiki::{
    cli::server::Stop, go::parse_nanoseconds, node::Retention, server::settings::config::InitialState,
};

use super::{config, field, run, texts};

#[test]
fn flag_defaults_match_etcd() {
    let config = config("");
    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
    assert_eq!(config.wal_dir, None);
    assert_eq!((config.heartbeat_ms, config.election_ms, config.election_ticks()), (100, 1_000, 10));
    assert_eq!((config.snapshot_count, config.snapshot_catchup_entries), (100_000, 5_000));
    assert_eq!(texts(&config.listen_peer), ["http://localhost:2380"]);
    assert_eq!(texts(&config.advertise_client), ["http://localhost:2379"]);
    assert_eq!(config.initial_cluster, "default=http://localhost:2380");
    assert_eq!(config.quota_bytes(), 2 << 30);
    assert_eq!(config.auto_compaction(), Ok(Retention::All));
    assert!(config.pre_vote && config.strict_reconfig_check && config.enable_grpc_gateway);
    let roster = config.initial_roster().unwrap();
    assert_eq!(roster.initial_cluster_id().to_string(), "cdf818194e3a8c32");
}

#[test]
fn all_spellings_of_a_flag_give_the_same_setting() {
    for line in ["--name x", "-name x", "--name=x", "-name=x", "ETCD_NAME=x", "--name y --name x"] {
        let config = config(line);
        assert_eq!(config.name, "x", "{line}");
        assert_eq!(config.data_dir, PathBuf::from("x.etcd"), "{line}");
        assert_eq!(config.initial_cluster, "x=http://localhost:2380", "{line}");
    }
    for (line, on) in [
        ("--unsafe-no-fsync", true),
        ("-unsafe-no-fsync", true),
        ("--unsafe-no-fsync=T", true),
        ("--unsafe-no-fsync=0", false),
        ("ETCD_UNSAFE_NO_FSYNC=true", true),
        ("ETCD_UNSAFE_NO_FSYNC=", false),
    ] {
        assert_eq!(config(line).unsafe_no_fsync, on, "{line}");
    }
    assert_eq!(config("--heartbeat-interval 0x64 --election-timeout 0o1750").election_ms, 1_000);
    assert_eq!(config("--log-level warning").logging.level, "warning");
    assert_eq!(config("--").name, "default");
}

#[test]
fn flag_values_are_stored_in_the_config() {
    let peers = "n1=http://127.0.0.1:1,n2=http://127.0.0.1:2";
    let config = config(&format!(
        "ETCD_SNAPSHOT_COUNT=7 --name n1 --data-dir d --wal-dir w --heartbeat-interval 50 --election-timeout 250 \
         --listen-peer-urls http://127.0.0.1:1,http://0.0.0.0:9,http://127.0.0.1:1 \
         --listen-client-urls http://[::1]:3 --listen-client-http-urls http://127.0.0.1:5 \
         --listen-metrics-urls http://127.0.0.1:4 --initial-advertise-peer-urls http://127.0.0.1:1 \
         --advertise-client-urls http://host:3 --initial-cluster {peers} --initial-cluster-state existing \
         --initial-cluster-token tok --strict-reconfig-check=false --pre-vote=false --max-learners 3 \
         --auto-compaction-mode revision --auto-compaction-retention 1000 --quota-backend-bytes -1 \
         --max-request-bytes 5 --max-txn-ops 6 --max-wals 7 --max-snapshots 8 --max-concurrent-streams 9 \
         --grpc-keepalive-min-time 1s --grpc-keepalive-interval 1h1m --grpc-keepalive-timeout 1.5s \
         --force-new-cluster --initial-election-tick-advance=false --log-level warn --log-outputs stdout,x \
         --log-format console --metrics extensive --enable-pprof --enable-grpc-gateway=false \
         --host-whitelist a,b --cors http://o:1 --watch-progress-notify-interval 2s \
         --compaction-batch-limit 11 --snapshot-catchup-entries 12 --experimental-initial-corrupt-check"
    ));
    assert_eq!(config.snapshot_count, 7);
    assert_eq!((config.data_dir.to_str(), config.wal_dir), (Some("d"), Some("w".into())));
    assert_eq!((config.heartbeat_ms, config.election_ms), (50, 250));
    assert_eq!(texts(&config.listen_peer), ["http://0.0.0.0:9", "http://127.0.0.1:1"]);
    assert_eq!(texts(&config.listen_client), ["http://[::1]:3"]);
    assert_eq!(texts(&config.listen_client_http), ["http://127.0.0.1:5"]);
    assert_eq!(texts(&config.listen_metrics), ["http://127.0.0.1:4"]);
    assert_eq!(texts(&config.advertise_peer), ["http://127.0.0.1:1"]);
    assert_eq!(texts(&config.advertise_client), ["http://host:3"]);
    assert_eq!(
        (config.initial_state, config.initial_cluster_token.as_str()),
        (InitialState::Existing, "tok")
    );
    assert!(!config.strict_reconfig_check && !config.pre_vote);
    assert!(config.force_new_cluster && config.extensive_metrics);
    assert!(!config.enable_grpc_gateway && config.gates.enabled("InitialCorruptCheck"));
    assert_eq!(config.learners_max, 3);
    assert_eq!(config.quota_backend_bytes, -1);
    assert_eq!((config.request_bytes_max, config.txn_ops_max, config.concurrent_streams_max), (5, 6, 9));
    assert_eq!((config.wals_max, config.snapshots_max), (7, 8));
    assert_eq!(config.keepalive.min_time, Duration::from_secs(1));
    assert_eq!(config.keepalive.interval, Duration::from_secs(3_660));
    assert_eq!(config.keepalive.timeout, Duration::from_millis(1_500));
    assert_eq!((config.logging.level.as_str(), config.logging.format.as_str()), ("warn", "console"));
    assert_eq!(config.logging.outputs, ["stdout", "x"]);
    assert_eq!(
        (config.host_whitelist, config.cors),
        (vec!["a".into(), "b".into()], vec!["http://o:1".to_owned()])
    );
    assert_eq!(config.watch_progress_interval, Duration::from_secs(2));
    assert_eq!((config.compaction_batch, config.snapshot_catchup_entries), (11, 12));
}

#[test]
fn environment_variables_are_logged_and_conflicts_with_flags_are_fatal() {
    let start = run("ETCD_NAME=x ETCD_FOO=y ETCD_VERSION=true ETCD_DATA_DIR= ETCDCTL_API=3").unwrap();
    let notes: Vec<_> = start.notes.iter().map(|note| note.line("T")).collect();
    assert_eq!(
        notes,
        [
            r#"{"level":"warn","ts":"T","msg":"unrecognized environment variable","environment-variable":"ETCD_FOO=y"}"#,
            r#"{"level":"info","ts":"T","msg":"recognized and used environment variable","variable-name":"ETCD_NAME","variable-value":"x"}"#,
            r#"{"level":"warn","ts":"T","msg":"cannot set special environment variable","key":"ETCD_VERSION","value":"true"}"#,
        ]
    );
    // A flag and its variable together are a mistake, even if the variable is empty.
    for line in ["ETCD_NAME=x --name y", "ETCD_NAME= --name y"] {
        let Err(Stop::Refuse(notes)) = run(line) else { panic!("{line}") };
        let [note] = notes.as_slice() else { panic!("{notes:?}") };
        assert_eq!((note.level, field(note, "environment-variable").as_str()), ("fatal", "ETCD_NAME"));
        assert!(
            note.message.starts_with("conflicting environment variable is shadowed by"),
            "{}",
            note.message
        );
    }
    let start = run("--quota-backend-bytes 9000000000 --max-request-bytes 20000000").unwrap();
    assert_eq!(start.notes.len(), 2, "{:?}", start.notes);
}

#[test]
fn retention_interval_and_quota_values_are_interpreted_as_in_etcd() {
    for (mode, retention, expected) in [
        ("periodic", "0", Retention::All),
        ("periodic", "2", Retention::Period(Duration::from_secs(7_200))),
        ("periodic", "90m", Retention::Period(Duration::from_secs(5_400))),
        ("revision", "0", Retention::All),
        ("revision", "1000", Retention::Revisions(1_000)),
        ("revision", "1us", Retention::Revisions(1_000)),
    ] {
        let line = format!("--auto-compaction-mode {mode} --auto-compaction-retention {retention}");
        assert_eq!(config(&line).auto_compaction(), Ok(expected), "{line}");
    }
    for (progress, millis) in [("0", 600_000), ("1ms", 100), ("2s", 2_000)] {
        let config =
            config(&format!("--watch-progress-notify-interval {progress} --compaction-sleep-interval 0"));
        assert_eq!(config.watch_progress_interval, Duration::from_millis(millis), "{progress}");
        assert_eq!(config.compaction_sleep, Duration::from_millis(10));
    }
    let quotas = [("0", 2 << 30), ("5", 5), ("-1", u64::MAX)];
    for (flag, quota) in quotas {
        assert_eq!(config(&format!("--quota-backend-bytes {flag}")).quota_bytes(), quota);
    }
}

#[test]
fn durations_are_parsed_as_in_go() {
    for (text, nanos) in [
        ("0", Some(0)),
        ("-0", Some(0)),
        ("5s", Some(5_000_000_000)),
        ("1h2m3s", Some(3_723_000_000_000)),
        ("1.5h", Some(5_400_000_000_000)),
        (".5s", Some(500_000_000)),
        ("1.s", Some(1_000_000_000)),
        ("-1.5us", Some(-1_500)),
        ("1µs", Some(1_000)),
        ("9223372036854775807ns", Some(i64::MAX)),
        ("9223372036854775808ns", None),
        ("3000000h", None),
        ("", None),
        ("-", None),
        ("5", None),
        ("s", None),
        (".s", None),
        ("1.1.1s", None),
        ("1d", None),
        ("1s5", None),
        ("1 s", None),
    ] {
        assert_eq!(parse_nanoseconds(text).ok(), nanos, "{text:?}");
    }
}
