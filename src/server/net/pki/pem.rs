//! Splits a PEM file into its blocks, for the code that loads certificates and keys. As in Go, surrounding text,
//! headers and malformed blocks are skipped. Unlike in Go, a byte order mark does not hide the block behind it.

use base64::{
    Engine, alphabet,
    engine::{GeneralPurpose, general_purpose::PAD},
};

const BASE64: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

pub(crate) struct Block {
    /// The PEM block's label, which follows `BEGIN`, such as `CERTIFICATE`.
    pub(crate) label: String,
    pub(crate) der: Vec<u8>,
    /// Whether the PEM block is encrypted with a password, according to its label or one of its headers.
    pub(crate) encrypted: bool,
}

pub(crate) fn blocks(file: &[u8]) -> Vec<Block> {
    let file = String::from_utf8_lossy(file);
    let mut blocks = Vec::new();
    let mut open: Option<(&str, Vec<&str>)> = None;
    for line in lines(&file) {
        if let Some(begun) = label_after(line, "-----BEGIN ") {
            open = Some((begun, Vec::new()));
        } else if let Some(ended) = label_after(line, "-----END ") {
            if let Some((begun, lines)) = open.take()
                && begun == ended
                && let Some(block) = decode(begun, &lines)
            {
                blocks.push(block);
            }
        } else if let Some((_, lines)) = &mut open {
            lines.push(line);
        }
    }
    blocks
}

/// Returns the label in `line` if it is a block's boundary that starts with `prefix`.
fn label_after<'a>(line: &'a str, prefix: &str) -> Option<&'a str> {
    line.strip_prefix(prefix)?.strip_suffix("-----")
}

/// Returns how many blocks begin in `file` whose label satisfies `is_wanted`, including the malformed ones.
pub(crate) fn count_begun(file: &[u8], is_wanted: fn(&str) -> bool) -> usize {
    let file = String::from_utf8_lossy(file);
    let uncommented = lines(&file).filter(|line| !line.starts_with('#'));
    let begun = uncommented.flat_map(|line| line.split("-----BEGIN ").skip(1));
    begun.filter(|rest| is_wanted(rest.split('-').next().unwrap_or_default())).count()
}

/// Returns whether a block of `file` stands right after a byte order mark, so that Go skips it.
#[cfg_attr(fuzzing, allow(dead_code))]
pub(crate) fn has_block_after_mark(file: &[u8]) -> bool {
    String::from_utf8_lossy(file).contains("\u{feff}-----BEGIN ")
}

fn lines(file: &str) -> impl Iterator<Item = &str> {
    // Joined files may each begin with a mark.
    file.lines().map(|line| line.trim_start_matches('\u{feff}').trim_ascii_end())
}

fn decode(label: &str, lines: &[&str]) -> Option<Block> {
    let header_count = lines.iter().take_while(|line| line.contains(':')).count();
    let (headers, body) = lines.split_at(header_count);
    let body: String = body.iter().flat_map(|line| line.split_ascii_whitespace()).collect();
    let encrypted = label.contains("ENCRYPTED") || headers.iter().any(|line| line.contains("ENCRYPTED"));
    Some(Block { label: label.into(), der: BASE64.decode(body).ok()?, encrypted })
}
