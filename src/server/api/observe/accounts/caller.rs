//! Defines `Caller`, the identity under which usage statistics group requests: user, client host and user agent. It
//! also truncates client-supplied text for those statistics.

/// The number of characters to which names and request summaries are truncated in the usage statistics.
const TEXT_CHARS_MAX: usize = 200;

pub(super) fn truncate_name(text: &str) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// A client as the usage statistics identify it. All connections with the same user, host and user agent count as one
/// caller.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Caller {
    pub user: String,
    pub host: String,
    pub agent: String,
    /// A hash of the untruncated user name. `id` is a hash of the user, host and user agent together.
    pub(super) user_id: u64,
    pub(super) id: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_texts_are_cut_between_characters() {
        assert_eq!(truncate_name(&"ä".repeat(200)).chars().count(), 200);
        assert_eq!(truncate_name(&"ä".repeat(900)), "ä".repeat(200) + "…");
    }
}
