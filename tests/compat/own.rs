//! Lists the response fields whose values differ between two clusters even after the same requests. The tests in
//! `gateway` and `generated` mask them before comparing with etcd.

/// The JSON response fields that are not compared with etcd's: database sizes, Raft terms and indices, versions, tokens
/// and snapshot contents.
pub const VARYING_FIELDS: [&str; 15] = [
    "raft_term",
    "raftTerm",
    "raftIndex",
    "raftAppliedIndex",
    "dbSize",
    "dbSizeInUse",
    "dbSizeQuota",
    "storageVersion",
    "downgradeInfo",
    "version",
    "token",
    "blob",
    "remainingBytes",
    "remaining_bytes",
    "hashRevision",
];
