//! What is counted of requests.

use std::ops::AddAssign;

/// These bytes weigh as much as one request.
pub(crate) const REQUEST_BYTES: u64 = 4096;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Requests that read keys, that write keys, and all others.
    pub reads: u64,
    pub writes: u64,
    pub others: u64,
    /// Those among them that failed.
    pub errors: u64,
    pub received: u64,
    pub sent: u64,
}

impl Counts {
    /// Roughly what they cost, to tell who is busy.
    pub fn weight(&self) -> u64 {
        (self.reads + self.writes + self.others) * REQUEST_BYTES + self.received + self.sent
    }

    pub(super) fn times(self, factor: u64) -> Self {
        let Self { reads, writes, others, errors, received, sent } = self;
        let [reads, writes, others, errors, received, sent] =
            [reads, writes, others, errors, received, sent].map(|count| count * factor);
        Self { reads, writes, others, errors, received, sent }
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.others += other.others;
        self.errors += other.errors;
        self.received += other.received;
        self.sent += other.sent;
    }
}
