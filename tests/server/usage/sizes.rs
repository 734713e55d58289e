//! Tests, on a real member, the key counts and sizes by prefix that the `Usage` service and the metrics report, across
//! writes, restarts and compactions.

use serde_json::json;
use support::{
    http::{get, metric},
    server::Server,
    wait::{eventually, until},
};

use super::{Client, enable_auth, encoded, list, number, text};

/// Waits until the sizes reported under `prefix` equal `lines`. Each line has a prefix, the number and kilobytes of its
/// live keys, and the number and kilobytes of its old revisions.
async fn expect(client: &Client, prefix: &str, lines: &[&str]) {
    eventually("the sizes", async || {
        let sizes = client.call("kontiki/usage/sizes", json!({"prefix": encoded(prefix)})).await;
        let line = |row: &serde_json::Value| {
            let [keys, bytes, revisions, history] =
                ["keys", "bytes", "history_revisions", "history_bytes"].map(|name| number(&row[name]) as u64);
            format!("{} {keys} {}k {revisions} {}k", text(&row["prefix"]), bytes / 1000, history / 1000)
        };
        let found: Vec<String> = list(&sizes["prefixes"]).iter().map(line).collect();
        if found == lines { Ok(()) } else { Err(format!("{found:#?}")) }
    })
    .await;
}

#[tokio::test]
async fn prefix_sizes_stay_correct_across_writes_restarts_and_compactions() {
    let mut server = Server::start().await;
    let client = Client::of(&server);
    for (key, kilobytes) in [("a/x", 1), ("a/x", 2), ("a/x", 3), ("a/b:y", 50), ("gone", 7)] {
        client.put(key, &"v".repeat(1000 * kilobytes + 100)).await;
    }
    server.ctl().line("del gone").succeed().await;
    let lines = [
        " 2 53k 4 10k",
        "a/ 2 53k 2 3k",
        "a/b: 1 50k 0 0k",
        "a/b:y 1 50k 0 0k",
        "a/x 1 3k 2 3k",
        "gone 0 0k 2 7k",
    ];
    expect(&client, "", &lines).await;
    expect(&client, "a/b", &["a/b 1 50k 0 0k", lines[2], lines[3]]).await;
    expect(&client, "none", &["none 0 0k 0 0k"]).await;

    // After this restart, the sizes are loaded from the saved key index.
    server.stop().await;
    server.restart().await;
    expect(&client, "", &lines).await;
    assert!(!server.log().contains("failed to load the saved key index"));

    client.put("a/x", "").await;
    server.ctl().line("compact 8").succeed().await;
    expect(&client, "", &[" 2 50k 0 0k", "a/ 2 50k 0 0k", lines[2], lines[3], "a/x 1 0k 0 0k"]).await;
}

#[tokio::test]
async fn a_key_that_was_compacted_after_the_index_was_saved_stays_deleted() {
    let mut server = Server::start().await;
    let client = Client::of(&server);
    for key in 0..200 {
        client.put(&format!("k{key}/"), "").await;
    }
    server.stop().await;
    server.restart().await;
    for line in ["del k7/", "put k8/ v", "compact --physical 203"] {
        server.ctl().line(line).succeed().await;
    }
    // These few changes do not cause the index to be saved again.
    server.stop().await;
    server.restart().await;
    assert!(server.member.data_dir.join(format!("member/kontiki-index/{:016x}", 201)).exists());
    assert!(!server.log().contains("failed to load the saved key index"));
    expect(&client, "k7/", &["k7/ 0 0k 0 0k"]).await;

    for line in ["del --prefix k", "compact --physical 204"] {
        server.ctl().line(line).succeed().await;
    }
    let replaced = server.member.data_dir.join(format!("member/kontiki-index/{:016x}", 201));
    until("the next saved index takes its place", async || !replaced.exists()).await;
}

#[tokio::test]
async fn largest_prefixes_are_exported_as_metrics_unless_auth_hides_them() {
    let (server, shown) = tokio::join!(Server::start(), Server::start_with(&["--metrics-prefixes=2"]));
    for server in [&server, &shown] {
        let client = Client::of(server);
        for n in 0..30 {
            client.put(&format!("dir{n}/key"), &"v".repeat(n)).await;
        }
        client.call("kv/put", json!({"key": encoded(b"\"\n\xff/key"), "value": encoded([0; 5000])})).await;
    }
    let series = async |server: &Server| {
        get(server.url(), "/metrics")
            .await
            .lines()
            .filter(|line| line.starts_with("kontiki_prefix_keys"))
            .count()
    };
    let largest = r#"kontiki_prefix_bytes{part="live",prefix="\\\"\\n\\xff/"}"#;
    for server in [&server, &shown] {
        until("the largest is counted", async || metric(server.url(), largest).await > Some(5000.0)).await;
    }
    assert_eq!(metric(server.url(), r#"kontiki_prefix_keys{prefix=""}"#).await, Some(31.0));
    assert_eq!((series(&server).await, series(&shown).await), (20, 2));
    tokio::join!(enable_auth(&server), enable_auth(&shown));
    assert_eq!((series(&server).await, series(&shown).await), (0, 2));
}
