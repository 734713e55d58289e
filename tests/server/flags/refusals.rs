//! Tests that the flag parser rejects invalid command lines with etcd's error messages and exit codes.

use kontiki::cli::server::Stop;

use super::{field, run};

#[test]
fn unknown_or_malformed_flag_prints_usage_and_exits_with_2() {
    for (line, message) in [
        ("--bogus", "flag provided but not defined: -bogus"),
        ("-bogus", "flag provided but not defined: -bogus"),
        ("--name=a --bogus=x", "flag provided but not defined: -bogus"),
        ("--name", "flag needs an argument: -name"),
        ("---name", "bad flag syntax: ---name"),
        ("--=x", "bad flag syntax: --=x"),
        ("--snapshot-count=abc", r#"invalid value "abc" for flag -snapshot-count: parse error"#),
        ("--snapshot-count=-1", r#"invalid value "-1" for flag -snapshot-count: parse error"#),
        ("--max-txn-ops -1", r#"invalid value "-1" for flag -max-txn-ops: parse error"#),
        ("--quota-backend-bytes x", r#"invalid value "x" for flag -quota-backend-bytes: parse error"#),
        (
            "--quota-backend-bytes 9223372036854775808",
            r#"invalid value "9223372036854775808" for flag -quota-backend-bytes: value out of range"#,
        ),
        (
            "--grpc-keepalive-interval 5",
            r#"invalid value "5" for flag -grpc-keepalive-interval: parse error"#,
        ),
        (
            "--grpc-keepalive-interval 5x",
            r#"invalid value "5x" for flag -grpc-keepalive-interval: parse error"#,
        ),
        (
            "--strict-reconfig-check=maybe",
            r#"invalid boolean value "maybe" for -strict-reconfig-check: parse error"#,
        ),
        ("--version=x", r#"invalid boolean value "x" for -version: parse error"#),
        (
            "--initial-cluster-state foo",
            r#"invalid value "foo" for flag -initial-cluster-state: invalid value"#,
        ),
        (
            "--listen-client-urls foo",
            r#"invalid value "foo" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: foo"#,
        ),
        (
            "--listen-client-urls ,",
            r#"invalid value "," for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: "#,
        ),
        (
            "--listen-peer-urls http://127.0.0.1",
            r#"invalid value "http://127.0.0.1" for flag -listen-peer-urls: URL address does not have the form "host:port": http://127.0.0.1"#,
        ),
        (
            "--cors foo",
            r#"invalid value "foo" for flag -cors: URL scheme must be http, https, unix, or unixs: foo"#,
        ),
    ] {
        let Err(stop @ Stop::Usage(_)) = run(line) else { panic!("{line}: {:?}", run(line)) };
        assert_eq!(stop.exit_code(), 2);
        let Stop::Usage(text) = stop else { unreachable!() };
        let (first, usage) = text.split_once('\n').unwrap();
        assert_eq!(first, message, "{line}");
        assert!(usage.starts_with("Usage:\n"), "{usage}");
    }
}

#[test]
fn invalid_configuration_logs_the_reason_and_exits_with_1() {
    let client = "--listen-client-urls http://127.0.0.1:1";
    for (line, error) in [
        ("foo", "'foo' is not a valid flag"),
        ("--name x foo", "'foo' is not a valid flag"),
        ("--name x foo --bogus", "'foo' is not a valid flag"),
        ("-- --bogus", "'--bogus' is not a valid flag"),
        ("--initial-election-tick-advance false", "'false' is not a valid flag"),
        ("--version foo", "'foo' is not a valid flag"),
        ("--heartbeat-interval 0", "--heartbeat-interval must be >0 (set to 0ms)"),
        ("--election-timeout 0", "--election-timeout must be >0 (set to 0ms)"),
        (
            "--heartbeat-interval 300",
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[300ms]",
        ),
        (
            "--election-timeout 60000",
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
        ),
        (
            "--listen-peer-urls http://foo.example:2380",
            "expected IP in URL for binding (http://foo.example:2380)",
        ),
        (
            "--listen-client-urls http://x.y:1 --heartbeat-interval 0",
            "expected IP in URL for binding (http://x.y:1)",
        ),
        (client, "--advertise-client-urls is required when --listen-client-urls is set explicitly"),
        (
            "ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:1",
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            "--initial-advertise-peer-urls http://:2380",
            r#"--initial-advertise-peer-urls "http://:2380" must be "host:port" (unexpected empty host (http://:2380))"#,
        ),
        ("--auto-compaction-mode foo", r#"unknown auto-compaction-mode "foo""#),
        (
            "--auto-compaction-retention foo",
            r#"error parsing CompactionRetention: time: invalid duration "foo""#,
        ),
        ("--logger foo", r#"unknown logger option "foo""#),
        ("--log-level foo", r#"unrecognized level: "foo""#),
        (
            "--listen-peer-urls https://127.0.0.1:2380",
            "cannot listen on TLS for 127.0.0.1:2380: KeyFile and CertFile are not presented",
        ),
        ("ETCD_HEARTBEAT_INTERVAL=abc", r#"invalid value "abc" for ETCD_HEARTBEAT_INTERVAL: parse error"#),
        (
            "ETCD_STRICT_RECONFIG_CHECK=maybe",
            r#"invalid value "maybe" for ETCD_STRICT_RECONFIG_CHECK: parse error"#,
        ),
        (
            "ETCD_LISTEN_PEER_URLS=foo",
            r#"invalid value "foo" for ETCD_LISTEN_PEER_URLS: URL scheme must be http, https, unix, or unixs: foo"#,
        ),
        (
            "--listen-client-urls https://127.0.0.1:1 --advertise-client-urls https://127.0.0.1:1",
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 with HTTPS scheme",
        ),
        (
            "--listen-metrics-urls https://127.0.0.1:1",
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        ),
        ("--peer-cert-file x", "KeyFile and CertFile must both be present[key: , cert: x]"),
        (
            "--peer-cert-file x --peer-key-file y --peer-cert-allowed-cn a,b --peer-cert-allowed-hostname c",
            r#"AllowedCNs and AllowedHostnames are mutually exclusive (cns=["a" "b"], hostnames=["c"])"#,
        ),
        ("--cipher-suites TLS_NOPE", r#"unexpected TLS cipher suite "TLS_NOPE""#),
        (
            "--tls-min-version TLS1.3 --tls-max-version TLS1.2",
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        ("ETCD_PRE_VOTE=maybe", r#"invalid value "maybe" for ETCD_PRE_VOTE: parse error"#),
        (
            "ETCD_ENABLE_LOG_ROTATION=true",
            "--log-outputs requires a single file path when --log-rotate-config-json is defined",
        ),
        (
            "--enable-log-rotation --log-outputs a --log-rotation-config-json {",
            "improperly formatted log rotation config: EOF while parsing an object at line 1 column 1",
        ),
        ("--log-outputs default,a", r#"multi logoutput for "default" is not supported yet"#),
        (
            "--log-outputs systemd/journal,x",
            "running with systemd/journal but other '--log-outputs' values ([\"systemd/journal\" \"x\"]) are \
             configured with 'default'; override 'default' value with something else",
        ),
    ] {
        let Err(stop @ Stop::Refuse(_)) = run(line) else { panic!("{line}: {:?}", run(line)) };
        assert_eq!(stop.exit_code(), 1);
        let Stop::Refuse(notes) = stop else { unreachable!() };
        let note = notes.iter().find(|note| note.message == "failed to verify flags").unwrap();
        assert_eq!(field(note, "error"), error, "{line}");
    }
}
