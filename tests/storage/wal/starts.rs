//! Tests what `Wal::open` recovers from a WAL on the simulated disk, with fixed cases: which snapshot it starts from,
//! which entries it drops, and what it leaves on disk.

use std::path::Path;

use kontiki::{
    error::Fault,
    raft::{HardState, LogId},
    storage::{
        Disk, MemDisk,
        wal::{Recovered, Wal, WalOptions},
    },
    types::Index,
};
use support::models::wal::{IDENTITY, Op, choices, dir, entry, hard, meta, options, used};

use super::{open, start_first_term, write_wal};

/// Writes a new WAL with `ops`, reopens it, and returns what was recovered.
fn recover_after(ops: &[Op]) -> Result<Recovered, Fault> {
    let disk = MemDisk::new();
    write_wal(&disk, ops);
    open(&disk).map(|(_, found)| found)
}

/// A snapshot record discards the entries written before it. Those after its index are kept only if the log has an
/// entry with the snapshot's index and term.
#[test]
fn recovery_drops_entries_that_a_snapshot_replaced() {
    let entries = |term, from, to| (from..=to).map(|index| entry(term, index, 20)).collect::<Vec<_>>();
    let begin = Op::Append(entries(1, 1, 6), Some(hard(1, 2)), true);
    let received = Op::Snapshot(meta(2, 4), Some(hard(2, 4)));
    let found = recover_after(&[begin.clone(), received.clone()]).expect("sound");
    assert_eq!((found.start, found.entries), (meta(2, 4), vec![]));
    // Entries written after the snapshot record are kept, and so are those that follow a matching entry.
    let more = Op::Append(entries(2, 5, 5), None, true);
    let found = recover_after(&[begin.clone(), received, more]).expect("sound");
    assert_eq!(found.entries, entries(2, 5, 5));
    let found = recover_after(&[begin.clone(), Op::Snapshot(meta(1, 4), None)]).expect("sound");
    assert_eq!(found.entries, entries(1, 5, 6));
    // Another leader's entries overwrote those at and after the snapshot's index.
    let overwritten = Op::Append(entries(2, 3, 5), Some(hard(2, 4)), true);
    let found = recover_after(&[begin.clone(), overwritten, Op::Snapshot(meta(2, 4), None)]).expect("sound");
    assert_eq!(found.entries, entries(2, 5, 5));
    let overwritten = Op::Append(entries(2, 4, 4), Some(hard(2, 4)), true);
    let found = recover_after(&[begin.clone(), overwritten, Op::Snapshot(meta(2, 4), None)]).expect("sound");
    assert_eq!(found.entries, []);
    let both = recover_after(&[begin, Op::Snapshot(meta(1, 4), None), Op::Snapshot(meta(2, 4), None)]);
    assert!(matches!(both, Err(Fault::Corrupt(what)) if what.contains("at index 4 has term 1, expected 2")));
}

/// The backend can be rebuilt from the start of the WAL only if no snapshot from a leader has replaced entries.
/// Otherwise, reading from the start must fail.
#[test]
fn replay_from_the_start_fails_across_a_received_snapshot() {
    let entries = |term, from, to| (from..=to).map(|index| entry(term, index, 20)).collect::<Vec<_>>();
    let begin = Op::Append(entries(1, 1, 6), Some(hard(1, 2)), true);
    let from_the_start = |ops: &[Op]| {
        let disk = MemDisk::new();
        write_wal(&disk, ops);
        let options = WalOptions { start: Some(LogId::default()), ..options() };
        Wal::open(disk, &dir(), options).map(|(_, found)| found.entries)
    };
    let own = Op::Snapshot(meta(1, 4), Some(hard(1, 4)));
    assert_eq!(from_the_start(&[begin.clone(), own]).expect("sound"), entries(1, 1, 6));
    let received = Op::Snapshot(meta(2, 4), Some(hard(2, 4)));
    for more in [vec![], vec![Op::Append(entries(2, 5, 9), Some(hard(2, 9)), true)]] {
        let found = from_the_start(&[vec![begin.clone(), received.clone()], more].concat());
        assert!(matches!(found, Err(Fault::Corrupt(what)) if what.contains("has no entries before index 4")));
    }
}

/// Each WAL segment begins with the checksum of all earlier segments, so recovery detects a segment from another WAL.
#[test]
fn segment_from_another_wal_is_reported_as_corruption() {
    let [one, other] = [20, 21].map(|len| {
        let disk = MemDisk::new();
        let ops: Vec<_> = (1..30).map(|index| Op::Append(vec![entry(1, index, 200)], None, true)).collect();
        write_wal(
            &disk,
            &[&[Op::Append(vec![entry(1, 1, len)], Some(hard(1, 0)), true)], &ops[1..]].concat(),
        );
        disk.crash(choices(1));
        disk
    });
    assert!(open(&one.fork()).is_ok() && open(&other.fork()).is_ok());
    let names: Vec<_> =
        one.list(&dir()).expect("list").into_iter().filter(|name| name.ends_with(".wal")).collect();
    assert_eq!(names, other.list(&dir()).expect("list"));
    for name in &names[1..] {
        let disk = one.fork();
        disk.put(&dir().join(name), &other.contents(&dir().join(name)).expect("contents")).expect("put");
        assert!(
            matches!(open(&disk), Err(Fault::Corrupt(what)) if what.contains("checksum mismatch")),
            "{name}"
        );
    }
}

/// Recovery saves a segment with a torn tail as a `.broken` file. In the segment itself, it replaces the tail with
/// zeros up to the preallocated size.
#[test]
fn torn_tail_is_truncated_and_saved_as_a_broken_file() {
    for segment_bytes in [1500, 4000] {
        let disk = MemDisk::new();
        let batch = |index| Op::Append(vec![entry(1, index, 100)], None, true);
        write_wal(&disk, &[start_first_term(), batch(1), batch(2)]);
        disk.crash(choices(1));
        let path = dir().join(disk.list(&dir()).expect("list").remove(0));
        let whole = disk.contents(&path).expect("contents");
        assert_eq!(whole.len(), 1500);
        disk.rot(&path, used(&whole) - 30, 1).expect("rot");
        let torn = disk.contents(&path).expect("contents");
        let options = WalOptions { segment_bytes, ..options() };
        let (wal, found) = Wal::open(disk.clone(), &dir(), options).expect("it is torn");
        assert!(found.repaired.is_some());
        let now = disk.contents(&path).expect("contents");
        assert_eq!(now.len() as u64, segment_bytes);
        assert!(used(&now) < used(&torn) && torn.starts_with(&now[..used(&now) as usize]));
        let mut copy = path.clone().into_os_string();
        copy.push(".broken");
        let copy = disk.contents(Path::new(&copy)).expect("it is kept");
        assert_eq!(copy, torn[..used(&torn) as usize]);
        drop(wal);
        // The next recovery ignores the `.broken` copy.
        disk.crash(choices(1));
        assert!(open(&disk).is_ok_and(|(_, found)| found.repaired.is_none()));
    }
}

/// If a segment's preallocated space was truncated, opening the WAL allocates it again.
#[test]
fn open_restores_the_preallocated_size_of_the_last_segment() {
    let disk = MemDisk::new();
    write_wal(&disk, &[start_first_term(), Op::Append(vec![entry(1, 1, 100)], None, true)]);
    disk.crash(choices(1));
    let path = dir().join(disk.list(&dir()).expect("list").remove(0));
    let bytes = disk.contents(&path).expect("contents");
    disk.put(&path, &bytes[..used(&bytes) as usize]).expect("put");
    let (_, found) = open(&disk).expect("sound");
    assert_eq!((found.repaired, found.entries.len()), (None, 1));
    assert_eq!(disk.contents(&path).expect("contents"), bytes);
}

/// Returns the file names of the WAL's segments, oldest first.
fn segments(disk: &MemDisk) -> Vec<String> {
    disk.list(&dir()).expect("list").into_iter().filter(|name| name.ends_with(".wal")).collect()
}

/// Returns WAL operations that append the entries 1 to `to`, one per batch. The first batch also writes the hard state
/// `state`.
fn entries(to: u64, state: HardState) -> Vec<Op> {
    let hard = |index| (index == 1).then_some(state);
    (1..=to).map(|index| Op::Append(vec![entry(1, index, 200)], hard(index), true)).collect()
}

/// Recovery skips the segments before `WalOptions::from`, unless it finds no snapshot record at or after that index.
#[test]
fn recovery_skips_segments_before_the_expected_snapshot() {
    let disk = MemDisk::new();
    let snapshot = Op::Snapshot(meta(1, 28), Some(hard(1, 28)));
    write_wal(&disk, &[&entries(30, hard(1, 0))[..], &[snapshot]].concat());
    disk.crash(choices(1));
    for (from, snapshot_records) in [(28, &[28][..]), (27, &[28]), (29, &[0, 28]), (0, &[0, 28])] {
        let options = WalOptions { from: Index(from), ..options() };
        let (_, found) = Wal::open(disk.fork(), &dir(), options).expect("sound");
        let indices: Vec<u64> = found.snapshot_records.iter().map(|record| record.last.index.0).collect();
        assert_eq!(indices, snapshot_records, "from {from}");
        assert_eq!((found.start.last.index, found.entries.len()), (Index(28), 2));
    }
}

#[test]
fn recovery_starts_at_the_requested_snapshot() {
    let disk = MemDisk::new();
    let snapshot_records = [Op::Snapshot(meta(1, 2), Some(hard(1, 4))), Op::Snapshot(meta(1, 4), None)];
    write_wal(&disk, &[&entries(6, hard(1, 0))[..], &snapshot_records].concat());
    disk.crash(choices(1));
    let from = |index| {
        let start = Some(LogId { index: Index(index), ..meta(1, 0).last });
        Wal::open(disk.fork(), &dir(), WalOptions { start, ..options() }).map(|(_, found)| found)
    };
    for index in [2, 4] {
        let found = from(index).expect("it is recorded");
        assert_eq!((found.start, found.entries.len() as u64), (meta(1, index), 6 - index));
    }
    assert!(
        matches!(from(3), Err(Fault::Corrupt(what)) if what.contains("no record of the snapshot at index 3"))
    );
}

/// A new segment's header is synced before the file gets its final name, so damage to its checksum or metadata record
/// is never a torn write. The hard state that follows them only repeats the earlier segments, so losing it is harmless.
#[test]
fn damaged_segment_header_is_never_treated_as_a_torn_write() {
    const STATE_AT: u64 = 64;
    let disk = MemDisk::new();
    write_wal(&disk, &[Op::Append(vec![entry(1, 1, 1500)], Some(hard(1, 1)), true)]);
    disk.crash(choices(1));
    let (_, whole) = open(&disk.fork()).expect("sound");
    let names = segments(&disk);
    assert_eq!(names.len(), 2);
    let path = dir().join(&names[1]);
    for offset in 0..used(&disk.contents(&path).expect("contents")) {
        let disk = disk.fork();
        disk.rot(&path, offset, 1 << (offset % 8)).expect("rot");
        match open(&disk) {
            Err(Fault::Corrupt(_)) => {}
            Err(fault) => panic!("{offset}: {fault}"),
            Ok((_, found)) => {
                // A flip in the tag of a field that etcd skips is harmless, too.
                assert!(offset >= STATE_AT || found.repaired.is_none(), "{offset}: {found:?}");
                assert_eq!(Recovered { repaired: None, ..found }, whole, "{offset}");
            }
        }
    }
}

/// The WAL starts a new segment when the current one reaches `segment_bytes`. The new one begins with the hard state,
/// so that older segments can be purged.
#[test]
fn new_segment_repeats_the_hard_state_so_older_ones_can_be_purged() {
    let one = Op::Append(vec![entry(1, 1, 400)], Some(hard(1, 1)), true);
    let disk = MemDisk::new();
    write_wal(&disk, std::slice::from_ref(&one));
    let bytes = disk.contents(&dir().join(&segments(&disk)[0])).expect("contents");
    // Records end at multiples of 8.
    let full = used(&bytes).next_multiple_of(8);
    for (segment_bytes, count) in [(full, 2), (full + 8, 1)] {
        let disk = MemDisk::new();
        let options = WalOptions { segment_bytes, ..options() };
        let mut wal = Wal::create(disk.clone(), &dir(), IDENTITY, options).expect("create");
        wal.append(&[entry(1, 1, 400)], Some(hard(1, 1)), true).expect("append");
        assert_eq!(segments(&disk).len(), count, "{segment_bytes}");
    }

    let disk = MemDisk::new();
    let mut wal = Wal::create(disk.clone(), &dir(), IDENTITY, options()).expect("create");
    let first: Vec<_> = (1..=6).map(|index| entry(1, index, 20)).collect();
    wal.append(&first, Some(hard(1, 5)), true).expect("append");
    for index in 7..20 {
        wal.append(&[entry(1, index, 200)], None, true).expect("append");
    }
    wal.save_snapshot_record(&meta(1, 5), None).expect("recorded");
    let before = segments(&disk);
    assert!(before.len() > 2);
    let cut = disk.fork();
    cut.crash(choices(1));
    for name in &before[..before.len() - 1] {
        cut.remove_file(&dir().join(name)).expect("remove");
    }
    assert!(open(&cut).is_err(), "the snapshot's place went with them");
    let surveyed = kontiki::storage::wal::survey(&cut, &dir()).expect("it is read");
    assert_eq!((surveyed.hard_state, surveyed.snapshot_records), (hard(1, 5), vec![meta(1, 5)]));
    // No segment has been released, so nothing is purged or synced.
    let operations = disk.operations();
    assert_eq!((wal.purge().expect("purge"), disk.operations()), (0, operations));
    wal.save_snapshot_record(&meta(1, 19), None).expect("recorded");
    wal.release_to(Index(19));
    let gone = wal.purge().expect("purge");
    assert!(gone > 1 && segments(&disk) == before[gone..], "{gone} of {before:?}");
    drop(wal);
    // The removal of the segments is durable.
    disk.crash(|_| 0);
    assert_eq!(segments(&disk), before[gone..]);
    let (_, found) = open(&disk).expect("the newest snapshot's place is there");
    assert_eq!((found.hard_state, found.start), (hard(1, 19), meta(1, 19)));
}
