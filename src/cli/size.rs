//! Parses sizes with a unit, such as `8GiB` or `1.5GB`. The flag parsers of the server and of all tools use it for
//! flags that take a number of bytes.

/// Parses a size with an optional decimal (`kB`) or binary (`KiB`) unit into a number of bytes. Returns `None` if it is
/// malformed or too large.
pub(super) fn parse(text: &str) -> Option<u64> {
    let (digits, unit) =
        text.split_at(text.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'.').count());
    let unit = unit.trim_start().to_ascii_lowercase();
    let unit = unit.strip_suffix('b').unwrap_or(&unit);
    let (base, letter) = unit
        .strip_suffix('i')
        .filter(|letter| !letter.is_empty())
        .map_or((1000_u64, unit), |letter| (1024, letter));
    let power = ["", "k", "m", "g", "t", "p", "e"].iter().position(|known| *known == letter)?;
    let (whole, fraction) = digits.split_once('.').filter(|_| power > 0).unwrap_or((digits, ""));
    let scaled =
        format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(base.pow(power as u32).into())?;
    (scaled / 10_u128.checked_pow(fraction.len() as u32)?).try_into().ok()
}

/// Converts a `value` with a unit, such as `8GiB`, into a plain number of bytes, if the name of `flag` contains the
/// word `bytes` or `size`. Otherwise returns `None`, which leaves the value to the flag's own parser with etcd's syntax
/// and errors.
pub(super) fn without_unit(flag: &str, value: &str) -> Option<String> {
    let is_size = flag.split('-').any(|word| matches!(word, "bytes" | "size"));
    let bytes = parse(value).filter(|_| is_size && value.ends_with(char::is_alphabetic))?;
    Some(bytes.to_string())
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
