//! The wall clock, for time stamps that people read. Nothing else depends on it.

use std::time::Duration;

use time::OffsetDateTime;

/// The time since 1970.
#[allow(clippy::disallowed_types, reason = "wall-clock time, for display only")]
pub fn now() -> Duration {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default()
}

/// A time since 1970 as etcd's log has it: UTC, to the millisecond.
pub fn rfc3339(since: Duration) -> String {
    let at = OffsetDateTime::UNIX_EPOCH + since;
    let (year, month, day) = (at.year(), u8::from(at.month()), at.day());
    let (hour, minute, second, millis) = at.to_hms_milli();
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z")
}
