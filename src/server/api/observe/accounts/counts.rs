//! The counters that usage statistics keep for each caller and key prefix: requests by kind, errors, and bytes received
//! and sent.

use std::ops::AddAssign;

/// The weight of one request, in bytes, when requests and transferred bytes are combined to rank callers and prefixes
/// by load.
pub(crate) const REQUEST_BYTES: u64 = 4096;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// The number of requests that read keys. `writes` counts those that write keys, and `others` all the rest.
    pub reads: u64,
    pub writes: u64,
    pub others: u64,
    /// The number of failed requests. These are also included in `reads`, `writes` or `others`.
    pub errors: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

impl Counts {
    /// Returns a rough cost of the counted requests, in bytes, which is used to rank callers and prefixes by load.
    pub fn weight(&self) -> u64 {
        (self.reads + self.writes + self.others) * REQUEST_BYTES + self.received_bytes + self.sent_bytes
    }

    pub(super) fn scaled_by(self, factor: u64) -> Self {
        Self {
            reads: self.reads * factor,
            writes: self.writes * factor,
            others: self.others * factor,
            errors: self.errors * factor,
            received_bytes: self.received_bytes * factor,
            sent_bytes: self.sent_bytes * factor,
        }
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.others += other.others;
        self.errors += other.errors;
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
    }
}
