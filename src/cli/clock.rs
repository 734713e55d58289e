//! Reads and formats wall-clock time for the logs and the command-line tools. The timestamps are for people to read;
//! the server's behaviour does not depend on them.

use std::{mem::MaybeUninit, time::Duration};

use time::OffsetDateTime;

/// Returns the current wall-clock time as a duration since the Unix epoch.
#[allow(clippy::disallowed_types, reason = "wall-clock time, for display only")]
pub fn now() -> Duration {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default()
}

/// Adds the local time zone's offset to the Unix time `since`, so that formatting the result as UTC shows the local
/// time. Returns `since` unchanged if the offset is unknown.
#[allow(unsafe_code, reason = "only the C library knows the time zone")]
pub fn local(since: Duration) -> Duration {
    let Ok(seconds) = libc::time_t::try_from(since.as_secs()) else { return since };
    let mut parts = MaybeUninit::uninit();
    // SAFETY: both pointers are valid, and the result is null or points to `parts`, which is then initialized. It reads
    // the environment, which this process never changes.
    let Some(parts) = (unsafe { libc::localtime_r(&raw const seconds, parts.as_mut_ptr()).as_ref() }) else {
        return since;
    };
    Duration::new(since.as_secs().saturating_add_signed(parts.tm_gmtoff), since.subsec_nanos())
}

/// Formats a Unix time as in etcd's log: RFC 3339 in UTC, with milliseconds.
pub fn rfc3339(since: Duration) -> String {
    let at = OffsetDateTime::UNIX_EPOCH + since;
    let year = at.year();
    let month = u8::from(at.month());
    let day = at.day();
    let (hour, minute, second, millis) = at.to_hms_milli();
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z")
}
