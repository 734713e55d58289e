//! Tests reading and writing etcd's database files, and restoring a member's data directory from one. The tests use a
//! backup from a real etcd, and simulated disks with injected errors and crashes.

mod bbolt;

use std::{collections::BTreeMap, path::Path, sync::Arc};

use kontiki::{
    error::Fault,
    interchange::{
        self, Checksum, NewMember, Summary, bbolt::Database, examine, make_member, write_database,
    },
    membership::Roster,
    mvcc::{Store, StoreOptions},
    state,
    storage::{Backend as _, Disk, EIO, MemBackend, MemDisk, MemFile, OpenMode, Paths, wal},
    table::{Batch, Scan, Table, Tables as _},
    types::{Index, Revision},
};

use crate::saved::{SAVED, rows};

fn open(disk: &MemDisk, bytes: &[u8]) -> MemFile {
    disk.put(Path::new("/backup"), bytes).expect("the disk is sound");
    disk.open(Path::new("/backup"), OpenMode::Read).expect("it is there")
}

#[test]
fn backup_written_by_etcd_is_read() {
    let disk = MemDisk::new();
    let file = open(&disk, SAVED);
    assert_eq!(interchange::checksum(&file, "backup").expect("it can be read"), Checksum::Right);
    let database = Database::open(file, "backup").expect("it is one");
    interchange::check_version(&database, "backup").expect("it is of 3.5");
    let summary = interchange::summarize(&database).expect("it is whole");
    let expected = Summary { hash: 0xf45f_3692, revision: Revision(7), rows: 16, size: 20_480 };
    assert_eq!(summary, expected);
    assert!(database.get(Table::Auth, b"authRevision").expect("it can be read").is_some());
    assert_eq!(database.get(Table::Auth, b"authFooled").expect("it can be read"), None);
}

#[test]
fn damaged_or_truncated_backup_is_detected() {
    let mut changed = SAVED.to_vec();
    changed[5000] ^= 1;
    let disk = MemDisk::new();
    assert!(matches!(interchange::checksum(&open(&disk, &changed), "x"), Ok(Checksum::Wrong { .. })));
    let text = |bytes: &[u8]| match Database::open(open(&disk, bytes), "x") {
        Ok(database) => interchange::summarize(&database).expect_err("it is damaged").to_string(),
        Err(fault) => fault.to_string(),
    };
    assert_eq!(text(b""), "invalid database");
    assert_eq!(text(&[7; 9000]), "invalid database");
    assert!(text(&SAVED[..8192]).starts_with("x is truncated: it has 8192 bytes"));
    // Zero each page that is in use, one at a time.
    let lost = (2..5).filter(|page| {
        let mut bytes = SAVED.to_vec();
        bytes[page * 4096..][..4096].fill(0);
        let broken = |database: Database<MemFile>| interchange::summarize(&database).is_err();
        Database::open(open(&disk, &bytes), "x").map_or(true, broken)
    });
    assert!(lost.count() >= 1);
}

#[test]
fn backend_rows_round_trip_through_an_etcd_database_file() {
    let tables = MemBackend::new();
    let mut batch = Batch::default();
    for number in 0..20_000_u32 {
        let length = if number % 5_000 == 0 { 30_000 } else { number as usize % 90 };
        batch.put(Table::Rev, number.to_be_bytes().to_vec(), vec![number as u8; length]);
    }
    batch.put(Table::Lease, vec![1; 5_000], vec![2; 70_000]);
    tables.write(batch).expect("it is in memory");
    let disk = MemDisk::new();
    let path = Path::new("/db");
    let length =
        write_database(disk.open(path, OpenMode::Create).expect("a file"), &tables).expect("written");
    let database = Database::open(disk.open(path, OpenMode::Read).expect("a file"), "db").expect("whole");
    assert_eq!(database.size(), length);
    for table in Table::ALL {
        assert!(rows(&database, table) == rows(&tables, table), "{table:?}");
    }
    // A scan that starts in the middle of the table.
    let from = 12_345_u32.to_be_bytes();
    let mut first = None;
    let mut row = |key: &[u8], _: &[u8]| {
        first = Some(key.to_vec());
        Ok(Scan::Stop)
    };
    database.scan(Table::Rev, &from, Some(&[255]), &mut row).expect("it can be read");
    assert_eq!(first, Some(from.to_vec()));
}

fn member(bump: u64) -> NewMember {
    let cluster = ["one", "two", "three"].map(|name| (name.into(), vec![format!("http://{name}:2380")]));
    let founders = Roster::initial(&BTreeMap::from(cluster), "again").expect("three members");
    let me = founders.members().find(|member| member.name == "two").expect("it is one of them").id;
    NewMember { data: "/data".into(), wal: None, founders, me, bump }
}

/// Restores the etcd backup `SAVED` into the data directory of `member` on `disk`. Returns the member's backend, which
/// is in memory, or the error text.
fn restore(disk: &MemDisk, member: &NewMember) -> Result<MemBackend, String> {
    let backend = MemBackend::new();
    let database = Database::open(open(&MemDisk::new(), SAVED), "backup").expect("it is one");
    make_member(disk, member, &database, |_| Ok(backend.clone())).map_err(|fault| fault.to_string())?;
    Ok(backend)
}

#[test]
fn restored_member_has_the_new_membership_and_the_backups_keys() {
    let disk = MemDisk::new();
    let member = member(0);
    let tables = restore(&disk, &member).expect("the disk is sound");
    assert_eq!(Roster::load(&tables).expect("it can be read"), member.founders);
    let at = state::position(&tables).expect("it can be read");
    assert_eq!((at.last.index, at.config.incoming().len()), (Index(3), 3));
    let backup = Database::open(open(&MemDisk::new(), SAVED), "backup").expect("it is one");
    for table in [Table::Rev, Table::Lease, Table::Auth, Table::AuthUsers, Table::AuthRoles, Table::Alarm] {
        assert_eq!(rows(&tables, table), rows(&backup, table), "{table:?}");
    }
    assert!(rows(&tables, Table::Cluster).is_empty());
    // Every restore for the same cluster writes identical meta rows.
    let other = restore(&MemDisk::new(), &member).expect("the disk is sound");
    assert_eq!(rows(&tables, Table::Meta), rows(&other, Table::Meta));
    assert!(
        restore(&disk, &member)
            .is_err_and(|text| text == "data-dir \"/data\" not empty or could not be read")
    );
}

#[test]
fn restore_with_a_revision_bump_compacts_all_earlier_revisions() {
    let tables = restore(&MemDisk::new(), &member(1_000)).expect("the disk is sound");
    let store = Store::open(tables, StoreOptions::default()).expect("it can be read");
    assert_eq!((store.revision(), store.compacted()), (Revision(1_007), Revision(1_007)));
    store.hash_kv(Revision(0)).expect("it can be read");
    let last = Revision(i64::MAX);
    let text = restore(&MemDisk::new(), &member(last.0 as u64)).expect_err("there are no such revisions");
    assert_eq!(text, "revision 7 cannot be bumped by 9223372036854775807");
}

/// Whichever disk operation fails or is interrupted by a crash, a restore leaves either a complete member directory or
/// none. After a crash, the next attempt succeeds.
#[test]
fn restore_is_atomic_under_disk_errors_and_crashes() {
    let place = Path::new("/data/member");
    let names = ["kontiki-founding", "snap", "wal"];
    for step in 0.. {
        let disk = MemDisk::new();
        disk.fail_at(disk.operations() + step, EIO);
        let made = restore(&disk, &member(0));
        disk.heal();
        if disk.exists(place).expect("the disk is sound") {
            assert_eq!(disk.list(place).expect("the disk is sound"), names, "step {step}");
        } else {
            assert!(made.is_err(), "step {step}");
            assert!(!disk.exists(Path::new("/data")).expect("the disk is sound"), "step {step}");
        }
        let disk = MemDisk::new();
        disk.crash_at(disk.operations() + step);
        let crashed = restore(&disk, &member(0)).is_err();
        disk.crash(|outcomes| step % outcomes);
        if disk.exists(place).expect("the disk is sound") {
            assert_eq!(disk.list(place).expect("the disk is sound"), names, "step {step}");
        } else {
            assert!(crashed, "step {step}");
            restore(&disk, &member(0)).expect("what a crash left is in nobody's way");
        }
        if made.is_ok() && !crashed {
            return assert!(step > 20);
        }
    }
}

/// A restore into existing directories moves its files in one by one. Until the backend is in place, the member must
/// refuse to start, and repeating the restore must work.
#[test]
fn restore_into_existing_directories_survives_a_fault_at_each_step() {
    let source = Database::open(open(&MemDisk::new(), SAVED), "backup").expect("it is one");
    let layouts = [
        ("/data/member", None),
        ("/data/member/wal", None),
        ("/wal", Some("/wal")),
        ("/data", Some("/data")),
    ];
    for (prepared, wal) in layouts {
        let member = NewMember { wal: wal.map(Into::into), ..member(0) };
        let paths = Paths::new(&member.data, member.wal.as_deref());
        let restore = |disk: &MemDisk| {
            let open = |dir: &Path| disk.create_dir_all(dir).map_err(|error| Fault::io("create", error));
            make_member(disk, &member, &source, |dir| open(dir).map(|()| MemBackend::new()))
        };
        let foreign = Path::new(prepared).join("lost+found/file");
        for step in 0.. {
            let mut done = true;
            for power_loss in [None, Some(0), Some(1)] {
                let context = format!("{prepared}, step {step}, {power_loss:?}");
                let disk = MemDisk::new();
                let has = |path: &Path| disk.exists(path).expect("the disk is sound");
                disk.put(&foreign, b"").expect("the disk is sound");
                match power_loss {
                    Some(_) => disk.crash_at(disk.operations() + step),
                    None => disk.fail_at(disk.operations() + step, EIO),
                }
                done &= restore(&disk).is_ok();
                if let Some(survives) = power_loss {
                    disk.crash(|outcomes| survives % outcomes);
                }
                disk.heal();
                if !has(&paths.backend) {
                    let has_wal = wal::exists(&disk, &paths.wal).expect("the disk is sound");
                    assert!(!has_wal || power_loss.is_some() && has(&paths.restoring), "{context}");
                    restore(&disk).expect(&context);
                }
                let snapshots = disk.list(&paths.snap).expect(&context);
                assert!(has(&paths.founding) && has(&foreign) && snapshots.len() == 2, "{context}");
                assert_eq!(snapshots[1], "db", "{context}");
                assert!(
                    wal::exists(&disk, &paths.wal).expect(&context) && restore(&disk).is_err(),
                    "{context}"
                );
            }
            if done {
                break;
            }
        }
    }
}

#[test]
fn restore_rejects_non_empty_directories_without_changing_them() {
    let member = NewMember { wal: Some("/wal".into()), ..member(0) };
    for (file, refusal) in [
        ("/data/other/file", "data-dir"),
        ("/data/member/file", "data-dir"),
        ("/data/member/snap/db", "data-dir"),
        ("/data/member/wal/0.wal", "data-dir"),
        ("/wal/0.wal", "wal-dir \"/wal\" exists"),
    ] {
        let disk = MemDisk::new();
        disk.put(Path::new(file), b"").expect("the disk is sound");
        // The leftovers of an interrupted restore with another WAL directory must not cause this WAL to be removed.
        if file.starts_with("/wal") {
            disk.create_dir_all(Path::new("/data/restore.part/member/kontiki")).expect("the disk is sound");
        }
        let before = disk.operations();
        assert!(restore(&disk, &member).is_err_and(|text| text.starts_with(refusal)), "{file}");
        assert_eq!(disk.operations(), before, "{file}");
    }
}

#[test]
fn corruption_report_names_the_damaged_revision_and_key() {
    let bad = |tables: MemBackend| -> Vec<String> {
        examine(&Arc::new(tables)).into_iter().filter_map(|finding| finding.result.err()).collect()
    };
    let tables = restore(&MemDisk::new(), &member(5)).expect("the disk is sound");
    assert_eq!(bad(tables.clone()), [""; 0]);
    // Store a key-value under a revision that differs from its mod revision.
    let mut batch = Batch::default();
    let (at, bytes) = rows(&tables, Table::Rev).remove(0);
    let other = [&at[..7], &[1], &at[8..]].concat();
    batch.put(Table::Rev, other, bytes);
    tables.write(batch).expect("it is in memory");
    let text = bad(tables);
    assert_eq!(text.len(), 1, "{text:?}");
    assert!(text[0].starts_with("revision 1.0, key \"k"), "{text:?}");
}
