//! Tests the contract of the `Backend` trait by running one suite on both `MemBackend` and `RocksBackend`, and by
//! comparing them under random writes. Further tests cover simulated crashes and RocksDB's files on disk.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::{fs, path::Path};

use bytes::Bytes;
use kontiki::{
    error::Fault,
    storage::{Backend, MemBackend, RocksBackend, RocksOptions},
    table::{Batch, Scan, Table, Tables, Write},
};
use proptest::prelude::*;

type Row = (Bytes, Bytes);

fn open(path: &Path) -> RocksBackend {
    RocksBackend::open(path, &RocksOptions::default()).unwrap()
}

fn rows(tables: &impl Tables, table: Table, start: &[u8], end: Option<&[u8]>) -> Vec<Row> {
    let mut rows = Vec::new();
    let collect = &mut |key: &[u8], value: &[u8]| {
        rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        Ok(Scan::Continue)
    };
    tables.scan(table, start, end, collect).unwrap();
    rows
}

fn all(tables: &impl Tables) -> Vec<(Table, Vec<Row>)> {
    Table::ALL.map(|table| (table, rows(tables, table, b"", None))).into()
}

/// Calls `check` twice: with a factory for an empty in-memory backend, and with one for an empty RocksDB backend.
fn on_both(check: impl Fn(&dyn Fn() -> AnyBackend)) {
    check(&|| AnyBackend::Mem(MemBackend::new()));
    let dir = tempfile::tempdir().unwrap();
    check(&|| AnyBackend::Rocks(open(&dir.path().join("tables"))));
}

/// An in-memory or a RocksDB backend. It is an enum because `Backend` can't be used as a trait object.
enum AnyBackend {
    Mem(MemBackend),
    Rocks(RocksBackend),
}

macro_rules! with {
    ($kind:expr, $backend:ident => $body:expr) => {
        match $kind {
            AnyBackend::Mem($backend) => $body,
            AnyBackend::Rocks($backend) => $body,
        }
    };
}

fn batch(writes: &[Write]) -> Batch {
    Batch { writes: writes.to_vec() }
}

fn put(table: Table, key: &'static str, value: &'static str) -> Write {
    Write::Put(table, key.into(), value.into())
}

fn pairs(rows: &[(&'static str, &'static str)]) -> Vec<Row> {
    rows.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
}

#[test]
fn reads_reflect_the_writes_of_a_batch_in_order() {
    on_both(|make| {
        with!(make(), backend => {
            backend
                .write(batch(&[
                    put(Table::Rev, "b", "1"),
                    put(Table::Rev, "a", "1"),
                    put(Table::Rev, "c", "1"),
                    put(Table::Meta, "a", "meta"),
                    Write::Delete(Table::Rev, "b".into()),
                    put(Table::Rev, "a", "2"),
                ]))
                .unwrap();
            assert_eq!(backend.get(Table::Rev, b"a").unwrap(), Some("2".into()));
            assert_eq!(backend.get(Table::Rev, b"b").unwrap(), None);
            assert_eq!(backend.get(Table::Meta, b"a").unwrap(), Some("meta".into()));
            assert_eq!(rows(&backend, Table::Rev, b"", None), pairs(&[("a", "2"), ("c", "1")]));
            assert_eq!(rows(&backend, Table::Rev, b"a", Some(b"c")), pairs(&[("a", "2")]));
            assert_eq!(rows(&backend, Table::Rev, b"b", None), pairs(&[("c", "1")]));
            assert_eq!(rows(&backend, Table::Rev, b"c", Some(b"a")), pairs(&[]));
            assert_eq!(rows(&backend, Table::Rev, b"c", Some(b"c")), pairs(&[]));
            let mut seen = 0;
            let stop = &mut |_: &[u8], _: &[u8]| { seen += 1; Ok(Scan::Stop) };
            backend.scan(Table::Rev, b"", None, stop).unwrap();
            assert_eq!(seen, 1);
        });
    });
}

#[test]
fn range_delete_excludes_its_end_key() {
    on_both(|make| {
        with!(make(), backend => {
            let keys = ["a", "b", "c", "d"].map(|key| put(Table::Lease, key, "1"));
            backend.write(batch(&keys)).unwrap();
            let delete = |start: &'static str, end: &'static str| {
                Write::DeleteRange(Table::Lease, start.into(), end.into())
            };
            // The first two ranges are empty (one is reversed), and change nothing.
            backend.write(batch(&[delete("c", "a"), delete("b", "b"), delete("b", "d")])).unwrap();
            assert_eq!(rows(&backend, Table::Lease, b"", None), pairs(&[("a", "1"), ("d", "1")]));
        });
    });
}

#[test]
fn snapshot_does_not_see_later_writes() {
    on_both(|make| {
        with!(make(), backend => {
            backend.write(batch(&[put(Table::Rev, "a", "1"), put(Table::Meta, "m", "1")])).unwrap();
            let snapshot = backend.snapshot().unwrap();
            backend.write(batch(&[put(Table::Rev, "a", "2"), put(Table::Rev, "b", "2")])).unwrap();
            backend.write(batch(&[Write::Delete(Table::Meta, "m".into())])).unwrap();
            backend.flush().unwrap();
            assert_eq!(rows(&snapshot, Table::Rev, b"", None), pairs(&[("a", "1")]));
            assert_eq!(snapshot.get(Table::Meta, b"m").unwrap(), Some("1".into()));
            assert_eq!(snapshot.get(Table::Rev, b"b").unwrap(), None);
            assert_eq!(rows(&backend, Table::Rev, b"", None), pairs(&[("a", "2"), ("b", "2")]));
        });
    });
}

#[test]
fn scan_callback_may_write_without_affecting_the_scan() {
    on_both(|make| {
        with!(make(), backend => {
            backend.write(batch(&[put(Table::Rev, "a", "1"), put(Table::Rev, "b", "1")])).unwrap();
            let mut seen = Vec::new();
            let row = &mut |key: &[u8], _: &[u8]| {
                seen.push(key.to_vec());
                backend.write(batch(&[put(Table::Rev, "c", "1")])).unwrap();
                Ok(Scan::Continue)
            };
            backend.scan(Table::Rev, b"", None, row).unwrap();
            assert_eq!(seen, [b"a", b"b"], "a scan sees the moment it began");
        });
    });
}

#[test]
fn reader_of_a_replaced_backend_still_sees_the_old_rows() {
    on_both(|make| {
        with!(make(), backend => {
            backend.write(batch(&[put(Table::Rev, "a", "1"), put(Table::Rev, "b", "1")])).unwrap();
            let reader = backend.clone();
            let mut seen = Vec::new();
            let mut new = None;
            let row = &mut |key: &[u8], _: &[u8]| {
                seen.push(key.to_vec());
                if new.is_none() {
                    let batches = [batch(&[put(Table::Rev, "c", "2")])];
                    new = Some(backend.replace(&mut batches.into_iter().map(Ok)).unwrap());
                }
                assert_eq!(reader.get(Table::Rev, key).unwrap(), Some("1".into()));
                Ok(Scan::Continue)
            };
            reader.scan(Table::Rev, b"", None, row).unwrap();
            assert_eq!(seen, [b"a", b"b"]);
            assert_eq!(rows(&reader, Table::Rev, b"", None), pairs(&[("a", "1"), ("b", "1")]));
            assert_eq!(rows(&new.unwrap(), Table::Rev, b"", None), pairs(&[("c", "2")]));
        });
    });
}

#[test]
fn replace_removes_all_old_rows() {
    on_both(|make| {
        with!(make(), backend => {
            for table in Table::ALL {
                backend.write(batch(&[put(table, "old", "1")])).unwrap();
            }
            backend.flush().unwrap();
            let batches = [batch(&[put(Table::Rev, "new", "2")]), batch(&[put(Table::Meta, "applied", "9")])];
            let backend = backend.replace(&mut batches.into_iter().map(Ok)).unwrap();
            assert_eq!(rows(&backend, Table::Rev, b"", None), pairs(&[("new", "2")]));
            assert_eq!(rows(&backend, Table::Meta, b"", None), pairs(&[("applied", "9")]));
            assert_eq!(all(&backend).iter().map(|(_, rows)| rows.len()).sum::<usize>(), 2);
        });
    });
}

#[test]
fn failed_replace_leaves_the_backend_unchanged() {
    on_both(|make| {
        with!(make(), backend => {
            backend.write(batch(&[put(Table::Meta, "applied", "1"), put(Table::Rev, "old", "1")])).unwrap();
            let batches = [Ok(batch(&[put(Table::Rev, "new", "2")])), Err(Fault::corrupt("cut short"))];
            let Err(error) = backend.replace(&mut batches.into_iter()) else { panic!("they are cut short") };
            assert_eq!(error.to_string(), "cut short");
            assert_eq!(backend.get(Table::Meta, b"applied").unwrap(), Some("1".into()));
            assert_eq!(rows(&backend, Table::Rev, b"", None), pairs(&[("old", "1")]));
            backend.clear().unwrap();
            assert!(all(&backend).iter().all(|(_, rows)| rows.is_empty()));
        });
    });
}

#[test]
fn reported_size_grows_and_shrinks_with_the_data() {
    on_both(|make| {
        with!(make(), backend => {
            let before = backend.size().unwrap();
            let mut random = 1u64;
            let mut noise = || {
                // Incompressible bytes from a xorshift generator.
                let word = || { random ^= random << 13; random ^= random >> 7; random ^= random << 17; random };
                std::iter::repeat_with(word).take(128 << 10).flat_map(u64::to_le_bytes).collect::<Vec<u8>>()
            };
            for key in ["a", "b", "c", "d"] {
                backend.write(Batch { writes: vec![Write::Put(Table::Rev, key.into(), noise().into())] }).unwrap();
            }
            let size = backend.size().unwrap();
            assert!((4 << 20..6 << 20).contains(&(size - before)), "{size} after 4 MiB in memory");
            backend.flush().unwrap();
            let size = backend.size().unwrap();
            assert!((4 << 20..6 << 20).contains(&(size - before)), "{size} after 4 MiB flushed");
            let used = backend.size_in_use().unwrap();
            assert!((4 << 20..=size).contains(&used), "{used} in use of {size}");
            backend.clear().unwrap();
            let size = backend.size().unwrap();
            assert!(size < before + (1 << 20), "{size} after all was removed");
            // A request that arrives during a defragmentation must get its completion callback, too.
            let (sender, ended) = std::sync::mpsc::channel();
            for _ in 0..3 {
                let sender = sender.clone();
                backend.defragment(Box::new(move || sender.send(()).unwrap())).unwrap();
            }
            (0..3).for_each(|_| ended.recv_timeout(std::time::Duration::from_secs(60)).unwrap());
        });
    });
}

#[test]
fn simulated_crash_keeps_the_chosen_prefix_of_unflushed_batches() {
    let backend = MemBackend::new();
    let write = |n: u8| {
        let value = Bytes::copy_from_slice(&[n]);
        let writes = vec![
            Write::Put(Table::Rev, value.clone(), value.clone()),
            Write::Put(Table::Meta, "applied".into(), value),
        ];
        backend.write(Batch { writes }).unwrap();
    };
    write(1);
    write(2);
    backend.flush().unwrap();
    write(3);
    write(4);
    assert_eq!(backend.unflushed(), 2);
    for (keep, survives) in [(0, 2u8), (1, 3), (2, 4), (9, 4)] {
        let survivor = backend.crash(keep);
        assert_eq!(survivor.get(Table::Meta, b"applied").unwrap().unwrap(), [survives].as_slice());
        assert_eq!(rows(&survivor, Table::Rev, b"", None).len(), usize::from(survives));
        assert_eq!(survivor.unflushed(), 0, "what was found on start is durable");
    }
    let survivor = backend.crash(2);
    write(5);
    assert_eq!(survivor.get(Table::Rev, &[5]).unwrap(), None, "a dead process' writes go into nowhere");
    // Until a `replace` has completed, a crash leaves the old backend.
    let batches = (7..9).map(|n: u8| Ok(batch(&[Write::Put(Table::Rev, vec![n].into(), Bytes::new())])));
    let cut = batches.chain([Err(Fault::corrupt("crash"))]);
    assert!(backend.replace(&mut cut.into_iter()).is_err());
    assert_eq!(rows(&backend.crash(9), Table::Rev, b"", None).len(), 5);
    let new = backend.replace(&mut [Ok(batch(&[put(Table::Meta, "applied", "9")]))].into_iter()).unwrap();
    write(6);
    for of in [&backend, &new] {
        assert_eq!(
            rows(&of.crash(0), Table::Rev, b"", None),
            [],
            "the new ones, whoever of the process is asked"
        );
        assert_eq!(of.crash(0).get(Table::Meta, b"applied").unwrap(), Some("9".into()));
    }
}

#[test]
fn rocksdb_keeps_its_rows_across_close_and_reopen() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(dir.path());
    backend.write(batch(&[put(Table::Rev, "a", "1"), put(Table::Meta, "applied", "1")])).unwrap();
    backend.flush().unwrap();
    let before = all(&backend);
    drop(backend);
    assert_eq!(all(&open(dir.path())), before);
}

#[test]
fn rocksdb_removes_a_replaced_backend_after_its_last_reader() {
    let dir = tempfile::tempdir().unwrap();
    let old = open(dir.path()).replace(&mut std::iter::empty()).unwrap();
    let (path, reader) = (old.path().to_owned(), old.snapshot().unwrap());
    let _new = old.replace(&mut std::iter::empty()).unwrap();
    drop(old);
    assert!(path.exists());
    drop(reader);
    // A background thread removes the files without any notification, so poll.
    let is_gone = |_| {
        std::thread::sleep(std::time::Duration::from_millis(10));
        !path.exists()
    };
    assert!((0..6_000).any(is_gone));
}

/// A process that exits while a thread still closes a database is aborted by RocksDB.
#[test]
fn rocksdb_has_closed_all_replaced_backends_when_the_last_handle_is_dropped() {
    for old_is_dropped_last in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let old = open(dir.path()).replace(&mut std::iter::empty()).unwrap();
        let old_path = old.path().to_owned();
        let new = old.replace(&mut std::iter::empty()).unwrap();
        if old_is_dropped_last {
            drop(new);
            drop(old);
        } else {
            drop(old);
            drop(new);
        }
        assert!(!old_path.exists());
    }
}

#[test]
fn rocksdb_leaves_no_files_after_a_failed_replace() {
    let dir = tempfile::tempdir().unwrap();
    let mut batches = [Err(Fault::corrupt("it is cut off"))].into_iter();
    assert!(open(dir.path()).replace(&mut batches).is_err());
    assert!(!dir.path().join("tables-1.new").exists());
}

/// The files of a replaced backend are removed when its last reader is dropped, or at the next start if the process was
/// killed first.
#[test]
fn rocksdb_removes_leftovers_of_replaced_backends_on_open() {
    let dir = tempfile::tempdir().unwrap();
    let mut backend = open(dir.path());
    backend.write(batch(&[put(Table::Meta, "applied", "0")])).unwrap();
    let first = backend.clone();
    for n in ["1", "2"] {
        let batches = [batch(&[put(Table::Meta, "applied", n)])];
        backend = backend.replace(&mut batches.into_iter().map(Ok)).unwrap();
    }
    assert_eq!(first.get(Table::Meta, b"applied").unwrap(), Some("0".into()));
    let path = backend.path().to_owned();
    // Simulate the state that a process killed at this point leaves.
    std::mem::forget(first);
    drop(backend);
    std::fs::create_dir(dir.path().join("tables-3.new")).unwrap();
    std::fs::remove_file(dir.path().join("LOCK")).unwrap();
    let found = open(dir.path());
    assert_eq!(found.get(Table::Meta, b"applied").unwrap(), Some("2".into()));
    assert_eq!(found.path(), path);
    let left: Vec<_> = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(left, [path]);
}

#[test]
fn rocksdb_refuses_to_open_a_directory_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let _first = open(dir.path());
    let Err(Fault::Refused(text)) = RocksBackend::open(dir.path(), &RocksOptions::default()) else {
        panic!("opened twice")
    };
    assert!(text.contains("is in use by another process"), "{text}");
}

/// Returns the path of the file in `dir` whose name ends with `ending`. If there are several, returns the last in sort
/// order.
fn file_ending(dir: &Path, ending: &str) -> std::path::PathBuf {
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut found: Vec<_> = names.filter(|path| path.to_string_lossy().ends_with(ending)).collect();
    found.sort();
    found.pop().unwrap()
}

#[test]
fn rocksdb_corruption_error_names_the_damaged_or_missing_file() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(dir.path());
    for n in 0..1000u32 {
        let key = Bytes::copy_from_slice(&n.to_be_bytes());
        backend.write(Batch { writes: vec![Write::Put(Table::Rev, key.clone(), key)] }).unwrap();
    }
    backend.flush().unwrap();
    drop(backend);
    let path = file_ending(dir.path(), ".sst");
    let mut bytes = fs::read(&path).unwrap();
    bytes[20] ^= 0x40;
    fs::write(&path, bytes).unwrap();

    let backend = open(dir.path());
    let error = backend.scan(Table::Rev, b"", None, &mut |_, _| Ok(Scan::Continue)).unwrap_err();
    let Fault::Corrupt(text) = error else { panic!("{error}") };
    assert!(text.contains(path.file_name().unwrap().to_str().unwrap()), "{text}");
    assert!(text.contains("the backend is corrupt"), "{text}");
    assert!(matches!(backend.get(Table::Rev, &[0; 4]).unwrap_err(), Fault::Corrupt(_)));
    drop(backend);

    // A missing file is reported by name, too.
    fs::remove_file(&path).unwrap();
    let Err(Fault::Corrupt(text)) = RocksBackend::open(dir.path(), &RocksOptions::default()) else {
        panic!("a missing file went unseen")
    };
    assert!(text.contains(path.file_name().unwrap().to_str().unwrap()), "{text}");
}

/// Computes the value that `Backend::size_in_use` should return, which imitates bbolt: 22 KiB, plus each row's key,
/// value and 16-byte header. The meta table does not count.
fn bytes_in_use(tables: &impl Tables) -> u64 {
    let counted =
        all(tables).into_iter().filter(|(table, _)| *table != Table::Meta).flat_map(|(_, rows)| rows);
    counted.fold(22 << 10, |sum, (key, value)| sum + 16 + (key.len() + value.len()) as u64)
}

#[test]
fn rocksdb_does_not_create_a_new_database_over_existing_sst_files() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(dir.path());
    backend.write(batch(&[put(Table::Rev, "key", "value")])).unwrap();
    backend.flush().unwrap();
    drop(backend);
    let (table, current) = (file_ending(dir.path(), ".sst"), dir.path().join("CURRENT"));
    fs::rename(&current, dir.path().join("aside")).unwrap();
    assert!(matches!(RocksBackend::open(dir.path(), &RocksOptions::default()), Err(Fault::Corrupt(_))));
    assert!(table.exists());
    fs::rename(dir.path().join("aside"), &current).unwrap();
    assert_eq!(rows(&open(dir.path()), Table::Rev, b"", None), pairs(&[("key", "value")]));
}

fn any_write() -> impl Strategy<Value = Write> {
    let table = (0..Table::ALL.len()).prop_map(|n| Table::ALL[n]);
    let key = || prop::collection::vec(0u8..4, 0..4).prop_map(Bytes::from);
    let value = prop::collection::vec(any::<u8>(), 0..8).prop_map(Bytes::from);
    (table, key(), key(), value, 0..8u8).prop_map(|(table, key, end, value, kind)| match kind {
        0 => Write::DeleteRange(table, key, end),
        1 | 2 => Write::Delete(table, key),
        _ => Write::Put(table, key, value),
    })
}

/// An operation that the property test performs on both the in-memory and the RocksDB backend.
#[derive(Clone, Debug)]
enum Step {
    Write(Batch),
    Flush,
    Replace(Vec<Batch>),
}

fn any_step() -> impl Strategy<Value = Step> {
    let any_batch = || prop::collection::vec(any_write(), 0..6).prop_map(|writes| Batch { writes });
    prop_oneof![
        20 => any_batch().prop_map(Step::Write),
        1 => Just(Step::Flush),
        1 => prop::collection::vec(any_batch(), 0..3).prop_map(Step::Replace),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn memory_and_rocksdb_backends_agree_on_random_writes(steps in prop::collection::vec(any_step(), 1..40)) {
        let dir = tempfile::tempdir().unwrap();
        let (mut mem, mut rocks) = (MemBackend::new(), open(dir.path()));
        for step in steps {
            match step {
                Step::Write(batch) => {
                    mem.write(batch.clone()).unwrap();
                    rocks.write(batch).unwrap();
                }
                Step::Flush => {
                    mem.flush().unwrap();
                    rocks.flush().unwrap();
                }
                Step::Replace(batches) => {
                    mem = mem.replace(&mut batches.clone().into_iter().map(Ok)).unwrap();
                    rocks = rocks.replace(&mut batches.into_iter().map(Ok)).unwrap();
                }
            }
            prop_assert_eq!(all(&mem), all(&rocks));
            prop_assert_eq!(rocks.size_in_use().unwrap(), bytes_in_use(&mem));
        }
        let (start, end) = ([1u8, 2], [3u8]);
        for table in Table::ALL {
            prop_assert_eq!(rows(&mem, table, &start, Some(&end)), rows(&rocks, table, &start, Some(&end)));
            prop_assert_eq!(mem.get(table, &start).unwrap(), rocks.get(table, &start).unwrap());
        }
        drop(rocks);
        let rocks = open(dir.path());
        prop_assert_eq!(all(&mem), all(&rocks), "a clean close loses nothing");
        prop_assert_eq!(rocks.size_in_use().unwrap(), bytes_in_use(&mem));
    }
}
