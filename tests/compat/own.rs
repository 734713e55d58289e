//! What two clusters answer differently after the same requests.

/// Fields of the JSON gateway with sizes, places in the log, versions, secrets, and what is on the disk.
pub const OWN: [&str; 15] = [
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
