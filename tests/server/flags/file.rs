//! Tests how the flag parser reads the YAML configuration file (`--config-file`), including the YAML features that etcd
//! accepts.

use std::{path::PathBuf, time::Duration};

use kontiki::cli::server::{Start, Stop};

use super::{field, run, texts};

pub(super) fn run_file(text: &str) -> Result<Start, Stop> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    run(&format!("--config-file {}", file.path().display()))
}

#[test]
fn config_file_overrides_flags_and_environment() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/etcd.conf.yml");
    for line in
        [format!("--name other --config-file {file}"), format!("ETCD_CONFIG_FILE={file} ETCD_NAME=other")]
    {
        let start = run(&line).unwrap_or_else(|stop| panic!("{line}: {stop:?}"));
        assert!(start.notes[0].message.starts_with("loaded server configuration"), "{:?}", start.notes);
        assert!(start.notes.iter().all(|note| note.level == "info"), "{:?}", start.notes);
        let config = start.config;
        assert_eq!((config.name.as_str(), config.data_dir), ("m1", PathBuf::from("/tmp/m1")));
        assert_eq!((config.heartbeat_ms, config.election_ms, config.wals_max), (200, 2_000, 7));
        assert_eq!(texts(&config.listen_client), ["http://127.0.0.1:22379", "http://localhost:12379"]);
        assert_eq!(config.initial_cluster_token, "a-token");
        assert_eq!(config.keepalive.interval, Duration::from_secs(3_600));
        assert!(config.reuse_port && !config.strict_reconfig_check);
        assert_eq!(config.logging.outputs, ["stderr"]);
    }
}

#[test]
fn config_file_sets_allowed_client_common_names() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "client-transport-security: {allowed-cn: [alice, bob]}").unwrap();
    let start = run(&format!("--config-file {}", file.path().display())).unwrap();
    assert_eq!(start.config.client_tls.allowed_names, ["alice", "bob"]);
    assert_eq!(start.notes.len(), 1, "{:?}", start.notes);
}

#[test]
fn config_file_sets_v3_discovery_options_in_nested_sections() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "
discovery-config:
  token: blue
  client:
    endpoints: [http://a:1, http://b:1]
    dial-timeout: 3000000000
    secure:
      cacert: ca.pem
      insecure-transport: false
    auth:
      username: alice
";
    std::fs::write(file.path(), text).unwrap();
    let start = run(&format!("--config-file {}", file.path().display())).unwrap();
    assert_eq!(start.notes.len(), 1, "{:?}", start.notes);
    let registry = start.config.discovery.registry;
    assert_eq!((registry.token.as_str(), registry.user.as_str()), ("blue", "alice"));
    assert_eq!(registry.endpoints, ["http://a:1", "http://b:1"]);
    assert_eq!((registry.dial_timeout, registry.trusted_ca.as_str()), (Duration::from_secs(3), "ca.pem"));
    assert!(!registry.insecure_transport);
}

#[test]
fn config_file_supports_yaml_merge_keys() {
    let text = "x-tls: &tls {trusted-ca-file: ca.pem, client-cert-auth: true}\n\
                x-files: &files {cert-file: c.pem, key-file: k.pem, trusted-ca-file: other.pem}\n\
                client-transport-security:\n  <<: *tls\n  cert-file: c.pem\n  key-file: k.pem\n\
                peer-transport-security:\n  <<: [*tls, *files]\n";
    let config = run_file(text).unwrap().config;
    for tls in [config.client_tls, config.peer_tls] {
        assert!(tls.client_cert_auth);
        assert_eq!([tls.trusted_ca, tls.cert, tls.key], ["ca.pem", "c.pem", "k.pem"]);
    }
    assert!(run_file("client-transport-security:\n  <<: tls\n").is_err());
}

#[test]
fn only_the_first_yaml_document_of_a_config_file_is_used() {
    for (text, name) in [
        ("", "default"),
        ("# name: a\n", "default"),
        ("name: a\n---\n", "a"),
        ("name: a\n---\nname: b\n", "a"),
        ("\u{feff}name: a\nmax-wals: 7\n", "a"),
    ] {
        assert_eq!(run_file(text).unwrap().config.name, name, "{text:?}");
    }
}

#[test]
fn empty_value_in_a_config_file_means_the_default() {
    let text = "host-whitelist: ''\ninitial-cluster-state: ''\nlog-level: ''\nlog-format: ''\n\
                discovery-fallback: ''\nv2-deprecation: ''\n";
    assert_eq!(run_file(text).unwrap().config, run_file("").unwrap().config);
    assert!(run_file("logger: ''").is_err());
}

/// etcd parses its configuration file as YAML 1.1, and matches keys case-insensitively.
#[test]
fn config_file_accepts_yaml_1_1_values_and_capitalized_keys() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "name: a\nStrict-Reconfig-Check: no\nenable-pprof: on\nquota-backend-bytes: 8_589_934_592\nmax-wals: 010\n\
                snapshot-count: 1e4\nlog-level: WARN\nclient-transport-security:\n  Auto-TLS: yes\n  1: x\nname: b\n";
    std::fs::write(file.path(), text).unwrap();
    let config = run(&format!("--config-file {}", file.path().display())).unwrap().config;
    assert_eq!((config.name.as_str(), config.strict_reconfig_check, config.enable_pprof), ("b", false, true));
    assert_eq!((config.quota_backend_bytes, config.wals_max, config.snapshot_count), (8 << 30, 8, 10_000));
    assert!(config.client_tls.auto);
}

#[test]
fn invalid_config_file_is_rejected_and_unknown_keys_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let said = |text: &str| {
        let path = dir.path().join("etcd.yml");
        std::fs::File::create(&path)
            .and_then(|mut file| std::io::Write::write_all(&mut file, text.as_bytes()))
            .unwrap();
        match run(&format!("--config-file {}", path.display())) {
            Ok(start) => {
                start.notes.iter().map(|note| format!("{} {:?}", note.message, note.fields)).collect()
            }
            Err(Stop::Refuse(notes)) => field(&notes[0], "error"),
            Err(stop) => panic!("{text}: {stop:?}"),
        }
    };
    for (text, error) in [
        (
            "snapshot-count: many",
            "cannot unmarshal string into Go struct field configYAML.snapshot-count of type uint",
        ),
        ("auto-compaction-retention: 1", "cannot unmarshal number into Go struct field"),
        ("initial-cluster-state: foo", r#"etcd.yml: unexpected clusterState "foo""#),
        (
            "listen-client-urls: foo",
            "unexpected error setting up listen-client-urls: URL scheme must be http",
        ),
        ("feature-gates: X=true", "etcd.yml: unrecognized feature gate: X"),
        ("a: [", "error converting YAML to JSON: yaml: "),
        ("client-transport-security: [a]", "cannot unmarshal a value into Go struct field"),
        ("nmae: m1", "ignoring unknown keys in the configuration file"),
    ] {
        let said = said(text);
        assert!(said.contains(error), "{text}: {said}");
    }
    let missing = run("--config-file /nowhere/etcd.yml").unwrap_err();
    assert!(
        missing.output(Duration::ZERO).1.contains("open /nowhere/etcd.yml: no such file or directory"),
        "{missing:?}"
    );
}
