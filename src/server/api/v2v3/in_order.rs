//! Generates the names of in-order keys, which a `POST` to a directory creates in the emulated v2 API. A name consists
//! of a timestamp and the member's id.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use time::{Duration, OffsetDateTime, macros::format_description};

use crate::{types::NodeId, v2::Timestamp};

/// Generates names for the v2 API's in-order keys. One member's names always ascend, and never collide with another
/// member's.
pub(super) struct InOrder {
    member: NodeId,
    /// The earliest timestamp that the next in-order key name may have, in nanoseconds since the Unix epoch. It keeps
    /// names ascending if the clock goes back.
    last: AtomicI64,
}

impl InOrder {
    pub fn new(member: NodeId) -> Self {
        Self { member, last: AtomicI64::new(0) }
    }

    /// Returns the next name for an in-order key. Like etcd's names, it starts with the time in Go's format, so it
    /// sorts after names that etcd generated earlier.
    pub fn name(&self, now: Timestamp) -> String {
        self.last.fetch_max(now.0, Relaxed);
        let nanos = self.last.fetch_add(1, Relaxed);

        let time = OffsetDateTime::UNIX_EPOCH + Duration::nanoseconds(nanos);
        let format =
            format_description!("[year]-[month]-[day] [hour]:[minute]:[second].[subsecond digits:9]");
        let time = time.format(format).expect("a date and time has all parts of the format");
        format!("{time} +0000 UTC {}", self.member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_ascend_even_if_the_clock_stops_or_goes_back() {
        let in_order = InOrder::new(NodeId(0xab));
        let names = [2, 2, 1, 3].map(|seconds| in_order.name(Timestamp(0).after_seconds(seconds)));
        assert_eq!(names[0], "1970-01-01 00:00:02.000000000 +0000 UTC ab");
        assert!(names.is_sorted_by(|a, b| a < b), "{names:?}");
    }
}
