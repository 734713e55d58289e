//! Tests that every setting has an effect: for each one, a test starts the binary with the flag and observes the result
//! from outside. This module checks that no setting lacks such a test, and has the helpers that its submodules share.

mod backup;
mod cluster;
mod connections;
mod integrity;
mod requests;
mod storage;
mod v2;

use std::{collections::BTreeSet, env};

use kontiki::{
    server::settings::{Config, Extensions},
    wire::etcdserverpb::{self as pb, kv_client::KvClient, request_op::Request},
};
use support::{process::Program, server::Server};

/// Pairs each field of [`Config`] with the name of the test that covers it. The invocation fails to compile if it omits
/// a field.
macro_rules! tested_by {
    ($($($field:ident),+ => $test:literal;)+) => {{
        let Config { $($($field: _,)+)+ } = Config::default();
        [$((stringify!($($field),+), $test)),+]
    }};
}

/// Returns the names of the tests in this test binary. `filter` holds extra arguments for the test harness, such as
/// `--ignored`.
fn test_names(filter: &str) -> BTreeSet<String> {
    let list = Program::new(env::current_exe().unwrap()).line("--list --format=terse").line(filter);
    list.succeed_blocking().lines().filter_map(|line| line.strip_suffix(": test")).map(Into::into).collect()
}

/// List a test for a setting only if the test fails when the server ignores that setting. Finding the setting's value
/// in the startup log does not count.
#[test]
fn each_setting_has_an_effect_test() {
    let tests = tested_by! {
        name, listen_peer, listen_client, listen_metrics, advertise_peer, advertise_client, initial_cluster_token
            => "flags::effects::cluster::a_member_has_the_given_name_and_urls";
        initial_cluster, strict_reconfig_check, learners_max
            => "flags::effects::cluster::membership_changes_follow_the_flags";
        initial_state, snapshot_catchup_entries
            => "flags::effects::cluster::a_member_beyond_the_catchup_entries_gets_a_snapshot";
        heartbeat_ms, election_ms, pre_vote, force_new_cluster
            => "flags::effects::cluster::without_a_quorum_a_member_campaigns_until_a_new_cluster_is_forced";
        discovery => "discovery::srv_records_name_members_and_endpoints";
        given => "bad_input::flags_of_another_cluster_do_not_count_but_are_warned_of";

        data_dir, wal_dir, wals_max => "flags::effects::storage::old_wal_segments_are_purged";
        snapshot_count, snapshots_max => "upkeep::old_checkpoints_and_leftovers_are_removed";
        unsafe_no_fsync => "flags::effects::storage::each_write_is_synced_unless_fsync_is_off";
        take_over_etcd => "flags::effects::storage::a_data_directory_of_etcd_is_taken_over";
        quota_backend_bytes => "upkeep::a_store_that_grows_meets_its_quota";
        auto_compaction_mode, auto_compaction_retention
            => "flags::effects::storage::the_mode_decides_what_the_retention_counts";
        compaction_batch, compaction_sleep => "flags::effects::storage::a_compaction_pauses_between_batches";
        memory_lock => "flags::effects::storage::memory_is_locked_or_the_start_fails";

        listen_client_http => "observe::http_has_ports_of_its_own_if_asked_for";
        client_tls => "tls::clients::a_trusted_ca_asks_for_certificates";
        peer_tls => "tls::peers::members_with_certificates_form_a_cluster";
        tls => "flags::effects::connections::tls_versions_suites_and_validity_follow_the_flags";
        reuse_port, concurrent_streams_max, keepalive
            => "flags::effects::connections::sockets_and_http2_follow_the_flags";
        gates => "flags::effects::connections::peers_are_dialled_from_the_advertised_address";

        request_bytes_max, txn_ops_max, watch_progress_interval
            => "flags::effects::requests::requests_meet_the_given_limits";
        host_whitelist, cors, enable_grpc_gateway, extensive_metrics
            => "flags::effects::requests::http_endpoints_follow_the_flags";
        bcrypt_cost, auth_token_ttl => "flags::effects::requests::passwords_and_tokens_follow_the_flags";
        auth_token => "tls::tokens::the_audience_can_be_set_and_numbers_do_not_overflow";
        logging, warn_apply => "flags::effects::requests::a_slow_apply_is_logged_where_and_how_the_flags_say";
        warn_unary => "observe::log::a_slow_request_is_told_with_its_key_and_its_client";
        enable_pprof => "observe::who_asks_for_gos_other_profiles_is_told_what_there_is";
        tracing => "observe::traces::a_collector_hears_how_long_each_stage_took";
    };
    assert_all_run(&tests);
}

/// Checks that each field of [`Extensions`], including nested options, has a test of its effect, unless the field has
/// no flag.
#[test]
fn each_extension_has_an_effect_test() {
    let tests = [
        ("v2.enabled v2.deprecation", "flags::effects::v2::the_deprecation_stage_refuses_or_drops_v2_data"),
        ("v2.v2v3_prefix", "v2v3::responses_and_keys_are_the_recorded_ones"),
        ("proxy.mode", "v2_proxy::a_readonly_proxy_streams_a_wait_until_its_client_leaves"),
        ("proxy.discovery_fallback", "v2_proxy::a_member_that_comes_too_late_becomes_a_proxy_or_exits"),
        ("proxy.read_timeout", "v2_proxy::requests_fail_over_unless_a_write_may_have_arrived"),
        (
            "proxy.dial_timeout proxy.write_timeout proxy.failure_wait",
            "flags::effects::v2::the_proxy_waits_as_long_as_the_flags_say",
        ),
        ("proxy.refresh_interval", "flags::effects::v2::the_proxy_refreshes_at_the_given_interval"),
        ("memory_budget_bytes", "memory::a_store_larger_than_its_caches_keeps_to_the_budget"),
        ("backup_url backup.lag_max", "flags::effects::backup::the_lag_decides_when_a_write_is_uploaded"),
        (
            "backup.snapshot_interval backup.retention",
            "flags::effects::backup::new_snapshots_replace_those_beyond_the_retention",
        ),
        ("backup.wal_bytes_max", "flags::effects::backup::the_wal_is_kept_while_the_store_is_away"),
        ("disable_snap_db", "flags::effects::backup::snap_db_can_be_only_a_placeholder"),
        ("snap_db_interval", "flags::effects::backup::snap_db_follows_the_member"),
        (
            "integrity.check_interval integrity.scrub_bytes_per_second",
            "flags::effects::integrity::the_scrubber_has_the_given_interval_and_speed",
        ),
        (
            "integrity.initial_check",
            "repair::divergence::with_the_initial_check_a_wrong_value_is_never_served",
        ),
        (
            "integrity.compact_check integrity.compact_check_interval",
            "flags::effects::integrity::compactions_are_checked_at_the_given_interval",
        ),
        ("integrity.repair", "repair::damage::with_repairs_off_a_damaged_member_stops_and_changes_nothing"),
        ("leader_priority", "failover::leadership_moves_to_the_highest_priority"),
        ("disable_relay", "relay::one_server::with_the_relay_off_a_read_waits_for_its_own_member"),
        ("reported_version", "flags::effects::requests::only_clients_see_the_reported_version"),
        ("enable_console", "access::console::files_have_their_types_and_are_revalidated"),
        ("metrics_prefixes", "usage::sizes::the_largest_prefixes_are_metrics_unless_auth_hides_them"),
    ];
    let without_flag = ["backup.backlog_bytes_max", "integrity.repair_window", "on_trial"];
    let listed = tests.iter().flat_map(|(fields, _)| fields.split(' ')).chain(without_flag);
    assert_eq!(listed.map(String::from).collect::<BTreeSet<_>>(), extension_fields());
    assert_all_run(&tests);
}

/// Returns the paths of all fields of [`Extensions`], such as `backup.lag_max`. They are parsed from its `Debug`
/// output, because a pattern can't be exhaustive for a `#[non_exhaustive]` struct.
fn extension_fields() -> BTreeSet<String> {
    let printed = format!("{:#?}", Extensions::default());
    let (mut parents, mut fields) = (Vec::new(), BTreeSet::new());
    for line in printed.lines().map(str::trim) {
        match line.split_once(": ") {
            Some((name, value)) if value.ends_with('{') => parents.push(name),
            Some((name, _)) => {
                fields.insert([parents.as_slice(), &[name]].concat().join("."));
            }
            None if line.starts_with('}') => {
                parents.pop();
            }
            None => {}
        }
    }
    fields
}

/// Asserts that each listed test exists in this binary and is not ignored. Each pair holds the names of some settings
/// and the name of the test that covers them.
fn assert_all_run(tests: &[(&str, &str)]) {
    let running = &test_names("") - &test_names("--ignored");
    let untested: Vec<_> = tests.iter().filter(|(_, test)| !running.contains(*test)).collect();
    assert!(untested.is_empty(), "the tests of these settings are missing or ignored: {untested:#?}");
}

fn put_of(key: &str, value_bytes: usize) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: vec![7; value_bytes].into(), ..Default::default() }
}

/// Builds a transaction that puts `puts` different keys, each with a value of `value_bytes` bytes.
fn txn_of(puts: usize, value_bytes: usize) -> pb::TxnRequest {
    let put = |key: usize| Request::RequestPut(put_of(&key.to_string(), value_bytes));
    let success = (0..puts).map(|key| pb::RequestOp { request: Some(put(key)) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

/// Puts the key `k` `count` times in sequence, and returns the revision of the last put.
async fn write_revisions(server: &Server, count: usize) -> i64 {
    let mut kv = KvClient::new(server.channel());
    let mut revision = 0;
    for _ in 0..count {
        revision = kv.put(put_of("k", 1)).await.unwrap().into_inner().header.unwrap().revision;
    }
    revision
}
