//! Parses sizes with a unit, such as `8GiB` or `1.5GB`. The flag parsers of the server and of all tools use it for
//! flags that take a number of bytes.

/// Parses a size with an optional decimal (`kB`) or binary (`KiB`) unit into a number of bytes. Returns `None` if it is
/// malformed or too large.
pub(super) fn parse(text: &str) -> Option<u64> {
    let number_length = text.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'.').count();
    let (digits, unit) = text.split_at(number_length);

    let unit = unit.trim_start().to_ascii_lowercase();
    let unit = unit.strip_suffix('b').unwrap_or(&unit);
    let (base, letter) = match unit.strip_suffix('i') {
        Some(letter) if !letter.is_empty() => (1024_u64, letter),
        _ => (1000, unit),
    };
    let power = ["", "k", "m", "g", "t", "p", "e"].iter().position(|known| *known == letter)?;
    let unit_bytes = u128::from(base.pow(power as u32));

    // A plain number of bytes has no fraction: its point stays in `whole`, which then fails to parse.
    let (whole, fraction) = match digits.split_once('.') {
        Some(parts) if power > 0 => parts,
        _ => (digits, ""),
    };
    let numerator: u128 = format!("{whole}{fraction}").parse().ok()?;
    let denominator = 10_u128.checked_pow(fraction.len() as u32)?;
    let bytes = numerator.checked_mul(unit_bytes)? / denominator;
    bytes.try_into().ok()
}

/// Converts a `value` with a unit, such as `8GiB`, into a plain number of bytes, if the name of `flag` contains the
/// word `bytes` or `size`. Otherwise returns `None`, which leaves the value to the flag's own parser with etcd's syntax
/// and errors.
pub(super) fn without_unit(flag: &str, value: &str) -> Option<String> {
    let is_size = flag.split('-').any(|word| matches!(word, "bytes" | "size"));
    let has_unit = value.ends_with(char::is_alphabetic);
    if !is_size || !has_unit {
        return None;
    }
    Some(parse(value)?.to_string())
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_printed_size_is_accepted() {
        for printed in (0..39).map(|power| crate::go::human_size(3_u64.pow(power))) {
            assert_eq!(super::parse(&printed).map(crate::go::human_size), Some(printed));
        }
    }

    #[test]
    fn sizes_have_units() {
        assert_eq!(
            ["0", "7B", "5 kB", "2Mi", "1GiB", "1.5 GB"].map(super::parse),
            [0, 7, 5000, 2 << 20, 1 << 30, 1_500_000_000].map(Some)
        );
        assert_eq!(["", "-1", "1.5", "GB", "1i", "99999999T"].map(super::parse), [None; 6]);
    }
}
