//! Tests the load generator `kontiki bench` against a real server.

use serde_json::Value;
use support::{process::Program, server::Server};

#[tokio::test]
async fn kubernetes_workload_sends_each_kind_of_request_also_on_keys_that_exist() {
    let server = Server::start().await;
    let bench = Program::kontiki()
        .line("bench kubernetes --json --total 2000 --key-space-size 100 --clients 4 --conns 2")
        .args(["--endpoints", server.address()]);
    bench.succeed().await;

    // One client takes all operations, so which ones it sends does not depend on timing.
    let again = Program::kontiki()
        .line("bench kubernetes --json --total 2000 --key-space-size 100 --compact-every 400")
        .args(["--endpoints", server.address()]);
    let report: Value = serde_json::from_str(&again.succeed().await).unwrap();
    assert_eq!(report["errors"], serde_json::json!({}));
    let operations: Vec<&String> = report["latency_us"].as_object().unwrap().keys().collect();
    assert_eq!(operations, ["compact", "count", "delete", "get", "list", "write"]);

    let keys = server.ctl().line("get --prefix --keys-only").arg("").succeed().await;
    assert!(keys.split_whitespace().count() > 50, "{keys}");
    assert!(keys.split_whitespace().all(|key| key.starts_with("bench/kind-")), "{keys}");
}
