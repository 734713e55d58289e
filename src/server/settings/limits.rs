//! Defines [`Limits`], the limits that the gRPC handlers enforce on client requests. Flags set some of them directly,
//! and others are derived from flags.

use std::time::Duration;

/// The limits that a member enforces on client requests. Sizes are in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size of an encoded proposal in bytes. A larger one is rejected with `request is too large`.
    pub request_bytes_max: usize,
    /// The maximum number of operations at one nesting level of a transaction (`--max-txn-ops`).
    pub txn_ops_max: usize,
    /// The backend quota in bytes. Writes are rejected while the backend is larger. `u64::MAX` means no limit.
    pub quota_bytes_max: u64,
    /// The minimum TTL of a lease in seconds. A shorter requested TTL is raised to this value.
    pub lease_ttl_min: i64,
    /// The maximum number of keep-alive requests from one stream that are renewed as one batch.
    pub keep_alive_batch_max: usize,
    /// The total bytes of memory that in-flight requests may hold, such as range responses that have not been sent yet.
    pub range_bytes_max: usize,
    /// How long the member may be without a leader before it closes the streams that were opened with etcd's
    /// require-leader option.
    pub leaderless_max: Duration,
    /// Unary requests that take longer than this are logged as slow.
    pub slow_request: Duration,
}

impl Limits {
    /// The number of bytes by which a gRPC message may exceed [`Limits::request_bytes_max`].
    pub const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;

    /// Returns the maximum size in bytes of a gRPC message from a client. It is also the size above which a watch
    /// response is fragmented.
    pub const fn message_bytes_max(&self) -> usize {
        self.request_bytes_max.saturating_add(Self::GRPC_OVERHEAD_BYTES)
    }
}

impl Default for Limits {
    /// Returns etcd's default limits. Those that depend on the election timeout assume etcd's default of 1 s.
    fn default() -> Self {
        Self {
            request_bytes_max: 1_572_864,
            txn_ops_max: 128,
            quota_bytes_max: 2 * 1024 * 1024 * 1024,
            lease_ttl_min: 2,
            keep_alive_batch_max: 1_000,
            range_bytes_max: 512 << 20,
            leaderless_max: Duration::from_secs(3),
            slow_request: Duration::MAX,
        }
    }
}
