//! The kinds of problems. `docs/reference/problems.md` lists each with its condition and its remedy.

use crate::wire::kontikipb::problem::Severity;

/// Defines [`Kind`] from rows of the form `Variant "name" [its possible severities]`.
macro_rules! kinds {
    ($($variant:ident $name:literal [$($severity:ident),+])*) => {
        /// A kind of problem. Among problems of the same severity, the list has the kinds in this order, so a kind
        /// stands before those that it can cause.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(in crate::server::inspect::overview) enum Kind { $($variant),* }

        impl Kind {
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the name under which programs, the log and the gauge know this kind.
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name),* }
            }

            pub fn severities(self) -> &'static [Severity] {
                match self { $(Self::$variant => &[$(Severity::$severity),+]),* }
            }
        }
    };
}

kinds! {
    // What keeps members from connecting.
    ClockDifference          "clock_difference"           [Warning, Critical]
    CertificateExpired       "certificate_expired"        [Warning, Critical]
    CertificateNotYetValid   "certificate_not_yet_valid"  [Critical]
    AddressMismatch          "address_mismatch"           [Warning, Critical]
    LookupFailed             "lookup_failed"              [Warning, Critical]
    SlowLookup               "slow_lookup"                [Warning, Critical]
    PeerCertificateRejected  "peer_certificate_rejected"  [Critical]
    FewOpenFiles             "few_open_files"             [Warning, Critical]

    // What keeps them from storing writes.
    Corrupt                  "corrupt"                    [Critical]
    V2Data                   "v2_data"                    [Notice, Warning, Critical]
    NeverCompacted           "never_compacted"            [Warning, Critical]
    NoSpace                  "no_space"                   [Critical]
    DiskFull                 "disk_full"                  [Critical]
    DiskLow                  "disk_low"                   [Warning, Critical]
    DiskFilling              "disk_filling"               [Warning]
    DiskTooSmall             "disk_too_small"             [Warning, Critical]
    DiskStalled              "disk_stalled"               [Critical]

    // What follows from either.
    LinkDown                 "link_down"                  [Warning, Critical]
    ReplicationStalled       "replication_stalled"        [Warning, Critical]
    NoQuorum                 "no_quorum"                  [Critical]
    NoLeader                 "no_leader"                  [Critical]
    Unreachable              "unreachable"                [Warning, Critical]
    NeverStarted             "never_started"              [Notice, Warning, Critical]

    // What neither causes nor follows from the others.
    ClientCertificateExpired "client_certificate_expired" [Critical]
    TlsFilesInvalid          "tls_files_invalid"          [Warning]
    TrustedCasDiffer         "trusted_cas_differ"         [Warning]
    CertificateExpires       "certificate_expires"        [Warning]
    ClientCertificateExpires "client_certificate_expires" [Warning]
    V2Open                   "v2_open"                    [Warning]
    NearQuota                "near_quota"                 [Warning]
    QuotaFilling             "quota_filling"              [Warning]
    NearPrefixQuota          "near_prefix_quota"          [Warning]
    QuotasDiffer             "quotas_differ"              [Warning]
    BackupNotEncrypted       "backup_not_encrypted"       [Critical]
    BackupKeyMissing         "backup_key_missing"         [Warning, Critical]
    BackupKeyOutdated        "backup_key_outdated"        [Warning]
    BackupFailing            "backup_failing"             [Warning, Critical]
    BackupBehind             "backup_behind"              [Warning, Critical]
    BackupFailures           "backup_failures"            [Notice]
    RequestsTooLarge         "requests_too_large"         [Warning]
    InvalidTokens            "invalid_tokens"             [Notice]
    WatchesCompacted         "watches_compacted"          [Notice]

    // What makes a cluster slow, and what follows from that.
    LowMemory                "low_memory"                 [Warning]
    CrashLoop                "crash_loop"                 [Warning]
    CpuThrottled             "cpu_throttled"              [Warning]
    ProcessPaused            "process_paused"             [Warning]
    SlowFsync                "slow_fsync"                 [Warning]
    SlowLink                 "slow_link"                  [Warning]
    NewConnectionsFail       "new_connections_fail"       [Warning]
    NoReport                 "no_report"                  [Warning]
    Relaying                 "relaying"                   [Warning]
    CutOff                   "cut_off"                    [Warning]
    Lag                      "lag"                        [Warning]
    LeaderChanges            "leader_changes"             [Warning]
    SlowRequests             "slow_requests"              [Warning]

    // What is past, or merely unfinished.
    Repaired                 "repaired"                   [Warning]
    ScrubOverdue             "scrub_overdue"              [Warning]
    ComparisonOverdue        "comparison_overdue"         [Warning]
    LearnerBehind            "learner_behind"             [Notice]
    LearnerReady             "learner_ready"              [Notice]
    MixedVersions            "mixed_versions"             [Notice]
}
