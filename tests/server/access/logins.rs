//! Tests how a real member logs failed logins and invalid tokens: with etcd's fields, without secrets, and at a bounded
//! rate.

use std::path::Path;

use kontiki::server::net::Security;
use serde_json::Value;
use support::{
    process::{Process, etcd, kontiki},
    server::{Member, Server},
    wait::eventually,
};
use tokio::time::Instant;

use super::{
    client::{Client, PASSWORD},
    running,
};

const FAILED_LOGIN: &str = "invalid authentication was requested";
const INVALID_TOKEN: &str = "invalid auth token";
const TOKEN: &str = "wrongwrongwrongw.1";

async fn start(program: &Path) -> (Server, Client) {
    let process = running(Member::new(), program).spawn();
    let client = Client::of(process.url(), &Security::default()).await;
    client.enable_auth().await;
    (process, client)
}

fn lines(process: &Process, message: &str) -> Vec<Value> {
    let output = process.log();
    let lines = output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.filter(|line| line["msg"] == message).collect()
}

/// Tries a wrong password, an unknown user and an invalid token. Returns the `level`, `user` and `token-fingerprint`
/// fields of the resulting log lines.
async fn logged(program: &Path) -> Vec<[Value; 3]> {
    let (process, client) = start(program).await;
    client.log_in("root", PASSWORD).await.expect("a token");
    client.log_in("root", "not-the-password").await.expect_err("the password is wrong");
    client.log_in("eve\n\"level\":\"info\"", PASSWORD).await.expect_err("there is no such user");
    client.with("token", TOKEN).put("k", "v").await.expect_err("the token is wrong");
    let output = process.log() + &process.stdout();
    assert!(["not-the-password", PASSWORD, TOKEN].iter().all(|secret| !output.contains(secret)), "{output}");
    let mut all = lines(&process, FAILED_LOGIN);
    // etcd checks a token more than once for a request.
    all.extend(lines(&process, INVALID_TOKEN).pop());
    all.iter().map(|line| ["level", "user", "token-fingerprint"].map(|field| line[field].clone())).collect()
}

#[tokio::test]
#[ignore = "needs etcd (ETCD_BIN)"]
async fn auth_failures_are_logged_with_the_same_fields_as_in_etcd() {
    let theirs = logged(&etcd("etcd")).await;
    assert_eq!(theirs.len(), 3, "{theirs:?}");
    assert_eq!(logged(&kontiki()).await, theirs);
}

#[tokio::test]
async fn auth_failure_log_is_rate_limited_and_counts_suppressed_lines() {
    const FAILURES: u64 = 200;
    let (process, client) = start(&kontiki()).await;
    let (name, started) = ("é".repeat(10_000), Instant::now());
    for _ in 0..FAILURES {
        client.log_in(&name, PASSWORD).await.expect_err("there is no such user");
        client.with("token", TOKEN).put("k", "v").await.expect_err("the token is wrong");
    }
    let seconds = started.elapsed().as_secs() + 1;
    for (message, events) in [(FAILED_LOGIN, "failed logins"), (INVALID_TOKEN, "invalid auth tokens")] {
        let logged = lines(&process, message).len() as u64;
        assert!((1..=3 * seconds).contains(&logged), "{logged} lines in {seconds} s");
        eventually("a count of the others", async || {
            let counts = lines(&process, &format!("too many {events}; suppressed log messages"));
            let suppressed: u64 = counts.iter().filter_map(|line| line["suppressed"].as_u64()).sum();
            (logged + suppressed == FAILURES)
                .then_some(())
                .ok_or(format!("{logged} logged, {suppressed} suppressed"))
        })
        .await;
    }
    let first = &lines(&process, FAILED_LOGIN)[0];
    assert_eq!(first["user"], "é".repeat(128));
    assert!(
        first["remote-addr"].as_str().is_some_and(|address| address.starts_with("127.0.0.1:")),
        "{first}"
    );
}
