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
            => "flags::effects::cluster::member_add_obeys_strict_reconfig_check_and_max_learners";
        initial_state, snapshot_catchup_entries
            => "flags::effects::cluster::member_lagging_beyond_the_catchup_entries_gets_a_snapshot";
        heartbeat_ms, election_ms, pre_vote, force_new_cluster
            => "flags::effects::cluster::election_flags_apply_and_force_new_cluster_recovers_a_lost_quorum";
        discovery => "discovery::members_and_ctl_discover_the_cluster_through_srv_records";
        given => "bad_input::bootstrap_flags_of_another_cluster_are_ignored_with_a_warning";

        data_dir, wal_dir, wals_max => "flags::effects::storage::old_wal_segments_are_purged";
        snapshot_count, snapshots_max => "upkeep::old_checkpoints_and_stale_received_snapshots_are_removed";
        unsafe_no_fsync => "flags::effects::storage::each_write_is_synced_unless_fsync_is_off";
        take_over_etcd => "flags::effects::storage::take_over_etcd_flag_converts_an_etcd_data_directory";
        quota_backend_bytes => "upkeep::puts_are_rejected_once_the_backend_quota_is_reached";
        auto_compaction_mode, auto_compaction_retention
            => "flags::effects::storage::auto_compaction_mode_selects_the_unit_of_the_retention";
        compaction_batch, compaction_sleep => "flags::effects::storage::a_compaction_pauses_between_batches";
        memory_lock => "flags::effects::storage::memory_mlock_locks_memory_or_fails_startup";

        listen_client_http => "observe::listen_client_http_urls_separates_http_from_grpc";
        client_tls => "tls::clients::trusted_ca_file_requires_a_valid_client_certificate";
        peer_tls => "tls::peers::only_peers_with_an_allowed_common_name_join_the_cluster";
        tls => "flags::effects::connections::tls_versions_suites_and_validity_follow_the_flags";
        reuse_port, concurrent_streams_max, keepalive
            => "flags::effects::connections::sockets_and_http2_follow_the_flags";
        gates => "flags::effects::connections::peers_are_dialled_from_the_advertised_address";

        request_bytes_max, txn_ops_max, watch_progress_interval
            => "flags::effects::requests::request_limits_and_progress_interval_follow_the_flags";
        host_whitelist, cors, enable_grpc_gateway, extensive_metrics
            => "flags::effects::requests::http_endpoints_follow_the_flags";
        bcrypt_cost, auth_token_ttl => "flags::effects::requests::bcrypt_cost_and_auth_token_ttl_follow_the_flags";
        auth_token => "tls::tokens::jwt_audience_is_configurable_and_out_of_range_numbers_are_rejected";
        logging, warn_apply => "flags::effects::requests::slow_apply_is_logged_with_the_configured_level_format_and_output";
        warn_unary => "observe::log::slow_request_is_logged_with_its_key_and_client_address";
        enable_pprof => "observe::pprof_serves_threads_and_explains_unsupported_go_profiles";
        tracing => "observe::traces::collector_receives_a_span_for_each_request_stage";
    };
    assert_all_run(&tests);
}

/// Checks that each field of [`Extensions`], including nested options, has a test of its effect, unless the field has
/// no flag.
#[test]
fn each_extension_has_an_effect_test() {
    let tests = [
        (
            "v2.enabled v2.deprecation",
            "flags::effects::v2::v2_deprecation_flag_rejects_or_drops_existing_v2_data",
        ),
        ("v2.v2v3_prefix", "v2v3::v2_emulation_matches_the_responses_and_keys_recorded_from_etcd"),
        ("proxy.mode", "v2_proxy::readonly_proxy_rejects_writes_and_streams_a_wait_until_disconnect"),
        (
            "proxy.discovery_fallback",
            "v2_proxy::member_that_finds_the_discovery_cluster_full_becomes_a_proxy_or_exits",
        ),
        ("proxy.read_timeout", "v2_proxy::proxy_tries_another_endpoint_unless_a_write_may_have_arrived"),
        (
            "proxy.dial_timeout proxy.write_timeout proxy.failure_wait",
            "flags::effects::v2::v2_proxy_timeouts_and_failure_wait_follow_the_flags",
        ),
        (
            "proxy.refresh_interval",
            "flags::effects::v2::v2_proxy_refreshes_its_endpoints_at_the_given_interval",
        ),
        ("memory_budget_bytes", "memory::store_larger_than_its_caches_stays_within_the_memory_budget"),
        (
            "backup_url backup.lag_max",
            "flags::effects::backup::backup_max_lag_controls_when_a_write_is_uploaded",
        ),
        (
            "backup.snapshot_interval backup.retention",
            "flags::effects::backup::backup_snapshots_older_than_the_retention_are_removed",
        ),
        (
            "backup.wal_bytes_max",
            "flags::effects::backup::wal_is_kept_up_to_its_limit_while_the_backup_store_is_unavailable",
        ),
        (
            "backup_key_file",
            "flags::effects::backup::backup_key_file_encrypts_the_archive_and_must_not_be_empty",
        ),
        ("disable_snap_db", "flags::effects::backup::snap_db_is_a_placeholder_if_its_interval_is_zero"),
        ("snap_db_interval", "flags::effects::backup::snap_db_is_refreshed_at_the_given_interval"),
        (
            "integrity.check_interval integrity.scrub_bytes_per_second",
            "flags::effects::integrity::the_scrubber_has_the_given_interval_and_speed",
        ),
        (
            "integrity.initial_check",
            "repair::divergence::initial_corrupt_check_repairs_a_diverged_member_before_it_serves",
        ),
        (
            "integrity.compact_check integrity.compact_check_interval",
            "flags::effects::integrity::compaction_hash_check_runs_at_the_given_interval",
        ),
        ("integrity.repair", "repair::damage::with_repairs_off_a_damaged_member_stops_and_changes_nothing"),
        ("leader_priority", "failover::leadership_moves_to_the_member_with_the_highest_priority"),
        (
            "disable_relay",
            "relay::one_server::read_at_a_partitioned_member_times_out_if_relaying_is_disabled",
        ),
        ("reported_version", "flags::effects::requests::reported_version_flag_affects_clients_but_not_peers"),
        ("enable_console", "access::console::console_files_have_content_types_security_headers_and_etags"),
        ("metrics_prefixes", "usage::sizes::largest_prefixes_are_exported_as_metrics_unless_auth_hides_them"),
    ];
    let without_flag = ["backup.backlog_bytes_max", "integrity.repair_window", "on_trial", "ignored_by_etcd"];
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
