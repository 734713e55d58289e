//! Tests, with real processes, the effects of the flags for the scrubber and the compaction hash check.
//!
//! The default intervals are a minute. Each test waits for more rounds than the default would allow before the wait
//! times out, so it fails if the flag is ignored.

use kontiki::wire::etcdserverpb::{self as pb, kv_client::KvClient};
use support::{
    http::metric,
    server::{Member, Server},
    wait::{until, within},
};

use super::write_revisions;

/// Returns when the scrubber last finished reading the backend, in seconds since the Unix epoch, or 0 if it never has.
async fn scrubbed_at(server: &Server) -> u64 {
    let series = r#"kontiki_check_last_success_timestamp_seconds{check="tables"}"#;
    metric(server.url(), series).await.expect("the metric is missing") as u64
}

#[tokio::test]
async fn the_scrubber_has_the_given_interval_and_speed() {
    let slow = Server::start_with(&["--corrupt-check-time=100ms", "--scrub-bytes-per-second=1"]).await;
    let fast = Server::start_with(&["--corrupt-check-time=100ms"]).await;
    within("four passes", async {
        for _ in 0..4 {
            let before = scrubbed_at(&fast).await;
            until("a pass", async || scrubbed_at(&fast).await > before).await;
        }
    })
    .await;
    let read = async || metric(slow.url(), "kontiki_check_read_bytes_total").await;
    until("the slow pass has begun", async || read().await > Some(0.0)).await;
    assert_eq!(scrubbed_at(&slow).await, 0);
}

#[tokio::test]
async fn compaction_hash_check_runs_at_the_given_interval() {
    let flags = "--feature-gates=CompactHashCheck=true --compact-hash-check-time=100ms";
    let server = Member::new().line(flags).start().await;
    let mut kv = KvClient::new(server.channel());
    let checks = || server.log().matches("finished compaction hash check").count();
    within("three checks", async {
        for round in 1..=3 {
            let revision = write_revisions(&server, 1).await;
            kv.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
            until("a check", async || checks() >= round).await;
        }
    })
    .await;
}
