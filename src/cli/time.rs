//! Parses the value of `--time` and similar flags, in the formats that an operator types or copies from a log.
//!
//! The time zone is never guessed, because a restore that is off by an hour would look correct.

use std::time::Duration;

use time::{Date, OffsetDateTime, PrimitiveDateTime, Time, UtcOffset, macros::format_description};

use super::{clock, fail::Failure};
use crate::{archive::UnixMillis, go};

/// The examples in the error message for a value that is not a time.
const EXAMPLES: &str = "2026-03-01T14:30:00Z, 2026-03-01T15:30:00+01:00, @1772375400 or \"15m ago\"";

/// Parses `text` as a point in time, rounded down to the millisecond. `flag` is the flag's name for the error message,
/// with or without its dashes.
pub fn parse(flag: &str, text: &str) -> Result<UnixMillis, Failure> {
    let upper = text.trim().trim_matches(['"', '\'']).to_ascii_uppercase();
    let since_1970 = if let Some(seconds) = upper.strip_prefix('@') {
        parse_unix_seconds(seconds)
    } else if upper.find('.') == Some(10) {
        // Some clients log Unix seconds with a fraction; accept those without `@`.
        parse_unix_seconds(&upper)
    } else if let Some(span) = upper.strip_suffix(" AGO")
        && !text.contains("M ")
    {
        // A capital M is rejected, because other tools use it for months.
        parse_duration(span).and_then(|span| clock::now().checked_sub(span))
    } else if let Some((local, zone)) = split_zone(&upper) {
        let Some(offset) = parse_offset(&zone) else {
            return Err(not_a_time(flag, text, &zone_advice(local)));
        };
        (local.assume_offset(offset) - OffsetDateTime::UNIX_EPOCH).try_into().ok()
    } else {
        None
    };

    match since_1970 {
        Some(since) => Ok(UnixMillis(since.as_millis() as u64)),
        None => Err(not_a_time(flag, text, EXAMPLES)),
    }
}

fn not_a_time(flag: &str, text: &str, advice: &str) -> Failure {
    let flag = flag.trim_start_matches('-');
    Failure::args(format!("--{flag} {text:?} is not a time with its zone, such as {advice}"))
}

/// Shows how to write the time `local` with a zone.
fn zone_advice(local: PrimitiveDateTime) -> String {
    let (hour, minute, second, millis) = local.as_hms_milli();
    let fraction = if millis == 0 { String::new() } else { format!(".{millis:03}") };
    let local = format!("{}T{hour:02}:{minute:02}:{second:02}{fraction}", local.date());
    format!("{local}Z for UTC, or {local}+01:00 with your zone's offset; names of other zones are ambiguous")
}

/// Parses a number of seconds, which may have a fraction but no unit.
fn parse_unix_seconds(text: &str) -> Option<Duration> {
    // Without this check, `5M` would be read as `5MS`.
    if text.parse::<f64>().is_err() {
        return None;
    }
    parse_duration(&format!("{text}S"))
}

/// Parses an upper-cased duration: either Go's syntax, as in `1H30M`, or a number with one unit, as in `2 DAYS`.
fn parse_duration(text: &str) -> Option<Duration> {
    let unit_start = text.find(|c: char| !c.is_ascii_digit())?;
    let (number, unit) = text.split_at(unit_start);
    if number.is_empty() {
        return None;
    }
    let seconds = match unit.trim() {
        "S" | "SEC" | "SECS" | "SECOND" | "SECONDS" => 1,
        "M" | "MIN" | "MINS" | "MINUTE" | "MINUTES" => 60,
        "H" | "HOUR" | "HOURS" => 3600,
        "D" | "DAY" | "DAYS" => 86_400,
        _ => return go::parse_duration(&text.to_ascii_lowercase()).ok(),
    };
    // A Unix time in milliseconds overflows `u32`, so it is rejected instead of being read as seconds.
    Some(Duration::from_secs(seconds) * number.parse::<u32>().ok()?)
}

/// Parses the date and the time of day in `text`. Also returns the remaining words, which should name the time zone.
fn split_zone(text: &str) -> Option<(PrimitiveDateTime, Vec<&str>)> {
    // The time of day follows a `T` after a digit, or else the last space before the first colon.
    let digit_before_t = text.as_bytes().windows(2).position(|pair| matches!(pair, [b'0'..=b'9', b'T']));
    let separator = match digit_before_t {
        Some(digit) => digit + 1,
        None => {
            let colon = text.find(':')?;
            text[..colon].rfind(' ')?
        }
    };
    let mut day: Vec<_> = text[..separator].split_whitespace().collect();
    let rest = &text[separator + 1..];
    let after = rest.trim_start_matches(|c: char| c.is_ascii_digit() || ":.,".contains(c));
    let mut time = rest.strip_suffix(after)?.replace(',', ".");

    let mut zone = Vec::new();
    for word in after.split_whitespace() {
        match word {
            "AM" | "PM" => time.push_str(word),
            // Go appends its monotonic clock reading, and `date` prints the year last.
            _ if word.starts_with("M=") => {}
            _ if word.bytes().all(|byte| byte.is_ascii_digit()) => day.push(word),
            _ => zone.push(word),
        }
    }
    let local = parse_date(&day.join(" "))?.with_time(time_of_day(&time)?);
    Some((local, zone))
}

fn parse_date(text: &str) -> Option<Date> {
    let weekdays = ["MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN"];
    let text = weekdays.iter().find_map(|day| text.strip_prefix(day)).unwrap_or(text);
    let formats = [
        format_description!("[year]-[month]-[day]"),
        format_description!("[year]/[month]/[day]"),
        format_description!("[year][month][day]"),
        format_description!("[day padding:none] [month repr:short case_sensitive:false] [year]"),
        format_description!("[month repr:short case_sensitive:false] [day padding:none] [year]"),
    ];
    formats.iter().find_map(|format| Date::parse(text.trim_start_matches([',', ' ']), format).ok())
}

fn time_of_day(text: &str) -> Option<Time> {
    let formats = [
        format_description!("[hour padding:none]:[minute][optional [:[second][optional [.[subsecond]]]]]"),
        format_description!("[hour][minute][optional [[second][optional [.[subsecond]]]]]"),
        format_description!("[hour repr:12 padding:none]:[minute][optional [:[second]]][period]"),
    ];
    formats.iter().find_map(|format| Time::parse(text, format).ok())
}

fn parse_offset(zone: &[&str]) -> Option<UtcOffset> {
    let format =
        format_description!("[offset_hour sign:mandatory][optional [[optional [:]][offset_minute]]]");
    match zone {
        ["Z" | "UTC" | "GMT"] => Some(UtcOffset::UTC),
        // Go writes the zone's name after the offset.
        [offset] | [offset, _] => UtcOffset::parse(offset, format).ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{UnixMillis, clock, parse};

    #[test]
    fn common_time_formats_parse_to_the_same_instant() {
        for (text, millis) in [
            ("2026-03-01T14:30:07.123Z", 7123),
            ("20260301T143007.123Z", 7123),
            (" 2026-03-01t14:30z\n", 0),
            ("2026-03-01 14:30 utc", 0),
            ("2026-03-01 9:30 -05:00", 0),
            ("2026-03-01T14:00:07-00:30", 7000),
            ("\"2026-03-01T20:00:07.123+0530\"", 7123),
            ("2026-03-01 15:30:07.123999+01", 7123),
            ("2026-03-01 15:30:07.1 +0100 CET m=+0.000012", 7100),
            ("2026-03-01T15:30:07,123456789+01:00", 7123),
            ("Sun Mar  1 14:30:07 UTC 2026", 7000),
            ("Sun Mar  1 06:30:07 PM +04 2026", 7000),
            ("Sun, 01 Mar 2026 15:30:07 +0100", 7000),
            ("Sun 2026-03-01 14:30:07 GMT", 7000),
            ("@1772375407", 7000),
            ("1772375407.1230000", 7123),
        ] {
            assert_eq!(parse("time", text), Ok(UnixMillis(1_772_375_400_000 + millis)), "{text}");
        }
        for (text, seconds) in [("15m ago", 900), ("1h30m ago", 5400), ("2 days ago", 172_800)] {
            let before = clock::now();
            let time = parse("time", text).unwrap();
            assert!(
                (before.as_secs()..=clock::now().as_secs()).contains(&(time.0 / 1000 + seconds)),
                "{text}"
            );
        }
    }

    #[test]
    fn error_for_invalid_time_suggests_a_valid_format() {
        let refusal = |text| parse("--time", text).expect_err(text).text.unwrap();
        for text in ["2026-07-04 08:15", "Sat Jul  4 08:15:00 CST 2026", "2026-07-04 08:15 UTC+1"] {
            assert!(refusal(text).contains("2026-07-04T08:15:00Z for UTC"), "{text}");
        }
        let dates = ["2026-07-04", "2026-02-30T00:00Z", "1969-12-31T00:00Z", "03/01/2026 14:30 UTC"];
        for text in dates.into_iter().chain([
            "",
            "1Té",
            "@-1",
            "@5m",
            "@1772375407123",
            "-5m ago",
            "1M ago",
            "99999d ago",
        ]) {
            assert!(refusal(text).starts_with("--time ") && refusal(text).contains("15m ago"), "{text}");
        }
    }
}
