//! Tests the WAL's byte format against segments written by etcd (`tests/fixtures/disk`), and how recovery tells a torn
//! tail from corruption. The tests damage records on an in-memory disk.

#![allow(clippy::disallowed_methods, reason = "fixtures are read from the repository")]

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{
    Identity, RECORD_MAX, Wal, WalOptions,
    frame::{Author, Damage, Encoder, Kind, LARGE_RECORD, Reader},
    segment::Name,
    segment_reader::SegmentReader,
};
use crate::{
    error::Fault,
    raft::{Entry, HardState, Payload},
    storage::MemDisk,
    types::{ClusterId, Index, NodeId, Term},
    wire::{
        raft::{NUMBER_MAX, decode_entry, encode_entry},
        raftpb, walpb,
    },
};
use prost::Message as _;

const FIRST: &str = "0000000000000000-0000000000000000.wal";

fn fixture(name: &str) -> Vec<u8> {
    std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/disk").join(name)).expect(name)
}

fn described(name: &str) -> Value {
    serde_json::from_slice(&fixture(&format!("{name}.json"))).expect("the fixture's description")
}

fn kind_of(text: &str) -> Kind {
    match text {
        "crc" => Kind::Crc,
        "metadata" => Kind::Metadata,
        "entry" => Kind::Entry,
        "state" => Kind::State,
        "snapshot" => Kind::Snapshot,
        other => panic!("unknown record type {other}"),
    }
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).expect("hex")).collect()
}

/// Checks that etcd's WAL segment in the fixture `name` decodes as its JSON description says, and that re-encoding its
/// records yields the same bytes.
fn round_trip(name: &str, seq: u64) {
    let bytes = fixture(&format!("{name}.wal"));
    let json = described(name);
    let seed = u32::from_str_radix(json["seed_crc"].as_str().unwrap_or("0"), 16).expect("hex");
    let mut reader = Reader::new(&bytes, seq, None);
    let mut encoder = Encoder { stamped: false, ..Encoder::new(seq, 0, seed) };
    for expected in json["records"].as_array().expect("records") {
        let (offset, record) = reader.next().expect("a whole record").expect("a record");
        assert_eq!(offset as u64, expected["offset"], "{name}");
        assert_eq!(record.kind, kind_of(expected["type"].as_str().expect("type")));
        assert_eq!(format!("{:08x}", record.crc), expected["crc"]);
        assert_eq!(record.data.map(<[u8]>::to_vec), expected["data_hex"].as_str().map(unhex));
        assert!(record.author == Author::Etcd && record.durable.is_none());
        let data = record.data.map(|data| recode(record.kind, data));
        encoder.push(record.kind, data.as_deref(), None);
    }
    assert_eq!(reader.next(), Ok(None));
    assert_eq!(reader.offset as u64, json["end_offset"]);
    assert_eq!(format!("{:08x}", reader.chain.unwrap_or(0)), json["last_crc"]);
    assert!(encoder.out == bytes[..reader.offset], "{name}: other bytes than etcd's");
}

/// Decodes the data of a WAL record into Kontiki's types, and returns them encoded again.
fn recode(kind: Kind, data: &[u8]) -> Vec<u8> {
    match kind {
        Kind::Entry => encode_entry(&decode_entry(data).expect("an entry")),
        Kind::State => {
            let wire = raftpb::HardState::decode(data).expect("a state");
            raftpb::HardState::from(&HardState::try_from(wire).expect("a state")).encode_to_vec()
        }
        Kind::Snapshot => {
            let wire = walpb::Snapshot::decode(data).expect("a snapshot");
            let meta = crate::raft::SnapshotMeta::try_from(wire).expect("a snapshot");
            walpb::Snapshot::from(&meta).encode_to_vec()
        }
        Kind::Metadata => walpb::Metadata::decode(data).expect("metadata").encode_to_vec(),
        Kind::Crc => data.to_vec(),
    }
}

#[test]
fn segments_from_etcd_round_trip_byte_for_byte() {
    round_trip("wal-0", 0);
    round_trip("wal-1-segment-head", 1);
    round_trip("wal-joined-by-snapshot", 0);
}

fn dir() -> PathBuf {
    PathBuf::from("member/wal")
}

fn options() -> WalOptions {
    WalOptions { segment_bytes: 4096, ..WalOptions::default() }
}

fn etcds(bytes: &[u8]) -> MemDisk {
    let disk = MemDisk::new();
    disk.put(&dir().join(FIRST), bytes).expect("put");
    disk
}

#[test]
fn a_log_of_etcd_is_opened_and_continued() {
    let disk = etcds(&fixture("wal-0.wal"));
    let (mut wal, found) = Wal::open(disk.clone(), &dir(), options()).expect("open");
    assert_eq!(format!("{}", found.identity.node), "bf0cc0850d55cb3c");
    assert_eq!(format!("{}", found.identity.cluster), "bdc787b862ba4cb0");
    let indices: Vec<u64> = found.entries.iter().map(|entry| entry.index.0).collect();
    let from = found.start.last.index.0;
    assert_eq!(indices, (from + 1..=29).collect::<Vec<_>>());
    assert_eq!((found.hard_state.commit, found.snapshot_records.len(), found.repaired), (Index(29), 3, None));
    let mut next = found.entries.last().expect("entries").clone();
    next.index = Index(30);
    wal.append(std::slice::from_ref(&next), None, true).expect("append");
    drop(wal);
    let (_, again) = Wal::open(disk, &dir(), options()).expect("open again");
    assert_eq!(again.entries.last(), Some(&next));
    assert_eq!(again.entries.len(), found.entries.len() + 1);
}

#[test]
fn wal_of_member_that_joined_by_snapshot_starts_after_the_snapshot() {
    let disk = etcds(&fixture("wal-joined-by-snapshot.wal"));
    let (_, found) = Wal::open(disk, &dir(), options()).expect("open");
    assert_eq!(found.start.last.index, Index(5606));
    assert_eq!(found.start.config.incoming().len(), 2);
    assert_eq!(found.entries.first().map(|entry| entry.index), Some(Index(5607)));
}

/// A damaged last record is corruption if etcd wrote it, but may be a torn write if Kontiki did. So the first open of
/// an etcd WAL must append a record that marks where Kontiki's records begin, and later opens must write nothing.
#[test]
fn etcd_wal_uses_durable_offsets_after_its_first_open() {
    let path = dir().join(FIRST);
    let disk = etcds(&fixture("wal-0.wal"));
    let contents = |disk: &MemDisk| {
        let bytes = disk.contents(&path).expect("it is there");
        bytes[..crate::storage::disk::len_without_trailing_zeros(&bytes)].to_vec()
    };
    let etcds = contents(&disk);
    let (wal, found) = Wal::open(disk.clone(), &dir(), options()).expect("open");
    drop(wal);
    let marked = contents(&disk);
    assert!(marked.starts_with(&etcds) && marked.len() > etcds.len());
    let (mut wal, _) = Wal::open(disk.clone(), &dir(), options()).expect("open");
    assert_eq!(contents(&disk), marked, "it was marked already");
    let last = found.entries.last().expect("entries");
    let next = Entry { index: last.index.next(), ..last.clone() };
    wal.append(&[next], None, true).expect("append");
    drop(wal);
    // No later record says that the newest batch is durable.
    disk.rot(&path, marked.len() as u64 + 12, 1).expect("rot");
    let (_, again) = Wal::open(disk.clone(), &dir(), options()).expect("it is torn");
    assert!(again.repaired.is_some());
    assert_eq!(again.entries, found.entries);
    disk.rot(&path, marked.len() as u64 - 20, 1).expect("rot");
    assert!(matches!(Wal::open(disk, &dir(), options()), Err(Fault::Corrupt(_))), "the offset itself");
}

/// A record whose length extends past the end of the file counts as a torn write, unless the length is implausibly
/// large, which is corruption.
#[test]
fn length_past_the_file_end_is_torn_unless_implausibly_large() {
    let whole = fixture("wal-0.wal");
    let mut reader = Reader::new(&whole, 0, None);
    while reader.next().expect("sound").is_some() {}
    let with = |len: u64| {
        let bytes = [&whole[..reader.offset], &len.to_le_bytes(), &[1; 64]].concat();
        Wal::open(etcds(&bytes), &dir(), options()).map(|(_, found)| found.repaired)
    };
    for len in [LARGE_RECORD - 8, LARGE_RECORD - 16, 1 << 20] {
        assert!(with(len).expect("cut").is_some_and(|what| what.contains("ends inside a record")), "{len}");
    }
    for len in [LARGE_RECORD, LARGE_RECORD + 8, RECORD_MAX, 1 << 40] {
        assert!(matches!(with(len), Err(Fault::Corrupt(what)) if what.contains("invalid record length")));
    }
    // The flag byte of the length gives the padding, and must match the length.
    assert!(
        matches!(with(1 << 20 | 0x81 << 56), Err(Fault::Corrupt(what)) if what.contains("invalid record length"))
    );
}

#[test]
fn a_large_record_of_etcd_that_is_cut_off_is_torn() {
    let whole = fixture("wal-0.wal");
    let mut reader = Reader::new(&whole, 0, None);
    while reader.next().expect("sound").is_some() {}
    let mut large = Encoder::new(0, reader.offset as u64, reader.chain.expect("it has records"));
    large.stamped = false;
    large.push(Kind::Entry, Some(&vec![7; LARGE_RECORD as usize]), None);
    for written in [8, 12, 4096, large.out.len() - 8] {
        let bytes = [&whole[..reader.offset], &large.out[..written]].concat();
        let (_, found) = Wal::open(etcds(&bytes), &dir(), options()).expect("a torn write");
        assert!(found.repaired.is_some_and(|what| what.contains("ends inside a record")), "{written}");
    }
}

/// Damages a WAL written by etcd in several ways, and checks which count as a torn tail and which as corruption. The
/// last two records of the fixture `wal-0` are an entry at offset 3152 and a hard state at 3200.
#[test]
fn without_durable_offsets_etcds_rule_tells_torn_from_corrupt() {
    let whole = fixture("wal-0.wal");
    let open = |bytes: &[u8]| Wal::open(etcds(bytes), &dir(), options()).map(|(_, found)| found);
    let cut = open(&whole[..3230]).expect("a cut record is torn");
    assert_eq!((cut.hard_state.commit, cut.entries.last().map(|e| e.index)), (Index(28), Some(Index(29))));
    assert!(cut.repaired.expect("repaired").contains("offset 3200"));
    let mut stray = whole[..3240].to_vec();
    stray.extend_from_slice(&[1, 2, 3]);
    assert!(open(&stray).expect("a partial length is torn").repaired.is_some());
    let mut hole = whole.clone();
    hole[2048..2560].fill(0);
    assert!(open(&hole).expect("an empty sector is torn").repaired.is_some());
    let mut garbage = whole.clone();
    garbage[3220] ^= 1;
    let fault = open(&garbage).expect_err("another byte is corrupt");
    assert!(
        matches!(&fault, Fault::Corrupt(text) if text.contains("offset 3200") && text.contains("index 29")),
        "{fault}"
    );
    let mut head = whole;
    head[0x30..0x38].fill(0);
    assert!(matches!(open(&head), Err(Fault::Corrupt(_))), "the head is never torn");
}

/// In an etcd WAL record that spans several sectors, one fully zeroed sector means a torn write. Zeros that do not
/// cover a whole sector mean corruption.
#[test]
fn without_durable_offsets_an_empty_sector_inside_a_record_is_torn() {
    let whole = fixture("wal-0.wal");
    let mut reader = Reader::new(&whole, 0, None);
    let mut last = None;
    while let Some((_, record)) = reader.next().expect("sound") {
        if record.kind == Kind::Entry {
            last = Some(decode_entry(record.data.expect("an entry has data")).expect("an entry"));
        }
    }
    let mut entry = last.expect("it has entries");
    entry.index = entry.index.next();
    entry.payload = Payload::Command(vec![7; 4000].into());
    let end = reader.offset;
    let chain = reader.chain.expect("it has records");
    let mut encoder = Encoder { stamped: false, ..Encoder::new(0, end as u64, chain) };
    encoder.push(Kind::Entry, Some(&encode_entry(&entry)), None);
    let bytes = [&whole[..end], &encoder.out].concat();
    let sector = end.next_multiple_of(512) + 512;
    let with = |zeros: std::ops::Range<usize>| {
        let mut bytes = bytes.clone();
        bytes[zeros].fill(0);
        Wal::open(etcds(&bytes), &dir(), options()).map(|(_, found)| found)
    };
    assert_eq!(with(0..0).expect("sound").entries.last(), Some(&entry));
    let torn = with(sector..sector + 512).expect("a sector is empty");
    assert!(torn.repaired.is_some() && torn.entries.last().map(|e| e.index.next()) == Some(entry.index));
    for rotten in [sector..sector + 511, sector + 1..sector + 512, sector + 256..sector + 768] {
        assert!(matches!(with(rotten.clone()), Err(Fault::Corrupt(_))), "{rotten:?}");
    }
}

/// Kontiki's per-record checksum must reject a record that was moved to another segment or offset, or whose durable
/// offset was changed.
#[test]
fn record_checksum_covers_segment_position_and_durable_offset() {
    let mut encoder = Encoder::new(5, 0, 0);
    encoder.push(Kind::Crc, None, Some(0));
    let read =
        |bytes: &[u8], seq| Reader::new(bytes, seq, None).next().map(|record| record.map(|(_, r)| r.author));
    assert_eq!(read(&encoder.out, 5), Ok(Some(Author::Kontiki)));
    assert!(read(&encoder.out, 6).is_err(), "another segment");
    let mut moved = Encoder::new(5, 64, 0);
    moved.push(Kind::Crc, None, Some(0));
    assert!(read(&moved.out, 5).is_err(), "another place");
    let mut forged = encoder.out.clone();
    let tag = forged.windows(2).position(|bytes| bytes == [0xa0, 0x06]).expect("it says how much is durable");
    forged[tag + 2] = 1;
    assert!(read(&forged, 5).is_err(), "another offset");
}

/// A crash may tear each sector of a write at any byte, and so two records in a row.
#[test]
fn any_two_tears_in_consecutive_records_are_a_torn_tail() {
    let whole = fixture("wal-0.wal");
    let mut reader = Reader::new(&whole, 0, None);
    while reader.next().expect("sound").is_some() {}
    let synced = reader.offset;
    let mut encoder = Encoder::new(0, synced as u64, reader.chain.expect("it has records"));
    let mut ends = Vec::new();
    for _ in 0..3 {
        encoder.push(Kind::Crc, None, Some(synced as u64));
        ends.push(encoder.out.len());
    }
    for first_tear in ends[0]..ends[1] {
        for second_tear in ends[1]..ends[2] {
            let mut written = encoder.out.clone();
            written[first_tear..ends[1]].fill(0);
            written[second_tear..].fill(0);
            let bytes = [&whole[..synced], &written].concat();
            let read = super::survey(&etcds(&bytes), &dir());
            assert!(read.is_ok(), "tears at {first_tear} and {second_tear}: {read:?}");
        }
    }
}

/// Appends one etcd-style record with the given `kind` and `data` to the fixture `wal-0`, and returns the result of
/// opening that WAL.
fn with_one_more(kind: Kind, data: &[u8]) -> Result<super::Recovered, Fault> {
    let whole = fixture("wal-0.wal");
    let mut reader = Reader::new(&whole, 0, None);
    while reader.next().expect("sound").is_some() {}
    let chain = reader.chain.expect("it has records");
    let mut encoder = Encoder { stamped: false, ..Encoder::new(0, reader.offset as u64, chain) };
    encoder.push(kind, Some(data), None);
    let bytes = [&whole[..reader.offset], &encoder.out].concat();
    Wal::open(etcds(&bytes), &dir(), options()).map(|(_, found)| found)
}

#[test]
fn invalid_record_with_valid_checksum_is_reported_with_its_cause() {
    for (kind, what) in
        [(Kind::Entry, "an entry"), (Kind::State, "a hard state"), (Kind::Snapshot, "a snapshot record")]
    {
        let Err(Fault::Corrupt(text)) = with_one_more(kind, b"\xff") else { panic!("{kind:?} is taken") };
        assert!(text.contains(&format!("failed to decode {what} (")), "{text}");
        assert!(text.contains("after index 29"), "{text}");
    }
    let next = |index| {
        let term = crate::types::Term(9);
        let payload = Payload::Empty;
        encode_entry(&Entry { term, index: Index(index), payload })
    };
    assert_eq!(
        with_one_more(Kind::Entry, &next(30)).expect("sound").entries.last().map(|e| e.index.0),
        Some(30)
    );
    let Err(Fault::Corrupt(text)) = with_one_more(Kind::Entry, &next(31)) else { panic!("it has a gap") };
    assert!(text.contains("found entry 31, expected 30") && text.contains("after index 29"), "{text}");
}

#[test]
fn names_are_16_lowercase_digits_each() {
    let name = Name { seq: 10, index: Index(0xabc) };
    assert_eq!(Name::parse(&name.text()), Some(name));
    for wrong in [
        "000000000000000A-0000000000000abc.wal",
        "a-abc.wal",
        "000000000000000a-00000000000000abc.wal",
        "000000000000000a-0000000000000abc.wal.broken",
        "000000000000000a.wal",
    ] {
        assert_eq!(Name::parse(wrong), None, "{wrong}");
    }
}

#[test]
fn used_length_excludes_trailing_zeros() {
    for len in [0, 1, 63, 64, 65, 200] {
        for zeros in [0, 1, 63, 64, 65, 200] {
            let bytes = [vec![1; len], vec![0; zeros]].concat();
            assert_eq!(crate::storage::disk::len_without_trailing_zeros(&bytes), len);
        }
    }
}

/// Returns the offsets of the valid records in the WAL segment `bytes`, and the damage that follows them, if any.
fn walk(bytes: &[u8]) -> (Vec<usize>, Option<Damage>) {
    let mut reader = Reader::new(bytes, 0, None);
    let mut offsets = Vec::new();
    loop {
        match reader.next() {
            Ok(Some((offset, _))) => offsets.push(offset),
            end => return (offsets, end.err()),
        }
    }
}

#[test]
fn a_segment_reads_the_same_through_a_small_buffer() {
    crate::knob::draw_knobs(Some(|_, simulated| Some(*simulated.start())));
    let mut records = Encoder::new(0, 0, 0);
    records.push(Kind::Crc, None, Some(0));
    records.push(Kind::Entry, Some(&[7; 600]), None);
    // A record of etcd's may end in any number of zeros.
    records.stamped = false;
    records.push(Kind::Entry, Some(&[0; 600]), None);
    let sound = records.out;
    let path = dir().join(FIRST);
    let torn = (0..=sound.len()).map(|len| sound[..len].to_vec());
    let flipped = walk(&sound).0.into_iter().flat_map(|at| at * 8..at * 8 + 64).map(|bit| {
        let mut bytes = sound.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        bytes
    });
    for written in torn.chain(flipped) {
        for len in [0, 3, 8, 21].map(|zeros| written.len() + zeros).into_iter().chain([sound.len() + 3, 4096])
        {
            let mut whole = written.clone();
            whole.resize(len, 0);
            let mut reader = SegmentReader::open(&etcds(&whole), &path, 0, None).expect("no fault");
            let mut offsets = Vec::new();
            let damage = loop {
                let offset = reader.offset;
                match reader.next().expect("no fault") {
                    Ok(Some(_)) => offsets.push(offset),
                    end => break end.err(),
                }
            };
            assert_eq!((offsets, damage), walk(&whole), "{} of {len}", written.len());
        }
    }
}

#[test]
fn a_large_entry_is_recovered() {
    let disk = MemDisk::new();
    let dir = Path::new("/wal");
    let identity = Identity { node: NodeId(u64::MAX), cluster: ClusterId(u64::MAX) };
    let mut wal = Wal::create(disk.clone(), dir, identity, WalOptions::default()).expect("a new log");
    let term = Term(NUMBER_MAX);
    let payload = Payload::Command(vec![7; LARGE_RECORD as usize + 1].into());
    let entries = [Entry { term, index: Index(1), payload }];
    let hard = HardState { term, vote: None, commit: Index(1) };
    wal.append(&entries, Some(hard), true).expect("there is room");
    drop(wal);
    let (_, recovered) = Wal::open(disk, dir, WalOptions::default()).expect("a sound log");
    assert!(recovered.entries == entries, "the entry came back changed");
}

#[test]
fn zeros_ahead_overwrite_no_record() -> Result<(), Fault> {
    let disk = MemDisk::new();
    let dir = Path::new("/wal");
    let identity = Identity { node: NodeId(1), cluster: ClusterId(1) };
    let options = WalOptions { segment_bytes: 900_000, ..WalOptions::default() };
    let mut wal = Wal::create(disk.clone(), dir, identity, options.clone())?;
    let mut entries = Vec::new();
    // The large entries extend past the zeros written ahead, and into the next segment.
    for (index, bytes) in (1..).zip([10, 5_000, 300_000, 60_000].repeat(4)) {
        let payload = Payload::Command(vec![7; bytes].into());
        entries.push(Entry { term: Term(1), index: Index(index), payload });
        let hard = HardState { term: Term(1), ..HardState::default() };
        wal.append(&entries[entries.len() - 1..], Some(hard), true)?;
        wal.write_zeros_ahead(60_000)?;
    }
    drop(wal);
    disk.crash(|_| 0);
    assert!(Wal::open(disk, dir, options)?.1.entries == entries);
    Ok(())
}
