//! Tests Kontiki's bbolt file writer against the real bbolt library. The Go program `tests/go/bbolt` checks each file,
//! and then deletes and inserts keys in it. The tests that need Go are ignored by default.
#![allow(clippy::disallowed_methods, reason = "bbolt reads real files")]

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

use kontiki::{
    interchange::{
        BackupStream, Plan,
        bbolt::{Database, Writer},
        examine,
    },
    storage::{Backend as _, Disk as _, MemBackend, OpenMode, OsDisk, OsFile},
    table::{Batch, Scan, Table},
};
use sha2::{Digest, Sha256};

const PAGE: usize = 4096;
/// The length in bytes of etcd's revision keys. A bbolt branch page holds `FAN_OUT` keys of this length.
const REVISION_KEY: usize = 17;
const FAN_OUT: usize = 123;

type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// Returns `count` rows with ascending keys, where row `n` has `key_bytes(n)` and `value_bytes(n)` bytes. Keys end in a
/// zero byte, so that the Go checker can insert keys between them.
fn rows(count: usize, key_bytes: impl Fn(usize) -> usize, value_bytes: impl Fn(usize) -> usize) -> Rows {
    let row = |n: usize| {
        let mut key = (n as u32).to_be_bytes().to_vec();
        key.resize(key_bytes(n), 0);
        (key, vec![n as u8; value_bytes(n)])
    };
    (0..count).map(row).collect()
}

/// Returns rows that fill exactly `count` bbolt leaf pages, with `each` rows per page.
fn leaves(count: usize, each: usize, key_bytes: usize) -> Rows {
    rows(count * each, |_| key_bytes, |_| ((PAGE - 16) / each - 16).saturating_sub(key_bytes))
}

/// Returns the SHA-256 digest that the Go checker `tests/go/bbolt` prints for a valid file with these buckets.
fn digest(buckets: &[(&str, Rows)]) -> String {
    let mut hash = Sha256::new();
    for (name, rows) in buckets {
        let parts = rows.iter().flat_map(|(key, value)| [&key[..], value]);
        for part in [name.as_bytes()].into_iter().chain(parts) {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
    }
    format!("{:x}", hash.finalize())
}

fn open(path: &Path) -> Database<OsFile> {
    Database::open(OsDisk.open(path, OpenMode::Read).expect("it is there"), "db").expect("a database")
}

fn write(path: &Path, buckets: &[(&str, Rows)]) {
    let mut writer = Writer::new(OsDisk.open(path, OpenMode::Truncate).expect("a file")).expect("no fault");
    for (name, rows) in buckets {
        writer.begin_bucket(name);
        rows.iter().for_each(|(key, value)| writer.put(key, value).expect("no fault"));
        writer.end_bucket().expect("no fault");
    }
    assert_eq!(writer.finish().expect("no fault"), fs::metadata(path).expect("it is there").len());
}

/// Runs the Go checker `tests/go/bbolt` on `files`, and returns one line per file: the digest of its contents, or
/// bbolt's error.
fn run_checker(files: &[PathBuf]) -> Vec<String> {
    let mut go = Command::new("go");
    go.args(["run", "./bbolt"]).args(files).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/go"));
    let output = go.output().expect("Go is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let verdicts: Vec<_> = String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect();
    assert_eq!(verdicts.len(), files.len());
    verdicts
}

/// Writes one bbolt file for each (file name, rows) pair, and asserts that the real bbolt accepts them all. In each
/// file, the rows' bucket lies between an empty bucket and a small one.
fn assert_bbolt_accepts(shapes: impl Iterator<Item = (String, Rows)>) {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut files, mut digests) = (Vec::new(), Vec::new());
    for (name, shape) in shapes {
        let buckets = [("empty", Vec::new()), ("key", shape), ("small", rows(2, |_| 8, |_| 0))];
        let path = dir.path().join(name);
        write(&path, &buckets);
        assert_eq!(open(&path).warning_for_etcd().expect("it can be read"), None);
        files.push(path);
        digests.push(digest(&buckets));
    }
    let verdicts = run_checker(&files).into_iter().zip(digests).zip(&files);
    let wrong: Vec<_> = verdicts.filter(|((verdict, digest), _)| verdict != digest).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// The key sizes are chosen so that a branch page holds 4, 3 or 2 children. With the two largest sizes, the branch
/// needs overflow pages.
#[test]
#[ignore = "needs Go"]
fn bbolt_accepts_every_page_count_up_to_three_levels_of_branches() {
    let shapes = [(1_000, 2, 4_usize), (1_300, 3, 3), (2_100, 1, 2), (32_768, 1, 2)];
    assert_bbolt_accepts(shapes.into_iter().flat_map(|(key_bytes, each, fan_out)| {
        (0..=fan_out.pow(3) + 2)
            .map(move |count| (format!("{key_bytes}-{count}"), leaves(count, each, key_bytes)))
    }));
}

#[test]
#[ignore = "needs Go"]
fn bbolt_accepts_written_trees_of_revision_keys() {
    let full = [2 * FAN_OUT, 3 * FAN_OUT].into_iter().flat_map(|count| count..=count + 2);
    let counts = (0..=FAN_OUT + 2).chain(full).chain([FAN_OUT * FAN_OUT + 1]);
    assert_bbolt_accepts(counts.map(|count| (count.to_string(), leaves(count, 2, REVISION_KEY))));
}

#[test]
#[ignore = "needs Go"]
fn bbolt_accepts_overflow_pages_and_mixed_row_sizes() {
    // With a value of this length, a single row fills a page exactly.
    let exact = PAGE - 32 - REVISION_KEY;
    let values = [0, exact - 1, exact, exact + 1, exact + PAGE, exact + PAGE + 1, 2 << 20];
    let even = values.map(|bytes| (format!("value-{bytes}"), rows(3, |_| REVISION_KEY, |_| bytes)));
    let mixed = (1..40).map(|seed| {
        let keys = move |n: usize| [5, 17, 700, 2_040, 4_064, 9_000][(n * seed + n / 7) % 6];
        (format!("mixed-{seed}"), rows(3 * seed, keys, |n| values[(n + n / seed) % 6]))
    });
    let tiny = (String::from("tiny"), rows(30_000, |_| 5, |_| 0));
    assert_bbolt_accepts(even.into_iter().chain(mixed).chain([tiny]));
}

/// A client is told a backup's length before its first byte is generated, so the stream must have exactly that length.
/// The real bbolt must also accept the result.
#[test]
#[ignore = "needs Go"]
fn a_streamed_backup_has_the_announced_length() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut files, mut digests) = (Vec::new(), Vec::new());
    for count in [0, FAN_OUT, FAN_OUT + 1, FAN_OUT + 2] {
        let of = |table| if table == Table::Rev { leaves(count, 2, REVISION_KEY) } else { Vec::new() };
        let (tables, mut batch) = (MemBackend::new(), Batch::default());
        of(Table::Rev).into_iter().for_each(|(key, value)| batch.put(Table::Rev, key, value));
        tables.write(batch).expect("no fault");
        let plan = Plan::new(tables.snapshot().expect("no fault")).expect("no fault");
        let (mut sweep, mut file) = (BackupStream::new(Arc::new(plan)), Vec::new());
        while let Some(piece) = sweep.next_chunk(10_000).expect("no fault") {
            file.extend(piece);
        }
        assert_eq!(sweep.bytes(), file.len() as u64);
        let path = dir.path().join(count.to_string());
        fs::write(&path, file).expect("no fault");
        files.push(path);
        digests.push(digest(&Table::ALL.map(|table| (table.name(), of(table)))));
    }
    assert_eq!(run_checker(&files), digests);
}

/// Unpacks into `dir` a backup written by Kontiki 0.1.0, and returns its path. Its revisions fill 124 leaf pages, and
/// the last leaf is the only child of its branch page, which bbolt does not allow.
fn old_backup(dir: &Path) -> PathBuf {
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/branch-with-one-child.tar.gz");
    let tar = Command::new("tar").args(["-xzf", archive, "--no-same-owner", "-C"]).arg(dir).status();
    assert!(tar.expect("tar is installed").success());
    dir.join("backup.db")
}

#[test]
fn old_backup_with_a_one_child_branch_page_is_read_with_a_warning() {
    let dir = tempfile::tempdir().expect("a directory");
    let database = Arc::new(open(&old_backup(dir.path())));
    let warning = database.warning_for_etcd().expect("it can be read").expect("a warning");
    assert!(warning.contains("a branch page with one child in the bucket \"key\""), "{warning}");
    assert!(examine(&database).iter().all(|finding| finding.result.is_ok()));
    let mut revisions = Vec::new();
    let mut keep = |key: &[u8], value: &[u8]| {
        revisions.push((key.to_vec(), value.to_vec()));
        Ok(Scan::Continue)
    };
    database.rows(b"key", b"", &mut keep).expect("it can be read");
    assert_eq!(revisions.len(), 125);
    let again = dir.path().join("again");
    write(&again, &[("key", revisions)]);
    assert_eq!(open(&again).warning_for_etcd().expect("it can be read"), None);
}

#[test]
fn key_too_long_for_bbolt_causes_a_warning() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("db");
    write(&path, &[("authUsers", rows(1, |_| 32_769, |_| 1))]);
    let warning = open(&path).warning_for_etcd().expect("it can be read").expect("a warning");
    assert!(warning.contains("more than 32768 bytes in the bucket \"authUsers\""), "{warning}");
}

/// Shows that the Go checker detects an invalid file, so that the other bbolt tests are meaningful.
#[test]
#[ignore = "needs Go"]
fn bbolt_rejects_a_branch_page_with_one_child() {
    let dir = tempfile::tempdir().expect("a directory");
    let verdict = run_checker(&[old_backup(dir.path())]).remove(0);
    assert!(verdict.contains("parent must have at least 2 children"), "{verdict}");
}
