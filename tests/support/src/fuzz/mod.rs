//! The bodies of the fuzz targets.
//!
//! A target is a function that panics if an invariant is violated. Each interprets its input bytes in its own way,
//! mostly through [`arbitrary`]. `fuzz/fuzz_targets/` calls them with libFuzzer's inputs, and
//! `tests/core/fuzz_corpus.rs` with those kept in `fuzz/corpus/`. The models and drivers that they use are in
//! [`crate::models`].
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports a finding")]

mod arb;
mod bbolt;
mod clients;
mod log;
mod machines;
mod member;
mod peers;
mod pki;
mod snapshots;

/// The names of all fuzz targets, as `run` accepts them.
pub const TARGETS: [&str; 26] = [
    "authority",
    "bbolt",
    "bbolt_bytes",
    "chains",
    "frames_bytes",
    "frames_round",
    "lease",
    "member",
    "members_json",
    "mvcc",
    "node_alone",
    "node_cluster",
    "options",
    "peer_port",
    "pki_bytes",
    "raft_alone",
    "raft_cluster",
    "raft_wire",
    "requests",
    "snap_file",
    "snap_stream",
    "state",
    "tokens",
    "wal_bytes",
    "wal_mutated",
    "watch",
];

/// Runs the fuzz target named `target` on the input `data`. Panics if it finds a bug. A target ends normally when its
/// input runs out.
pub fn run(target: &str, data: &[u8]) {
    let mut u = arb::Source::new(data);
    // An error only means that the input ran out.
    let _ = match target {
        "authority" => clients::authority(&mut u),
        "bbolt" => bbolt::bbolt(&mut u),
        "bbolt_bytes" => bbolt::bbolt_bytes(&mut u),
        "chains" => pki::chains(&mut u),
        "frames_bytes" => peers::frames_bytes(&mut u),
        "frames_round" => peers::frames_round(&mut u),
        "lease" => machines::lease(&mut u),
        "member" => member::member(&mut u),
        "members_json" => peers::members_json(&mut u),
        "mvcc" => machines::mvcc(&mut u),
        "node_alone" => machines::node_alone(&mut u),
        "node_cluster" => machines::node_cluster(&mut u),
        "options" => clients::options(&mut u),
        "peer_port" => peers::peer_port(&mut u),
        "pki_bytes" => {
            pki::pki_bytes(data);
            Ok(())
        }
        "raft_alone" => machines::raft_alone(&mut u),
        "raft_cluster" => {
            machines::raft_cluster(data);
            Ok(())
        }
        "raft_wire" => peers::raft_wire(&mut u),
        "requests" => clients::requests(&mut u),
        "snap_file" => snapshots::snap_file(&mut u),
        "snap_stream" => snapshots::snap_stream(&mut u),
        "state" => machines::state(&mut u),
        "tokens" => pki::tokens(&mut u),
        "wal_bytes" => log::wal_bytes(&mut u),
        "wal_mutated" => log::wal_mutated(&mut u),
        "watch" => machines::watch(&mut u),
        unknown => panic!("there is no target {unknown}"),
    };
}
