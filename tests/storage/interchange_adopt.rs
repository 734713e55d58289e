//! Tests `adopt`, which converts the database of a snapshot from an etcd leader into the snapshot body that a Kontiki
//! member installs. The tests use a real etcd database on a simulated disk.

use std::{collections::BTreeMap, path::Path};

use kontiki::{
    framed::Frames,
    interchange::{adopt, bbolt::Database},
    membership::{Configuration, Roster},
    raft::{LogId, Snapshot, SnapshotMeta},
    state::{self, SNAPSHOT_MAGIC, decode_rows},
    storage::{Backend as _, Disk, EIO, MemBackend, MemDisk, OpenMode},
    table::{Batch, Table},
    types::{Index, Term},
};

use crate::saved::{SAVED, rows};

const DATABASE: &str = "/snap/tmp.db";
const BODY: &str = "/snap/body";

fn snapshot(index: u64) -> Snapshot {
    let cluster = ["one", "two"].map(|name| (name.into(), vec![format!("http://{name}:2380")]));
    let mut members = Roster::initial(&BTreeMap::from(cluster), "token").expect("two members");
    members.set_version("3.5.0", &mut Batch::default());
    let config = Configuration::of_voters(members.members().map(|member| member.id));
    let last = LogId { term: Term(7), index: Index(index) };
    Snapshot { meta: SnapshotMeta { last, config }, data: members.to_snapshot().into() }
}

fn disk(database: &[u8]) -> MemDisk {
    let disk = MemDisk::new();
    disk.put(Path::new(DATABASE), database).expect("the disk is sound");
    disk
}

/// Installs the converted snapshot body at `BODY` into a new in-memory backend, and returns that backend. Panics if the
/// body is incomplete.
fn installed(disk: &MemDisk) -> MemBackend {
    let mut frames = Frames::new(SNAPSHOT_MAGIC);
    frames.push(&disk.contents(Path::new(BODY)).expect("it is there"));
    let mut batches = Vec::new();
    while let Some(payload) = frames.next_frame().expect("it is whole") {
        batches.push(decode_rows(payload));
    }
    frames.finish().expect("it is whole");
    MemBackend::new().replace(&mut batches.into_iter()).expect("it is in memory")
}

#[test]
fn conversion_takes_keys_from_etcd_database_and_members_from_snapshot() {
    let (disk, snapshot) = (disk(SAVED), snapshot(100));
    adopt(&disk, Path::new(DATABASE), &snapshot, Path::new(BODY)).expect("it is sound");
    let tables = installed(&disk);
    assert_eq!(state::position(&tables).expect("it can be read"), snapshot.meta);
    let members = Roster::from_snapshot(&snapshot.data).expect("it is etcd's");
    assert_eq!(Roster::load(&tables).expect("it can be read"), members);
    let file = disk.open(Path::new(DATABASE), OpenMode::Read).expect("it is there");
    let database = Database::open(file, "database").expect("it is one");
    for table in [Table::Rev, Table::Lease, Table::Auth, Table::AuthUsers, Table::AuthRoles, Table::Alarm] {
        assert_eq!(rows(&tables, table), rows(&database, table), "{table:?}");
    }
}

/// A corrupt database from etcd must not produce a snapshot body, because installing the body replaces the member's
/// backend.
#[test]
fn corrupt_etcd_database_produces_no_snapshot_body() {
    let told = |database: &[u8], snapshot: &Snapshot| {
        let disk = disk(database);
        let fault = adopt(&disk, Path::new(DATABASE), snapshot, Path::new(BODY)).expect_err("it is broken");
        assert_eq!(disk.list(Path::new("/snap")).expect("it is there"), ["tmp.db"]);
        fault.to_string()
    };
    assert!(told(&SAVED[..8192], &snapshot(100)).contains("is truncated"));
    assert!(told(SAVED, &snapshot(1)).contains("but its snapshot is at 1"));
    let nobody = Snapshot { data: "{}".into(), ..snapshot(100) };
    assert!(told(SAVED, &nobody).contains("members"));
    // The file structure is valid, but one row is not: the protobuf tag of the key "k1" is corrupt.
    let at = SAVED.windows(4).position(|bytes| bytes == b"\x0a\x02k1").expect("it has the key");
    let mut changed = SAVED.to_vec();
    changed[at] = 0xff;
    assert!(told(&changed, &snapshot(100)).contains("revision "));
}

#[test]
fn converted_snapshot_is_complete_or_absent_after_a_disk_error() {
    for step in 0.. {
        let disk = disk(SAVED);
        disk.fail_at(disk.operations() + step, EIO);
        let made = adopt(&disk, Path::new(DATABASE), &snapshot(100), Path::new(BODY));
        disk.heal();
        if disk.exists(Path::new(BODY)).expect("the disk is sound") {
            installed(&disk);
        } else {
            assert!(made.is_err(), "step {step}");
        }
        if made.is_ok() {
            return assert!(step > 5);
        }
    }
}
