//! The wall-clock timestamps that the v2 store uses for expiration times and TTLs, with the arithmetic and text format
//! of etcd's Go code.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// A wall-clock time in nanoseconds since the Unix epoch. It is displayed and serialized in Go's `RFC3339Nano` format,
/// in UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// Converts milliseconds since the Unix epoch to a timestamp.
    pub fn from_millis(millis: u64) -> Self {
        Self((millis as i64).saturating_mul(1_000_000))
    }

    /// Returns the expiration time for a TTL of `seconds` that starts at this time. It wraps around after the year
    /// 2262, as in etcd.
    #[must_use]
    pub fn after_seconds(self, seconds: u64) -> Self {
        Self(self.0.wrapping_add((seconds as i64).wrapping_mul(NANOS_PER_SECOND)))
    }

    /// Returns the remaining TTL at `now` of a key that expires at this time, in seconds and rounded up.
    pub fn ttl(self, now: Self) -> i64 {
        let nanos = self.0.saturating_sub(now.0);
        nanos / NANOS_PER_SECOND + i64::from(nanos % NANOS_PER_SECOND > 0)
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = OffsetDateTime::from_unix_timestamp_nanos(self.0.into()).map_err(|_| fmt::Error)?;
        let text = time.format(&Rfc3339).map_err(|_| fmt::Error)?;
        f.write_str(&text)
    }
}

impl FromStr for Timestamp {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let time =
            OffsetDateTime::parse(text, &Rfc3339).map_err(|error| format!("time {text:?}: {error}"))?;
        let nanos = i64::try_from(time.unix_timestamp_nanos())
            .map_err(|_| format!("time {text:?} is not between the years 1678 and 2262"))?;
        Ok(Self(nanos))
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}
