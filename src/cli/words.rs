//! Converts command-line arguments to strings and back without loss. Keys and values may be arbitrary bytes, but the
//! commands parse `String`s.
//!
//! Each byte that is not valid UTF-8 is therefore escaped as one of the last 128 Unicode code points. If an argument
//! really contains one of those code points, each of its four UTF-8 bytes is escaped in the same way.

use std::{ffi::OsString, os::unix::ffi::OsStringExt, path::PathBuf};

use bytes::Bytes;

use crate::go;

/// The code point that escapes the byte 0x80 in an argument string. The following code points escape the bytes 0x81 to
/// 0xff.
const FIRST: u32 = 0x10_ff80;

/// Converts a command-line argument to a `String`, escaping bytes that are not valid UTF-8 so that [`bytes()`] can
/// recover them.
pub fn text(word: OsString) -> String {
    of_bytes(&word.into_vec())
}

/// Converts arbitrary bytes to a `String`, escaping those that are not valid UTF-8. [`bytes()`] is the inverse.
pub(crate) fn of_bytes(word: &[u8]) -> String {
    let mut text = String::with_capacity(word.len());
    for chunk in word.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match u32::from(letter) {
                ..FIRST => text.push(letter),
                FIRST.. => text.extend(letter.encode_utf8(&mut [0; 4]).bytes().map(escape)),
            }
        }
        text.extend(chunk.invalid().iter().copied().map(escape));
    }
    text
}

/// Returns the code point that stands for `byte`, which is 0x80 or above.
fn escape(byte: u8) -> char {
    char::from_u32(FIRST + u32::from(byte) - 0x80).unwrap_or(char::REPLACEMENT_CHARACTER)
}

/// Returns the original bytes of a command-line argument, such as a key or value, by undoing the escaping of [`text`].
pub fn bytes(text: &str) -> Bytes {
    let mut bytes = Vec::with_capacity(text.len());
    for letter in text.chars() {
        push(letter, &mut bytes);
    }
    bytes.into()
}

fn push(letter: char, bytes: &mut Vec<u8>) {
    match u32::from(letter).checked_sub(FIRST) {
        Some(above) => bytes.push(0x80 + above as u8),
        None => bytes.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes()),
    }
}

/// Undoes the byte escaping of a command-line argument, for a field that must be UTF-8. Fails if the original is not
/// valid UTF-8; the error omits the argument, which may be a password.
#[cfg_attr(fuzzing, allow(dead_code, reason = "only the commands use it"))]
pub(crate) fn utf8(text: &str) -> Result<String, &'static str> {
    String::from_utf8(bytes(text).into()).map_err(|_| "an argument is not valid UTF-8")
}

/// Parses a Go string literal at the start of `text`. Returns the literal's bytes and the rest of `text`, or `None` if
/// there is no valid literal.
#[cfg_attr(fuzzing, allow(dead_code, reason = "only the commands use it"))]
pub(crate) fn unquote(text: &str) -> Option<(Vec<u8>, &str)> {
    match text.strip_prefix('`') {
        Some(raw) => raw.split_once('`').map(|(word, rest)| (bytes(word).into(), rest)),
        None => go::unquote_with(text, push),
    }
}

/// Converts a command-line argument to a path, restoring any bytes that are not valid UTF-8.
pub fn path(text: &str) -> PathBuf {
    OsString::from_vec(bytes(text).into()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arbitrary_bytes_survive_the_round_trip() {
        for word in [&b"key"[..], b"", "ключ".as_bytes(), b"\xff", b"a\x80b\xc3", b"\xff\xff\xfe"] {
            assert_eq!(bytes(&text(OsString::from_vec(word.to_vec()))), word);
        }
    }

    #[test]
    fn escape_code_points_in_the_input_survive_the_round_trip() {
        let word = "\u{10ff7f}\u{10ff80}\u{10ffff}";
        assert_eq!(utf8(&text(word.into())).as_deref(), Ok(word));
        assert!(utf8(&of_bytes(b"\xff")).is_err());
    }
}
