//! Parses a patch file of the zoo of known bugs. Its header gives the bug's id, its difficulty, and the oracle that is
//! expected to catch it.

/// A patch from `sim/zoo` that introduces one known bug into the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Patch {
    /// The bug's id, such as `R01`, which names the patch file and its row in the score table.
    pub id: String,
    /// How hard the bug is to find, from `T1` (easiest) to `T4`.
    pub tier: String,
    /// The name of the oracle that is expected to catch the bug.
    pub oracle: String,
    /// The whole text of the patch file, for `git apply`.
    pub text: String,
}

impl Patch {
    /// Parses the text of a patch file. A header line that begins with spaces continues the previous line, and is not
    /// read as a field.
    ///
    /// # Errors
    /// If the `Id`, `Tier` or `Oracle` line is missing, or the file has no diff.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (header, diff) = text.split_once("diff --git ").ok_or("it has no diff")?;
        if diff.is_empty() {
            return Err("its diff is empty".into());
        }
        Ok(Self {
            id: parse_header_field(header, "Id")?,
            tier: parse_header_field(header, "Tier")?,
            oracle: parse_header_field(header, "Oracle")?,
            text: text.to_owned(),
        })
    }
}

/// Returns the value of the first line `name: value` in `header`.
fn parse_header_field(header: &str, name: &str) -> Result<String, String> {
    match header.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')) {
        Some(value) => Ok(value.trim().to_owned()),
        None => Err(format!("it has no line {name}:")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_fields_are_parsed() {
        let text = "Id: R01\nTier: T3\nReference: a#1\nMechanism: long\n  Tier: no\nOracle: raft\n\ndiff --git a/x b/x\n";
        let patch = Patch::parse(text).expect("it is whole");
        assert_eq!((patch.id.as_str(), patch.tier.as_str(), patch.oracle.as_str()), ("R01", "T3", "raft"));
    }

    #[test]
    fn parse_error_names_the_missing_part() {
        assert!(Patch::parse("Id: R01\ndiff --git a/x b/x\n").unwrap_err().contains("Tier"));
        assert!(Patch::parse("Id: R01\nTier: T1\nOracle: raft\n").unwrap_err().contains("diff"));
    }
}
