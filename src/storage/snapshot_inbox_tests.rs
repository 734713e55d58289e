//! Tests how `Inbox` receives and installs a snapshot that is sent as RocksDB files. The tests run on an in-memory
//! disk, with an I/O error or a crash injected at every step.

use xxhash_rust::xxh3::xxh3_128;

use super::*;
use crate::storage::{EIO, MemDisk, Paths, placement::copy_file};

type Files = BTreeMap<String, Vec<u8>>;

const AT: Index = Index(7);

fn home() -> &'static Path {
    Path::new("/data/member/kontiki")
}

fn files(seed: u8) -> Files {
    let names = ["000008.sst", "000009.sst", "CURRENT", "MANIFEST-000005"];
    names.into_iter().zip(seed..).map(|(name, byte)| (name.to_owned(), vec![byte; 1500])).collect()
}

fn sizes(files: &Files) -> Sizes {
    files.iter().map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect()
}

fn checksums(files: &Files) -> Checksums {
    files.iter().map(|(name, bytes)| (name.clone(), xxh3_128(bytes))).collect()
}

/// Creates an in-memory disk whose current backend consists of a single `CURRENT` file.
fn disk() -> MemDisk {
    let disk = MemDisk::new();
    disk.create_dir_all(home()).expect("no fault");
    let mut file = disk.open(&home().join("CURRENT"), OpenMode::Truncate).expect("no fault");
    file.write_at(0, b"old")
        .and_then(|()| file.sync())
        .and_then(|()| disk.sync_dir(home()))
        .expect("no fault");
    disk
}

fn inbox(disk: &MemDisk) -> Inbox<MemDisk> {
    Inbox::new(disk.clone(), copy_file, home())
}

/// Offers `files` to the inbox, and sends those that it lacks. Returns the number of files sent.
fn send(inbox: &mut Inbox<MemDisk>, files: &Files) -> io::Result<usize> {
    let there = inbox.offer(sizes(files))?;
    let mut sent = 0;
    for (name, bytes) in files.iter().filter(|(name, bytes)| there.get(*name) != Some(&xxh3_128(bytes))) {
        for (chunk, offset) in bytes.chunks(1000).zip((0..).step_by(1000)) {
            inbox.write(name, offset, &[Bytes::copy_from_slice(chunk)])?;
        }
        sent += 1;
    }
    Ok(sent)
}

fn transfer(inbox: &mut Inbox<MemDisk>, files: &Files, index: Index) -> io::Result<usize> {
    let sent = send(inbox, files)?;
    inbox.verify(&checksums(files))?;
    inbox.commit(index).map(|_| sent)
}

fn install(disk: &MemDisk) -> io::Result<()> {
    let old = TablesDir::current(disk, home())?;
    old.next().adopt(disk, &snapshot_dir::received(home(), AT))?;
    old.remove(disk)
}

/// Returns the contents of the snapshot files in `dir`, by name, or `None` if `dir` does not exist.
fn held(disk: &MemDisk, dir: &Path) -> Option<Files> {
    let names = disk.list(dir).ok()?.into_iter().filter(|name| is_snapshot_file(name));
    Some(names.map(|name| (name.clone(), disk.contents(&dir.join(name)).expect("a file"))).collect())
}

/// Returns copies of `disk` after several different crashes, in which none, all or some of the unsynced changes
/// survive.
fn crashes(disk: &MemDisk) -> impl Iterator<Item = MemDisk> {
    [(0, 0), (1, 0), (0, 1), (1, 1), (2, 3)].into_iter().map(|(mut choice, step): (u64, u64)| {
        let disk = disk.fork();
        disk.crash(|choices| {
            choice += step;
            choice % choices
        });
        disk
    })
}

#[test]
fn crash_leaves_the_body_complete_or_missing_and_a_retry_resumes() {
    let files = files(1);
    let body = snapshot_dir::received(home(), AT);
    let mut fewest = files.len();
    for step in 0.. {
        let disk = disk();
        disk.fail_at(disk.operations() + step, EIO);
        let done = transfer(&mut inbox(&disk), &files, AT).is_ok();
        let failed = disk.operations() > self::disk().operations() + step;
        for disk in crashes(&disk) {
            disk.heal();
            match held(&disk, &body) {
                Some(held) => assert_eq!(held, files, "step {step}"),
                None => {
                    assert!(!done, "step {step}: a reported body is lost");
                    fewest = fewest.min(transfer(&mut inbox(&disk), &files, AT).expect("no fault"));
                    crashes(&disk).for_each(|disk| assert_eq!(held(&disk, &body).as_ref(), Some(&files)));
                }
            }
        }
        if !failed {
            assert!(done && step > 20, "it writes and syncs four files");
            break;
        }
    }
    assert_eq!(fewest, 0, "files that had arrived were sent again");
}

#[test]
fn retry_after_disk_errors_reuses_only_correct_durable_files() {
    let earlier = files(11);
    let files = files(1);
    let first = AT.next();
    let second = AT.next().next();
    let received = disk();
    transfer(&mut inbox(&received), &earlier, AT).expect("no fault");
    // With two errors, the second one hits the cleanup that follows the first.
    for errors in [1, 2] {
        for step in 0.. {
            let disk = received.fork();
            let mut inbox = inbox(&disk);
            let failing = disk.operations() + step;
            (failing..failing + errors).for_each(|operation| disk.fail_at(operation, EIO));
            if transfer(&mut inbox, &files, first).is_ok() && disk.operations() <= failing {
                assert!(step > 20, "it writes and syncs four files");
                break;
            }
            disk.heal();
            transfer(&mut inbox, &files, second).expect("no fault");
            for disk in crashes(&disk) {
                let held = held(&disk, &snapshot_dir::received(home(), second));
                assert!(held.as_ref() == Some(&files), "{errors} errors at step {step}");
            }
        }
    }
}

#[test]
fn crash_during_install_leaves_the_snapshot_installed_or_installable() {
    let files = files(1);
    let received = disk();
    transfer(&mut inbox(&received), &files, AT).expect("no fault");
    for step in 0.. {
        let disk = received.fork();
        disk.fail_at(disk.operations() + step, EIO);
        let done = install(&disk).is_ok();
        for disk in crashes(&disk) {
            disk.heal();
            let in_use = || TablesDir::current(&disk, home()).expect("no fault");
            in_use().remove_other_generations(&disk).expect("no fault");
            if in_use().path() == home() {
                assert!(!done, "step {step}: an install is undone");
                assert_eq!(disk.contents(&home().join("CURRENT")).expect("a file"), b"old");
                install(&disk).expect("the body is there");
            }
            snapshot_dir::remove_received(&disk, &Paths::new(Path::new("/data"), None), |_| true)
                .expect("no fault");
            assert_eq!(held(&disk, &in_use().path()).as_ref(), Some(&files), "step {step}");
            assert_eq!(disk.list(home()).expect("no fault"), ["tables-1"]);
        }
        if done {
            return assert!(step > 2, "it renames, syncs and removes");
        }
    }
}

#[test]
fn files_of_another_sender_with_the_same_names_and_sizes_are_replaced() {
    let disk = disk();
    let mut inbox = inbox(&disk);
    let mut first = files(1);
    let second = files(11);
    first.insert("000010.sst".into(), vec![1]);
    send(&mut inbox, &first).expect("no fault");
    inbox.offer(sizes(&second)).expect("no fault");
    assert!(inbox.verify(&checksums(&second)).is_err());
    assert_eq!(transfer(&mut inbox, &second, AT).expect("no fault"), 4);
    assert_eq!(held(&disk, &snapshot_dir::received(home(), AT)), Some(second));
}

#[test]
fn a_later_snapshot_needs_only_the_table_files_that_are_not_installed() {
    let disk = disk();
    let mut inbox = inbox(&disk);
    let mut files = files(1);
    transfer(&mut inbox, &files, AT).expect("no fault");
    install(&disk).expect("no fault");
    files.insert("000010.sst".into(), vec![1]);
    assert_eq!(transfer(&mut inbox, &files, AT.next()).expect("no fault"), 3, "with CURRENT and MANIFEST");
    assert_eq!(held(&disk, &snapshot_dir::received(home(), AT.next())), Some(files));
}

#[test]
fn damaged_file_is_rejected_and_is_the_only_one_resent() {
    let disk = disk();
    let mut inbox = inbox(&disk);
    let files = files(1);
    let mut damaged = files.clone();
    damaged.get_mut("000009.sst").expect("a file")[1200] ^= 1;
    send(&mut inbox, &damaged).expect("no fault");
    let error = inbox.verify(&checksums(&files)).expect_err("a bit differs").to_string();
    assert_eq!(error, "checksum mismatch: 000009.sst is incomplete or damaged");
    assert_eq!(transfer(&mut inbox, &files, AT).expect("no fault"), 1);
}

#[test]
fn names_sizes_and_offsets_are_checked() {
    let disk = disk();
    let mut inbox = inbox(&disk);
    let refused = |result: io::Result<()>| result.is_err_and(|e| e.kind() == io::ErrorKind::InvalidInput);
    for name in
        ["", "..", "../1.sst", "/1.sst", "a/1.sst", ".sst", "LOCK", "index-..", "MANIFEST-1/", "1.sst\0"]
    {
        assert!(refused(inbox.offer([(name.to_owned(), 1)].into()).map(drop)), "{name:?}");
    }
    assert!(refused(inbox.offer([("1.sst".to_owned(), 0)].into()).map(drop)));
    assert!(refused(inbox.offer((0..=FILES_MAX).map(|n| (format!("{n}.sst"), 1)).collect()).map(drop)));
    assert!(refused(inbox.verify(&Checksums::new())));

    inbox.offer([("1.sst".to_owned(), 4)].into()).expect("no fault");
    let two = [Bytes::from_static(b"ab")];
    for (name, offset) in [("2.sst", 0), ("../CURRENT", 0), ("1.sst", 2), ("1.sst", 3), ("1.sst", u64::MAX)] {
        assert!(refused(inbox.write(name, offset, &two)), "{name} at {offset}");
    }
    inbox.write("1.sst", 0, &two).expect("it is the first piece");
    assert!(refused(inbox.verify(&[("1.sst".to_owned(), xxh3_128(b"ab"))].into())), "half is missing");
    inbox.clear().expect("no fault");
    assert_eq!(disk.list(home()).expect("no fault"), ["CURRENT"]);
}
