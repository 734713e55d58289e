//! Contract tests: Kontiki must respond to each request as etcd 3.5.1 does, field by field and byte by byte.
//!
//! Each test sends one scripted session of requests to a fresh single member. `call.rs` first normalizes the values
//! that can't be equal: cluster and member ids, terms, ports, sizes, and ids that the server chooses. Where Kontiki
//! follows a later etcd than 3.5.1, the session states the expected response.
//!
//! etcd's recorded responses are in `fixtures/contract`. If `ETCD_BIN` is set, the `etcd-3.5.1` beside it is queried
//! instead. To record again after changing a session:
//!
//! ```text
//! ETCD_BIN=$(tools/build-etcd) KONTIKI_RECORD=1 cargo test --test compat contract::
//! ```
//!
//! `KONTIKI_BIN` selects a different Kontiki binary. Not covered: requests that crash etcd 3.5.1 (unknown sort targets
//! and alarm actions), and clusters of several members.

mod auth;
mod call;
mod cluster;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod metrics;
mod protocol;
mod server;
mod watch;

use call::Call;
use server::Answers;
pub use server::recorded;

/// Sends `calls` to Kontiki, and compares the responses with etcd's for the session `name`. Fails with a list of all
/// differences.
async fn replay(name: &str, calls: Vec<Call>) {
    let Answers { etcd, ours } = Answers::to(name, async |server| {
        let mut answers = Vec::new();
        for call in &calls {
            answers.push(call::run(server, &call.rpc).await);
        }
        answers
    })
    .await;
    assert_eq!(etcd.len(), calls.len(), "the session has changed: record it again");
    let mut differences = Vec::new();
    for (i, ((call, etcd), ours)) in calls.iter().zip(&etcd).zip(&ours).enumerate() {
        if ours != call.newer.unwrap_or(etcd) {
            differences.push(format!(
                "#{i} {}\n   asked   {}\n   etcd    {etcd}\n   kontiki {ours}",
                call.note,
                call::short(&format!("{:?}", call.rpc)),
            ));
        }
    }
    println!("{} calls compared, {} differ", calls.len(), differences.len());
    assert!(differences.is_empty(), "\n{}\n", differences.join("\n"));
}
