//! Parses and formats text as Go does: numbers with their error messages, durations, quoted strings, human-readable
//! sizes, JSON, addresses and URLs. Kontiki uses these so that its flags, inputs and outputs match etcd's.

#[doc(hidden)]
pub mod net;
#[doc(hidden)]
pub mod url;

use std::{fmt::Write, time::Duration};

/// The reason why a string could not be parsed as an integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotNumber {
    /// The string has no digits, or contains an invalid character.
    Syntax,
    /// The number is out of range for its 64-bit type.
    Range,
}

impl NotNumber {
    /// Returns the error message that Go's `strconv` function named `function` gives for this failure to parse `text`.
    fn message(self, function: &str, text: &str) -> String {
        let what = match self {
            Self::Syntax => "invalid syntax",
            Self::Range => "value out of range",
        };
        format!("strconv.{function}: parsing {}: {what}", quote(text.as_bytes()))
    }
}

/// Parses an integer like Go's `strconv.ParseInt(text, base, 64)`, with the same error messages.
pub fn parse_int(text: &str, base: u32) -> Result<i64, String> {
    signed(text, base).map_err(|error| error.message("ParseInt", text))
}

/// Parses an unsigned integer like Go's `strconv.ParseUint(text, base, 64)`, with the same error messages.
pub fn parse_uint(text: &str, base: u32) -> Result<u64, String> {
    unsigned(text, base).map_err(|error| error.message("ParseUint", text))
}

/// Parses an integer with an optional sign, in Go's syntax. If `base` is 0, the prefix selects the base (`0x10`,
/// `0b10`, `0o10`, `010`), and underscores are allowed between digits.
pub fn signed(text: &str, base: u32) -> Result<i64, NotNumber> {
    let (negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let value = i128::from(unsigned(digits, base)?);
    i64::try_from(if negative { -value } else { value }).map_err(|_| NotNumber::Range)
}

/// Parses an integer without a sign, in Go's syntax. If `base` is 0, the prefix selects the base (`0x10`, `0b10`,
/// `0o10`, `010`), and underscores are allowed between digits.
pub fn unsigned(text: &str, base: u32) -> Result<u64, NotNumber> {
    let lower = text.to_ascii_lowercase();
    // An underscore must stand between two digits, and the base prefix counts as a digit.
    let allows_underscores =
        base == 0 && !lower.starts_with('_') && !lower.ends_with('_') && !lower.contains("__");
    let (digits, base) = match lower.as_bytes() {
        [b'0', b'x', ..] if base == 0 => (&lower[2..], 16),
        [b'0', b'b', ..] if base == 0 => (&lower[2..], 2),
        [b'0', b'o', ..] if base == 0 => (&lower[2..], 8),
        [b'0', _, ..] if base == 0 => (&lower[1..], 8),
        _ => (lower.as_str(), if base == 0 { 10 } else { base }),
    };
    let digits = if allows_underscores { digits.replace('_', "") } else { digits.to_owned() };
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(base)) {
        return Err(NotNumber::Syntax);
    }
    u64::from_str_radix(&digits, base).map_err(|_| NotNumber::Range)
}

/// Parses a boolean like Go's `strconv.ParseBool`, with the same error messages.
pub fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(NotNumber::Syntax.message("ParseBool", text)),
    }
}

/// Parses a duration like Go's `time.ParseDuration`, with the same error messages. A negative duration becomes zero,
/// which is what it means for every flag and option.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    parse_nanoseconds(text).map(|nanos| Duration::from_nanos(nanos.max(0).unsigned_abs()))
}

/// Parses a duration in Go's syntax (`1h30m`, `1.5s`, `-3ms`, `0`) into nanoseconds. The error messages are those of
/// Go's `time.ParseDuration`.
pub fn parse_nanoseconds(text: &str) -> Result<i64, String> {
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(invalid_duration(text));
    }

    let mut sum: i64 = 0;
    while !rest.is_empty() {
        let number_len = rest.find(|c: char| !is_number_char(c)).unwrap_or(rest.len());
        let (number, after_number) = rest.split_at(number_len);
        let unit_len = after_number.find(is_number_char).unwrap_or(after_number.len());
        let (unit, after_unit) = after_number.split_at(unit_len);
        let has_digit = number.contains(|c: char| c.is_ascii_digit());
        if !has_digit || number.matches('.').count() > 1 {
            return Err(invalid_duration(text));
        }

        let scale: i64 = match unit {
            "" => return Err(format!("time: missing unit in duration {}", quote(text.as_bytes()))),
            "ns" => 1,
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            other => {
                let unit = quote(other.as_bytes());
                return Err(format!("time: unknown unit {} in duration {}", unit, quote(text.as_bytes())));
            }
        };
        let nanos = scaled(number, scale).ok_or_else(|| invalid_duration(text))?;
        sum = sum.checked_add(nanos).ok_or_else(|| invalid_duration(text))?;
        rest = after_unit;
    }
    Ok(if text.starts_with('-') { -sum } else { sum })
}

fn invalid_duration(text: &str) -> String {
    format!("time: invalid duration {}", quote(text.as_bytes()))
}

fn is_number_char(c: char) -> bool {
    c.is_ascii_digit() || c == '.'
}

/// Multiplies the decimal `number`, such as `1.5`, by `scale`. Fractional digits that are worth less than 1 in the
/// result are ignored. Returns `None` on overflow.
fn scaled(number: &str, scale: i64) -> Option<i64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let whole: i64 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let mut scaled_fraction = 0;
    let mut digit_scale = scale;
    for digit in fraction.bytes() {
        digit_scale /= 10;
        scaled_fraction += digit_scale * i64::from(digit - b'0');
    }
    whole.checked_mul(scale)?.checked_add(scaled_fraction)
}

/// Writes a duration as Go's `Duration.String` does: `2.390185ms`, `1m30s`, `0s`.
pub fn format_duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    match nanos {
        0 => "0s".into(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => format!("{}µs", decimal(nanos, 1_000)),
        1_000_000..1_000_000_000 => format!("{}ms", decimal(nanos, 1_000_000)),
        _ => {
            const SECOND: u128 = 1_000_000_000;
            let minutes = nanos / (60 * SECOND);
            let seconds = decimal(nanos % (60 * SECOND), SECOND);
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{seconds}s"),
                (0, minutes) => format!("{minutes}m{seconds}s"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
            }
        }
    }
}

/// Formats `value / unit` as a decimal number without trailing zeros. `unit` must be a power of ten.
fn decimal(value: u128, unit: u128) -> String {
    let whole = value / unit;
    let part = value % unit;
    if part == 0 {
        return whole.to_string();
    }
    let digits = unit.to_string().len() - 1;
    let fraction = format!("{part:0digits$}");
    format!("{whole}.{}", fraction.trim_end_matches('0'))
}

/// Quotes bytes as Go's `%q` does a string: bytes that are not UTF-8 become `\xNN`.
pub fn quote(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len() + 2);
    out.push('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            quote_char(c, &mut out);
        }
        for byte in chunk.invalid() {
            let _ = write!(out, "\\x{byte:02x}");
        }
    }
    out.push('"');
    out
}

/// Formats a list of strings like Go's `%q`: `["a" "b"]`.
#[doc(hidden)]
pub fn quote_list(items: &[impl ToString]) -> String {
    let quoted: Vec<String> = items.iter().map(|item| quote(item.to_string().as_bytes())).collect();
    format!("[{}]", quoted.join(" "))
}

/// Appends `c` to `out`, escaped as in a string that is quoted with Go's `%q`.
#[doc(hidden)]
pub fn quote_char(c: char, out: &mut String) {
    let _ = match c {
        '"' => out.write_str("\\\""),
        '\\' => out.write_str("\\\\"),
        '\x07' => out.write_str("\\a"),
        '\x08' => out.write_str("\\b"),
        '\x0c' => out.write_str("\\f"),
        '\n' => out.write_str("\\n"),
        '\r' => out.write_str("\\r"),
        '\t' => out.write_str("\\t"),
        '\x0b' => out.write_str("\\v"),
        c if is_printable(c) => out.write_char(c),
        c if c < ' ' || c == '\x7f' => write!(out, "\\x{:02x}", c as u32),
        c if (c as u32) < 0x1_0000 => write!(out, "\\u{:04x}", c as u32),
        c => write!(out, "\\U{:08x}", c as u32),
    };
}

/// Returns whether `c` is printable according to Go's `unicode.IsPrint`: a letter, mark, number, punctuation, symbol or
/// the ASCII space.
#[doc(hidden)]
pub fn is_printable(c: char) -> bool {
    if c.is_ascii() {
        return (' '..='~').contains(&c);
    }
    // Inside a string, Rust's `escape_debug` leaves exactly the printable characters unescaped. At the start of a
    // string it also escapes combining marks, hence the leading letter.
    let text: String = ['a', c].iter().collect();
    text.escape_debug().count() == 2
}

/// Parses the double-quoted Go string literal at the start of `text`. Returns its unescaped bytes and the rest of
/// `text`, or `None` if there is no complete, valid literal.
pub fn unquote(text: &str) -> Option<(Vec<u8>, &str)> {
    unquote_with(text, |c, out| out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()))
}

/// Parses a double-quoted Go string literal like [`unquote`], but calls `push` to append the bytes of each character
/// that is not part of an escape sequence.
#[doc(hidden)]
pub fn unquote_with(text: &str, push: fn(char, &mut Vec<u8>)) -> Option<(Vec<u8>, &str)> {
    let mut rest = text.strip_prefix('"')?;
    let mut out = Vec::new();
    loop {
        let c = rest.chars().next()?;
        rest = &rest[c.len_utf8()..];
        match c {
            '"' => return Some((out, rest)),
            '\n' => return None,
            '\\' => rest = unescape(rest, &mut out)?,
            c => push(c, &mut out),
        }
    }
}

/// Decodes the Go escape sequence at the start of `text`, whose backslash has been consumed, and appends its bytes to
/// `out`. Returns the rest of `text`, or `None` if the sequence is invalid.
fn unescape<'a>(text: &'a str, out: &mut Vec<u8>) -> Option<&'a str> {
    let c = text.chars().next()?;
    let rest = &text[c.len_utf8()..];
    let simple = match c {
        'a' => 0x07,
        'b' => 0x08,
        'f' => 0x0c,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 0x0b,
        '\\' => b'\\',
        '"' => b'"',
        'x' => {
            let (value, rest) = split_hex(rest, 2)?;
            out.push(value as u8);
            return Some(rest);
        }
        'u' | 'U' => {
            let digit_count = if c == 'u' { 4 } else { 8 };
            let (value, rest) = split_hex(rest, digit_count)?;
            let character = char::from_u32(value)?;
            out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(rest);
        }
        '0'..='7' => {
            let digits = text.get(..3)?;
            out.push(u8::from_str_radix(digits, 8).ok()?);
            return Some(&text[3..]);
        }
        _ => return None,
    };
    out.push(simple);
    Some(rest)
}

/// Parses exactly `digit_count` hexadecimal digits at the start of `text`. Returns their value and the rest of `text`.
fn split_hex(text: &str, digit_count: usize) -> Option<(u32, &str)> {
    let (digits, rest) = text.split_at_checked(digit_count)?;
    // `from_str_radix` alone would accept a leading `+`.
    if !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let value = u32::from_str_radix(digits, 16).ok()?;
    Some((value, rest))
}

/// Formats an OS error as Go does, in lower case and without the error number: `no such file or directory`.
pub fn io_text(error: &std::io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    match error.raw_os_error() {
        Some(_) => text.to_lowercase(),
        None => text.into(),
    }
}

/// Formats a byte count for display, in powers of 1000: `512 B`, `2.1 MB`, `33 kB`.
pub fn human_size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let mut exponent = 0;
    let mut scale = 1u64;
    while exponent + 1 < UNITS.len() && bytes / scale >= 1000 {
        scale *= 1000;
        exponent += 1;
    }
    let value = (bytes as f64 / scale as f64 * 10.0 + 0.5).floor() / 10.0;
    let unit = UNITS[exponent];
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

/// Serializes `value` like Go's `encoding/json`, which escapes `<`, `>`, `&`, U+2028 and U+2029 so that the output is
/// safe in HTML. These characters occur only inside JSON strings, so a global replacement is correct.
#[doc(hidden)]
pub fn json(value: &impl serde::Serialize) -> String {
    let mut json = serde_json::to_string(value).expect("failed to encode JSON");
    for character in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
        if json.contains(character) {
            let escaped = format!("\\u{:04x}", u32::from(character));
            json = json.replace(character, &escaped);
        }
    }
    json
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_reads_them() {
        for (text, expect) in [
            ("5s", Ok(Duration::from_secs(5))),
            ("1m30s", Ok(Duration::from_secs(90))),
            ("1.5h", Ok(Duration::from_secs(5400))),
            ("250ms", Ok(Duration::from_millis(250))),
            ("0", Ok(Duration::ZERO)),
            ("-3s", Ok(Duration::ZERO)),
            ("1", Err("time: missing unit in duration \"1\"")),
            ("abc", Err("time: invalid duration \"abc\"")),
            ("", Err("time: invalid duration \"\"")),
            ("1x", Err("time: unknown unit \"x\" in duration \"1x\"")),
            ("1s2", Err("time: missing unit in duration \"1s2\"")),
            (".s", Err("time: invalid duration \".s\"")),
        ] {
            assert_eq!(parse_duration(text), expect.map_err(String::from), "{text}");
        }
    }

    #[test]
    fn durations_are_written_as_go_writes_them() {
        for (nanos, expect) in [
            (0, "0s"),
            (7, "7ns"),
            (1_500, "1.5µs"),
            (2_390_185, "2.390185ms"),
            (5_001_101_584, "5.001101584s"),
            (60_000_000_000, "1m0s"),
            (3_690_000_000_000, "1h1m30s"),
        ] {
            assert_eq!(format_duration(Duration::from_nanos(nanos)), expect);
        }
    }

    #[test]
    fn numbers_fail_with_go_texts() {
        assert_eq!(parse_int("1f", 16), Ok(31));
        assert_eq!(parse_int("-5", 10), Ok(-5));
        assert_eq!(parse_int("0x10", 0), Ok(16));
        assert_eq!(parse_int("-9223372036854775808", 10), Ok(i64::MIN));
        assert_eq!(parse_int("-8_589_934_592", 0), Ok(-8_589_934_592));
        assert_eq!(parse_int("0x_1f", 0), Ok(31));
        for (text, base) in [("1_0", 10), ("_1", 0), ("1_", 0), ("1__0", 0), ("0x_", 0)] {
            assert!(parse_int(text, base).is_err(), "{text}");
        }
        assert_eq!(parse_int("zz", 16), Err("strconv.ParseInt: parsing \"zz\": invalid syntax".into()));
        assert_eq!(
            parse_int("9223372036854775808", 10),
            Err("strconv.ParseInt: parsing \"9223372036854775808\": value out of range".into())
        );
        assert_eq!(parse_uint("-1", 16), Err("strconv.ParseUint: parsing \"-1\": invalid syntax".into()));
        assert_eq!(parse_uint("ffffffffffffffff", 16), Ok(u64::MAX));
    }

    #[test]
    fn strings_are_quoted_as_go_quotes_them() {
        for (bytes, expect) in [
            (&b"plain"[..], r#""plain""#),
            (b"v\x00\xff", r#""v\x00\xff""#),
            (b"a\"b\\c\n\t\x07\x7f", r#""a\"b\\c\n\t\a\x7f""#),
            (
                "é世\u{a0}\u{301}\u{1f600}\u{feff}\u{e0001}".as_bytes(),
                "\"é世\\u00a0\u{301}😀\\ufeff\\U000e0001\"",
            ),
        ] {
            assert_eq!(quote(bytes), expect);
        }
    }

    #[test]
    fn string_literals_are_read_back() {
        let (bytes, rest) = unquote(r#""x\ny\x41\101\u00e9\"" tail"#).expect("a literal");
        assert_eq!((bytes.as_slice(), rest), ("x\nyAA\u{e9}\"".as_bytes(), " tail"));
        for bad in ["plain", "\"open", r#""\q""#, r#""\x4""#] {
            assert_eq!(unquote(bad), None, "{bad}");
        }
    }

    #[test]
    fn human_size_uses_rounded_decimal_units() {
        for (bytes, expect) in [
            (0, "0 B"),
            (9, "9 B"),
            (512, "512 B"),
            (20_480, "20 kB"),
            (32_768, "33 kB"),
            (2_100_000, "2.1 MB"),
        ] {
            assert_eq!(human_size(bytes), expect);
        }
    }
}
