//! Tests how the bootstrap flags are parsed and validated, without starting a server: the advertised URLs,
//! `--initial-cluster` and discovery.

use std::net::Ipv4Addr;

use kontiki::{
    cli::server::Stop,
    membership::urls::Url,
    server::settings::{Config, config::ConfigError},
};

use super::{config, field, run, texts};

#[test]
fn wildcard_listener_advertises_the_host_address_by_default() {
    let all = || vec![Url::parse("http://0.0.0.0:7").expect("a URL")];
    for (name, given, advertised) in [
        ("default", "", "http://192.0.2.1:7"),
        ("x", "", "http://192.0.2.1:7"),
        ("x", "initial-advertise-peer-urls", "http://localhost:2380"),
    ] {
        let mut config = Config { name: name.into(), listen_peer: all(), ..Config::default() };
        config.given.insert(given);
        assert_eq!(config.advertise_host(Ipv4Addr::new(192, 0, 2, 1)), given.is_empty());
        config.check().expect("it can start");
        assert_eq!(texts(&config.advertise_peer), [advertised]);
        assert_eq!(config.initial_cluster, format!("{name}={advertised}"));
        assert_eq!(texts(&config.advertise_client), ["http://localhost:2379"]);
    }
}

#[test]
fn initial_cluster_must_match_the_name_and_advertised_peer_urls() {
    let own = "--name x --initial-advertise-peer-urls http://127.0.0.1:1";
    let roster = |line: &str| config(&format!("{own} {line}")).initial_roster();
    for (line, error) in [
        (
            "--initial-cluster foo",
            "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: ",
        ),
        (
            "--initial-cluster x=foo",
            "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: foo",
        ),
        (
            "--initial-cluster x=127.0.0.1:1",
            "error setting up initial cluster: parse \"127.0.0.1:1\": first path segment in URL cannot contain colon",
        ),
        (
            "--initial-cluster y=http://127.0.0.1:1",
            "couldn't find local name \"x\" in the initial cluster configuration",
        ),
        (
            "--initial-cluster x=http://127.0.0.1:1,y=http://127.0.0.1:1",
            "initial cluster x=http://127.0.0.1:1,y=http://127.0.0.1:1 has duplicate url",
        ),
        (
            "--initial-cluster x=http://127.0.0.1:1,x=http://127.0.0.1:2",
            "--initial-cluster has x=http://127.0.0.1:2 but missing from --initial-advertise-peer-urls=\
             http://127.0.0.1:1 (len([\"http://127.0.0.1:1\"]) != len([\"http://127.0.0.1:1\" \
             \"http://127.0.0.1:2\"]))",
        ),
        (
            "--initial-cluster x=http://127.0.0.1:3",
            "--initial-cluster has x=http://127.0.0.1:3 but missing from --initial-advertise-peer-urls=\
             http://127.0.0.1:1 (\"http://127.0.0.1:1\"(resolved from \"http://127.0.0.1:1\") != \
             \"http://127.0.0.1:3\"(resolved from \"http://127.0.0.1:3\"))",
        ),
        (
            "--initial-advertise-peer-urls http://127.0.0.1:1,http://127.0.0.1:2 \
             --initial-cluster x=http://127.0.0.1:1",
            "--initial-advertise-peer-urls has http://127.0.0.1:2 but missing from --initial-cluster=\
             x=http://127.0.0.1:1,x=http://127.0.0.1:2",
        ),
    ] {
        assert_eq!(roster(line).unwrap_err().to_string(), error, "{line}");
    }
    let missing = config("--name ''").initial_roster();
    assert_eq!(missing.unwrap_err(), ConfigError::LocalName(String::new()));

    // `--name` alone yields a one-member cluster. As in etcd, the default name does not.
    assert_eq!(roster("").unwrap().members().count(), 1);
    let unnamed = config("--initial-advertise-peer-urls http://127.0.0.1:1").initial_roster();
    assert!(matches!(unnamed, Err(ConfigError::NotAdvertised { .. })), "{unnamed:?}");

    let three = "--initial-cluster z=http://127.0.0.1:3,x=http://127.0.0.1:1,,y=http://127.0.0.1:2";
    let three = roster(&format!("{three} --initial-cluster-token tok3")).unwrap();
    let names: std::collections::BTreeSet<_> = three.members().map(|member| member.name.as_str()).collect();
    assert!(names.into_iter().eq(["x", "y", "z"]));
    // A joining member's URLs were registered when it was added, so they are not checked here.
    let joining = "--initial-cluster x=http://127.0.0.1:3 --initial-cluster-state existing";
    assert_eq!(roster(joining).unwrap().members().count(), 1);
}

#[test]
fn conflicting_or_incomplete_bootstrap_flags_are_rejected() {
    let several = |other: &str| {
        let flags = format!(r#""initial-cluster", "{other}" or "discovery-srv""#);
        format!("multiple discovery or bootstrap flags are set. Choose one of {flags}")
    };
    let registry = "--discovery-endpoints http://x --discovery-token y";
    for (line, error) in [
        ("--initial-cluster x=http://a:1 --discovery http://x".to_owned(), several("discovery")),
        ("--discovery-srv x --discovery http://x".into(), several("discovery")),
        (format!("--discovery-srv x {registry}"), several("discovery-endpoints")),
        ("--discovery-token x".into(), "both --discovery-token and --discovery-endpoints must be set".into()),
    ] {
        let Err(Stop::Refuse(notes)) = run(&line) else { panic!("{line}") };
        assert_eq!(field(&notes[0], "error"), error, "{line}");
    }
    assert_eq!(config("--discovery-srv x").initial_cluster, "");
}

#[test]
fn srv_domain_is_the_peer_tls_server_name_unless_a_ca_is_given() {
    let name = |line: &str| config(line).peer_tls.server_name;
    assert_eq!(name("--discovery-srv example.com"), "example.com");
    assert_eq!(name("--discovery-srv example.com --peer-trusted-ca-file ca.pem"), "");
}
