//! The contract: Kontiki answers each call as etcd 3.5.1 does, field by field and byte by byte.
//!
//! Each test plays one session on a fresh single member. What can't be equal is made so first (`call.rs`): cluster and
//! member ids, terms, ports, sizes, ids that a server picks. Where we follow a later version than 3.5.1, a session says what
//! it expects instead.
//!
//! etcd's answers are in `fixtures/contract`. With `ETCD_BIN`, the `etcd-3.5.1` beside it answers instead. After a change of
//! a session:
//!
//! ```text
//! ETCD_BIN=$(tools/build-etcd) KONTIKI_RECORD=1 cargo test --test compat contract::
//! ```
//!
//! `KONTIKI_BIN` takes another binary than the one of this build.
//! Left out: what takes 3.5.1 down (unknown sort targets and alarm actions); clusters of several members.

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

/// Replays `calls` on both sides and fails with all differences at once.
async fn replay(name: &str, calls: Vec<Call>) {
    let Answers { etcd, ours } = Answers::to(name, async |server| {
        let mut answers = Vec::new();
        for call in &calls {
            answers.push(call::run(server, &call.ask).await);
        }
        answers
    })
    .await;
    assert_eq!(etcd.len(), calls.len(), "the session has changed: record it again");
    let mut differences = Vec::new();
    for (i, ((call, etcd), ours)) in calls.iter().zip(&etcd).zip(&ours).enumerate() {
        if ours != call.late.unwrap_or(etcd) {
            differences.push(format!(
                "#{i} {}\n   asked   {}\n   etcd    {etcd}\n   kontiki {ours}",
                call.note,
                call::short(&format!("{:?}", call.ask)),
            ));
        }
    }
    println!("{} calls compared, {} differ", calls.len(), differences.len());
    assert!(differences.is_empty(), "\n{}\n", differences.join("\n"));
}
