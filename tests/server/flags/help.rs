//! Compares `--help` with a recorded list of etcd's flags and defaults: each flag must be listed once, and accepted
//! with etcd's default value.

use std::collections::{BTreeMap, BTreeSet};

use kontiki::cli::server::{Stop, parse};

use super::{config, run};

/// Returns the flags in etcd's recorded help, each as `--name=default`, or as `--name` if etcd prints no default.
fn etcds_flags() -> impl Iterator<Item = &'static str> {
    include_str!("../../fixtures/etcd-help-defaults.txt").lines().filter(|line| !line.starts_with('#'))
}

fn help() -> String {
    let Err(Stop::Say(text)) = run("--help") else { panic!("no help") };
    text
}

#[test]
fn each_flag_of_etcd_is_accepted_at_its_printed_default() {
    let mut all = Vec::new();
    for flag in etcds_flags().filter(|flag| flag.contains('=')) {
        let advertise = "--advertise-client-urls=http://localhost:2379";
        parse(&[advertise.into(), flag.into()], &BTreeMap::new())
            .unwrap_or_else(|stop| panic!("{flag}: {stop:?}"));
        all.push(flag.to_owned());
    }
    parse(&all, &BTreeMap::new()).expect("all at once").config.initial_roster().expect("a cluster");
}

#[test]
fn the_default_initial_cluster_follows_the_name() {
    let config = config("--name a --initial-cluster default=http://localhost:2380");
    assert_eq!(config.initial_cluster, "a=http://localhost:2380");
}

#[test]
fn help_lists_each_etcd_flag_once() {
    let help = help();
    let (_, flags) = help.split_once("Configuration:").unwrap();
    let named = flags.lines().filter(|line| line.starts_with("  --")).flat_map(str::split_whitespace);
    let named: Vec<_> = named.filter(|word| word.starts_with("--")).collect();
    assert_eq!(named.len(), BTreeSet::from_iter(&named).len(), "{help}");
    for flag in etcds_flags() {
        assert!(named.contains(&flag.split('=').next().unwrap()), "{flag} is not in --help");
    }
}

#[test]
fn help_lists_ignored_flags_in_a_short_separate_section() {
    let help = help();
    let (others, list) = help.split_once("without an effect:\n\n").unwrap();
    assert!(list.contains(" --socket-reuse-address") && !others.contains("--socket-reuse-address"), "{help}");
    assert!(list.lines().count() < 15, "{list}");
    assert!(
        others.contains("kontiki gateway start") && others.contains("kontiki grpc-proxy start"),
        "{help}"
    );
}
