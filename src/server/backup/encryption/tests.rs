//! Tests of key files, and of encryption in chunks.
#![allow(clippy::disallowed_methods, reason = "the tests' own files")]

use std::io;

use age::secrecy::ExposeSecret as _;
use bytes::Bytes;
use rand::{RngCore as _, SeedableRng as _, rngs::StdRng};

use super::{key_file::NewKey, stream::key_in_header};
use crate::archive::{BackupKeys, Filter};

fn keys_of(text: &str) -> Result<BackupKeys, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    BackupKeys::read(file.path()).map_err(|fault| fault.to_string())
}

fn pass(mut filter: Box<dyn Filter>, input: &[u8], chunk_bytes: usize) -> io::Result<Vec<u8>> {
    let mut output = Vec::new();
    for chunk in input.chunks(chunk_bytes) {
        filter.push(Bytes::copy_from_slice(chunk));
        output.extend(filter.pull_all()?);
    }
    filter.end();
    output.extend(filter.pull_all()?);
    Ok(output)
}

/// Returns bytes of which the first half does not compress, and the second does.
fn sample(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    StdRng::seed_from_u64(1).fill_bytes(&mut bytes[..length / 2]);
    bytes
}

#[test]
fn backup_passes_in_chunks_of_any_size_with_both_kinds_of_keys() {
    let post_quantum = age::pq::Identity::generate().to_string().expose_secret().to_owned();
    for text in [NewKey::generate().file_text, post_quantum] {
        let keys = keys_of(&text).unwrap();
        let key = keys.ids().next();
        for (length, chunk_bytes) in [(0, 1), (10, 1), (300_000, 7), (300_000, 65_552), (900_000, 1 << 20)] {
            let plain = sample(length);
            let encrypted = pass(keys.encryptor(&"it", key).unwrap(), &plain, chunk_bytes).unwrap();
            assert!(encrypted.len() < length * 2 / 3 + 3000, "it is not compressed");
            assert_eq!(key_in_header(&encrypted), key);
            assert!(pass(keys.decryptor(&"it", key).unwrap(), &encrypted, chunk_bytes).unwrap() == plain);
        }
    }
}

#[test]
fn truncated_extended_or_changed_backup_fails_to_decrypt() {
    let keys = keys_of(&NewKey::generate().file_text).unwrap();
    let key = keys.ids().next();
    let encrypted = pass(keys.encryptor(&"it", key).unwrap(), &sample(300_000), 4096).unwrap();
    let fails = |bytes: &[u8]| pass(keys.decryptor(&"it", key).unwrap(), bytes, 4096).is_err();
    let last = encrypted.len() - 1;
    for position in [0, 30, 100, 400, 66_000, 140_000, last - 16, last] {
        assert!(fails(&encrypted[..position]), "cut at {position}");
        let mut changed = encrypted.clone();
        changed[position] ^= 1;
        assert!(fails(&changed), "changed at {position}");
    }
    assert!(fails(&[&encrypted[..], b"x"].concat()));
}

#[test]
fn key_file_may_come_from_any_editor_and_errors_quote_no_secret() {
    let first = NewKey::generate();
    let second = NewKey::generate();
    let text =
        format!("\u{feff}{}\n \u{9}\n\u{feff}{}", first.file_text, second.file_text).replace('\n', " \r\n");
    let ids: Vec<String> = keys_of(&text).unwrap().ids().map(|id| id.to_string()).collect();
    assert_eq!(ids, [&first.public_key[..20], &second.public_key[..20]]);

    assert!(keys_of("# nothing\n").unwrap_err().ends_with("it has no key"));
    assert!(keys_of(&first.public_key).unwrap_err().contains("line 1 is a public key"));
    let cut = first.file_text.trim_end().rsplit_once(char::is_alphanumeric).unwrap().0;
    let error = keys_of(cut).unwrap_err();
    assert!(error.contains("line 2 is no key") && !error.contains("KEY-1"), "{error}");
}
