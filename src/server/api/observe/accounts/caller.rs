//! Who sends a request, as the accounts name them.

/// Where a name or a summary is cut.
const TEXT_CHARS_MAX: usize = 200;

pub(super) fn cut(text: &str) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// All connections of one user from one host and program.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Caller {
    pub user: String,
    pub host: String,
    pub agent: String,
    /// Hashes of the user's whole name, and of all three.
    pub(super) user_id: u64,
    pub(super) id: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_texts_are_cut_between_characters() {
        assert_eq!(cut(&"ä".repeat(200)).chars().count(), 200);
        assert_eq!(cut(&"ä".repeat(900)), "ä".repeat(200) + "…");
    }
}
