//! Tests cataloguing, restoring and verifying an archive. Each test writes snapshots and deltas to an in-memory store,
//! damages or removes some, and checks what can be restored and what the errors say.

use std::path::Path;

use bytes::Bytes;
use futures_util::FutureExt as _;
use proptest::prelude::*;

use super::*;
use crate::{
    auth::Action,
    error::Fault,
    framed, interchange,
    mvcc::PutRequest,
    raft::{Entry, Payload},
    state::{Command, Machine, MachineOptions, Request},
    storage::{Backend as _, Disk as _, MemBackend, MemDisk, OpenMode},
    table::{Table, Tables as _},
    types::{ClusterId, Index, LeaseId, NodeId, Revision, Term},
    wire::command,
};

const TIMELINE: TimelineId = TimelineId { number: 1, cluster: ClusterId(0xc1) };

/// A stand-alone state machine that plays a cluster and writes its archive. Entry `n` is applied at second `n`.
struct Cluster {
    store: MemStore,
    machine: Machine<MemBackend>,
    log: Vec<(Entry, Point)>,
}

impl Cluster {
    /// Creates a cluster with the entries 1 to `last`. Entry 1 grants a lease, and each later entry `n` is a put that
    /// creates revision `n`.
    fn with_puts(last: u64) -> Self {
        let machine = Machine::open(MemBackend::new(), MachineOptions::default()).unwrap();
        let mut cluster = Self { store: MemStore::default(), machine, log: Vec::new() };
        cluster.apply(Command::LeaseGrant { id: LeaseId(7), ttl: 60 });
        cluster.put_until(last);
        cluster
    }

    fn put_until(&mut self, last: u64) {
        for n in self.log.len() as u64 + 1..=last {
            let key = Bytes::from(format!("k{}", n % 3));
            let value = Bytes::from(n.to_string());
            self.apply(Command::Put(PutRequest { key, value, ..PutRequest::default() }));
        }
    }

    fn apply(&mut self, command: Command) {
        let index = self.machine.applied().next();
        let request = Request { id: index.0, user: String::new(), auth_revision: 0, command };
        let entry = Entry { term: Term(2), index, payload: Payload::Command(command::encode(&request)) };
        let (batch, applied) = self.machine.apply(std::slice::from_ref(&entry), &command::decode).unwrap();
        self.machine.tables().write(batch).unwrap();
        self.machine.publish();
        self.log.push((entry, Point { index, revision: applied.revision, time: UnixMillis(index.0 * 1000) }));
    }

    fn place(&self, index: usize) -> (Link, Point) {
        let (entry, point) = &self.log[index - 1];
        (Link::of(entry).unwrap(), *point)
    }

    fn snapshot(&self) -> String {
        let disk = MemDisk::new();
        let path = Path::new("/db");
        interchange::write_database(disk.open(path, OpenMode::Truncate).unwrap(), self.machine.tables())
            .unwrap();
        interchange::append_checksum(disk.open(path, OpenMode::Write).unwrap(), "db").unwrap();
        let (Link { digest, .. }, at) = self.place(self.log.len());
        let name = SnapshotName {
            timeline: TIMELINE,
            number: 0,
            at,
            digest,
            writer: NodeId(1),
            key: None,
            bytes: 0,
        };
        self.store.objects().insert(name.to_string(), disk.contents(path).unwrap().into());
        name.to_string()
    }

    fn delta_name(&self, after: usize, last: usize) -> DeltaName {
        let (Link { digest, .. }, end) = self.place(last);
        let (after, _) = self.place(after);
        DeltaName {
            timeline: TIMELINE,
            number: last as u64,
            after,
            end,
            digest,
            writer: NodeId(1),
            key: None,
            bytes: 0,
        }
    }

    fn delta(&self, after: usize, last: usize) -> String {
        let name = self.delta_name(after, last);
        let runs = self.log[after..last].iter().map(|(entry, point)| Run {
            entries: std::slice::from_ref(entry),
            revision: point.revision,
            earliest: point.time,
            time: point.time,
        });
        self.store.objects().insert(name.to_string(), encode(&name, &runs.collect::<Vec<_>>()));
        name.to_string()
    }

    fn damage(&self, name: &str) {
        let mut objects = self.store.objects();
        let mut bytes = objects[name].to_vec();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        objects.insert(name.to_owned(), bytes.into());
    }

    fn timeline(&self) -> Timeline {
        Catalog::read(&self.store).now_or_never().unwrap().unwrap().timelines.remove(0)
    }

    fn restore(&self, target: Target) -> Result<(Restored, MemBackend), Fault> {
        let disk = MemDisk::new();
        let backend = MemBackend::new();
        let restore = Restore::new(&self.store, &self.timeline(), target, &|_| {})?;
        let restored = restore.into_backend(&disk, Path::new("/db"), &backend).now_or_never().unwrap()?;
        assert!(!disk.exists(Path::new("/db")).unwrap());
        Ok((restored, backend))
    }

    /// Restores the archive to `target`, and returns the revision reached or the error message.
    fn reach(&self, target: Target) -> String {
        self.restore(target).map_or_else(|fault| fault.to_string(), |(done, _)| done.at.revision.to_string())
    }
}

/// Returns a cluster with snapshots at the entries 2 and 8 and deltas that end at 5, 8, 11 and 14, and the names of
/// those snapshots and deltas.
fn two_snapshots() -> (Cluster, [String; 2], [String; 4]) {
    let mut cluster = Cluster::with_puts(2);
    let first = cluster.snapshot();
    cluster.put_until(8);
    let second = cluster.snapshot();
    cluster.put_until(14);
    let deltas = [2, 5, 8, 11].map(|after| cluster.delta(after, after + 3));
    (cluster, [first, second], deltas)
}

#[test]
fn each_revision_and_time_is_restored_with_its_hash() {
    let (cluster, ..) = two_snapshots();
    for n in 2..=14 {
        for target in [Target::Revision(Revision(n)), Target::Time(UnixMillis(n as u64 * 1000 + 999))] {
            let (restored, backend) = cluster.restore(target).unwrap();
            assert_eq!(restored.at, cluster.place(n as usize).1, "{target}");
            let machine = Machine::open(backend, MachineOptions::default()).unwrap();
            let hash =
                |machine: &Machine<MemBackend>, at| machine.store().hash_kv(Revision(at)).unwrap().hash;
            assert_eq!(hash(&machine, 0), hash(&cluster.machine, n), "{target}");
            assert!(machine.leases().get(LeaseId(7)).is_some());
        }
    }
    assert_eq!(cluster.reach(Target::End), "14");
    assert!(
        cluster.reach(Target::Revision(Revision(15))).ends_with("is revision 14 at 1970-01-01T00:00:14.000Z")
    );
    assert!(
        cluster
            .reach(Target::Revision(Revision(1)))
            .contains("the first moment that can be restored is revision 2")
    );
}

#[test]
fn restore_to_a_revision_includes_entries_up_to_the_next_revision() {
    let mut cluster = Cluster::with_puts(2);
    cluster.snapshot();
    cluster.apply(Command::Auth(Action::RoleAdd { role: "reader".into() }));
    cluster.put_until(4);
    // One run, as after a restart.
    let name = cluster.delta_name(2, 4);
    let entries = [cluster.log[2].0.clone(), cluster.log[3].0.clone()];
    let run =
        Run { entries: &entries, revision: name.end.revision, earliest: UnixMillis(0), time: name.end.time };
    cluster.store.objects().insert(name.to_string(), encode(&name, &[run]));
    let (restored, backend) = cluster.restore(Target::Revision(Revision(2))).unwrap();
    assert_eq!((restored.at.index, restored.at.revision), (Index(3), Revision(2)));
    assert!(backend.get(Table::AuthRoles, b"reader").unwrap().is_some());
    assert_eq!(Machine::open(backend, MachineOptions::default()).unwrap().store().revision(), Revision(2));
}

#[test]
fn missing_delta_is_reported_with_the_last_restorable_point() {
    let (cluster, _, deltas) = two_snapshots();
    cluster.store.objects().remove(&deltas[0]);
    assert_eq!(
        cluster.reach(Target::Revision(Revision(6))),
        "cannot restore timeline 0001-c1 to revision 6: the delta with the entries 3 to 5 is missing; the last \
         moment that can be restored is revision 2 at 1970-01-01T00:00:02.000Z, and the next one is revision 8 \
         at 1970-01-01T00:00:08.000Z"
    );
    let span = |chain: &Chain| (chain.from.revision.0, chain.to.revision.0, chain.gap.is_some());
    assert_eq!(
        cluster.timeline().chains().iter().map(span).collect::<Vec<_>>(),
        [(2, 2, true), (8, 14, false)]
    );
    cluster.store.objects().remove(&deltas[2]);
    assert!(cluster.reach(Target::End).contains("entries 9 to 11 is missing"));
    assert!(cluster.reach(Target::Time(UnixMillis(8001))).contains("entries 9 to 11 is missing"));
    assert_eq!(cluster.reach(Target::Time(UnixMillis(8000))), "8");
}

#[test]
fn damaged_delta_fails_a_restore_unless_another_has_its_entries() {
    let (cluster, _, deltas) = two_snapshots();
    cluster.damage(&deltas[3]);
    let refusal = cluster.reach(Target::End);
    assert!(refusal.contains(&format!("{} is damaged (checksum mismatch)", deltas[3])), "{refusal}");
    assert!(refusal.contains("the last moment that can be restored is revision 11 "), "{refusal}");
    assert_eq!(cluster.reach(Target::Revision(Revision(11))), "11");
    let damaged = verify(&cluster.store, &cluster.timeline(), &|_| {}).now_or_never().unwrap().unwrap();
    assert_eq!(damaged, [Damage::new(&deltas[3], "checksum mismatch")]);
    cluster.delta(10, 14);
    assert_eq!(cluster.reach(Target::End), "14");
}

#[test]
fn restore_falls_back_to_an_older_snapshot_if_one_is_damaged() {
    let (cluster, snapshots, _) = two_snapshots();
    cluster.damage(&snapshots[1]);
    let (restored, _) = cluster.restore(Target::End).unwrap();
    assert_eq!((restored.at.revision, restored.snapshot.to_string()), (Revision(14), snapshots[0].clone()));
    assert_eq!(restored.damaged, [Damage::new(&snapshots[1], "SHA-256 mismatch")]);
    cluster.damage(&snapshots[0]);
    assert!(
        cluster.reach(Target::End).ends_with("it has no usable snapshot, so nothing can be restored from it")
    );
}

#[test]
fn a_delta_of_another_history_does_not_continue_a_chain() {
    let (cluster, _, deltas) = two_snapshots();
    let own = cluster.delta_name(11, 14);
    let other = DeltaName { after: Link { digest: 1, ..own.after }, ..own };
    let bytes = cluster.store.objects().remove(&deltas[3]).unwrap();
    assert_eq!(Delta::decode(&other, &bytes), Err(framed::Broken("it was written under another name")));
    cluster.store.objects().insert(other.to_string(), bytes);
    assert_eq!(cluster.timeline().chains()[0].to.revision, Revision(11));
}

#[test]
fn a_snapshot_of_another_history_or_moment_is_not_used() {
    let (cluster, snapshots, _) = two_snapshots();
    let mut twin = Cluster::with_puts(9);
    twin.log[8].0.term = Term(3);
    let foreign = twin.snapshot();
    cluster.store.objects().append(&mut twin.store.objects());
    let older = cluster.store.objects()[&snapshots[0]].clone();
    cluster.store.objects().insert(snapshots[1].clone(), older);
    let (mut restored, _) = cluster.restore(Target::End).unwrap();
    assert_eq!(
        (restored.snapshot.to_string(), &restored.damaged[0].object),
        (snapshots[0].clone(), &foreign)
    );
    let timeline = cluster.timeline();
    let disk = MemDisk::new();
    let keys = BackupKeys::default();
    let verified = verify_with(&cluster.store, &keys, &timeline, Some((&disk, Path::new("/db"))), &|_| {});
    restored.damaged.reverse();
    assert_eq!(verified.now_or_never().unwrap().unwrap(), restored.damaged);
}

#[test]
fn a_heartbeat_shows_that_the_newest_deltas_are_gone() {
    let (cluster, _, deltas) = two_snapshots();
    let end = cluster.place(14).1;
    let seen = UnixMillis(60_000);
    cluster
        .store
        .objects()
        .insert(Fact::Heartbeat(Point { time: seen, ..end }).name_in(TIMELINE), Bytes::new());
    let (restored, _) = cluster.restore(Target::Time(UnixMillis(99_000))).unwrap();
    assert_eq!(restored.caveats, [Caveat::AfterEnd(end, seen)]);
    cluster.store.objects().remove(&deltas[3]);
    assert!(cluster.reach(Target::End).contains("entries 12 to 14 is missing"));
}

#[test]
fn delta_of_a_cloned_cluster_is_distinguished_from_a_duplicate() {
    let (cluster, ..) = two_snapshots();
    let caveats = |revision| cluster.restore(Target::Revision(Revision(revision))).unwrap().0.caveats;
    cluster.delta(8, 10);
    let mut copy = Cluster::with_puts(13);
    copy.log[12].0.term = Term(3);
    copy.delta(11, 13);
    cluster.store.objects().append(&mut copy.store.objects());
    assert_eq!([11, 12].map(caveats), [vec![], vec![Caveat::TwoHistories(Index(12))]]);
}

#[test]
fn timeline_without_data_is_a_restore_candidate() {
    let (cluster, ..) = two_snapshots();
    let parent = cluster.timeline().branch(cluster.place(5).1, 999_999_995, UnixMillis(20_000));
    let [restored, emptied, contested] = [2, 3, 4].map(|number| TimelineId { number, ..TIMELINE });
    let names = [
        Fact::Parent(parent).name_in(restored),
        emptied.marker(),
        Fact::Claim(Link::default()).name_in(contested),
    ];
    cluster.store.objects().extend(names.map(|name| (name, Bytes::new())));
    let catalog = Catalog::read(&cluster.store).now_or_never().unwrap().unwrap();
    assert!(catalog.candidates(Target::End).iter().map(|timeline| timeline.id.number).eq(1..=3));
    assert_eq!(catalog.safe_bump(Revision(5)), 3_000_000_000, "the third may have been bumped, too");
    cluster.store.objects().retain(|name, _| !name.ends_with(".delta") && !name.contains("_r8_"));
    assert!(cluster.reach(Target::End).contains("entries 3 to 5 is missing"), "the branch shows them");
}

#[test]
fn a_time_that_two_clocks_put_at_different_revisions_is_refused() {
    let (cluster, ..) = two_snapshots();
    let record = |fact: Fact| cluster.store.objects().insert(fact.name_in(TIMELINE), Bytes::new());
    let reach = || cluster.reach(Target::Time(UnixMillis(9_500)));
    let skew = |from, millis| Fact::Skew(ClockSkew { member: NodeId(2), from: Index(from), millis });
    record(skew(3, -3_000));
    assert!(reach().contains("between revision 9 and revision 12 "), "{}", reach());
    record(skew(9, 0));
    assert_eq!(reach(), "9");
    let time = UnixMillis(40_000);
    record(Fact::Step(ClockStep { member: NodeId(1), after: Index(14), number: 0, time, millis: 20_000 }));
    assert!(reach().contains("between revision 2 and revision 9 ") && reach().contains("has revision 9."));
}

#[test]
fn restore_by_time_fails_once_the_clock_records_are_full() {
    let (cluster, ..) = two_snapshots();
    for from in (20..).take(CLOCK_RECORDS_MAX).map(Index) {
        let skew = Fact::Skew(ClockSkew { member: NodeId(2), from, millis: 0 });
        cluster.store.objects().insert(skew.name_in(TIMELINE), Bytes::new());
    }
    assert!(cluster.reach(Target::Time(UnixMillis(9_500))).contains("right, that is revision 9."));
}

#[test]
fn child_timeline_with_a_fast_clock_is_a_candidate_from_its_branch() {
    let (cluster, ..) = two_snapshots();
    let parent = cluster.timeline();
    let child = TimelineId { number: 2, ..TIMELINE };
    let at = cluster.place(5).1;
    let time = UnixMillis(60_000);
    let add = |name: String| {
        cluster.store.objects().insert(name, Bytes::new());
        Catalog::read(&cluster.store).now_or_never().unwrap().unwrap()
    };
    let count = |catalog: Catalog| {
        [4_500, 9_500].map(|time| catalog.candidates(Target::Time(UnixMillis(time))).len())
    };
    add(Fact::Parent(parent.branch(at, 0, time)).name_in(child));
    let catalog =
        add(SnapshotName { timeline: child, at: Point { time, ..at }, ..parent.snapshots[0] }.to_string());
    let fallback = catalog.fallback(&catalog.timelines[1], Target::Revision(at.revision));
    assert_eq!(fallback, Some((&parent, Target::Index(at.index))));
    assert_eq!((count(catalog.clone()), count(catalog.listed_at(UnixMillis(20_000)))), ([1, 1], [1, 2]));
    let step = ClockStep { member: NodeId(1), after: Index(9), number: 0, time, millis: -52_000 };
    assert_eq!(count(add(Fact::Step(step).name_in(child))), [1, 2]);
}

#[test]
fn branch_point_is_the_earliest_that_any_member_was_restored_to() {
    let (cluster, ..) = two_snapshots();
    let mut about = About::default();
    for index in [10, 9, 11] {
        about.add(Fact::Parent(cluster.timeline().branch(cluster.place(index).1, 0, UnixMillis(0))));
    }
    assert_eq!(about.parent.unwrap().at.index, Index(9));
}

#[test]
fn lost_first_snapshot_is_distinguished_from_an_expired_one() {
    let (cluster, snapshots, _) = two_snapshots();
    let first = cluster.delta(2, 2);
    cluster.store.objects().extend(snapshots.iter().map(|name| (format!("{name}.verified"), Bytes::new())));
    let lost_without = |name: &String| {
        cluster.store.objects().remove(name);
        cluster.timeline().lost_snapshots().count()
    };
    assert_eq!([&snapshots[0], &first].map(lost_without), [1, 0]);
}

#[test]
fn parent_timeline_of_release_0_3_stays_the_parent_after_upgrade() {
    let (cluster, ..) = two_snapshots();
    let branch = cluster.timeline().branch(cluster.place(5).1, 0, UnixMillis(20_000));
    let is_parent_with = |fact: Fact| {
        cluster.store.objects().insert(fact.name_in(TIMELINE), Bytes::new());
        cluster.timeline().is_parent(TimelineId { number: 2, ..TIMELINE }, branch)
    };
    let facts = [Fact::parse("history_1").unwrap(), Fact::Claim(Link::default())];
    assert_eq!(facts.map(is_parent_with), [true, false]);
}

#[test]
fn a_chain_may_be_longer_than_a_page_of_the_listing() {
    let mut cluster = Cluster::with_puts(2);
    cluster.snapshot();
    cluster.put_until(PAGE_MAX as u64 + 10);
    (2..PAGE_MAX + 10).for_each(|after| drop(cluster.delta(after, after + 1)));
    assert_eq!(cluster.reach(Target::End), (PAGE_MAX + 10).to_string());
}

#[test]
fn tokens_stay_out_of_the_archive() {
    let mut cluster = Cluster::with_puts(1);
    cluster.apply(Command::Auth(Action::Authenticate { user: "root".into(), nonce: "secret".into() }));
    let name = cluster.delta(1, 2);
    let delta = Delta::decode(&cluster.delta_name(1, 2), &cluster.store.objects()[&name]).unwrap();
    assert_eq!(delta.entries, [Entry { term: Term(2), index: Index(2), payload: Payload::Empty }]);
}

#[test]
fn delta_name_round_trips_and_unknown_names_are_ignored() {
    let name = Cluster::with_puts(5).delta_name(2, 5);
    let text = name.to_string();
    assert!(text.starts_with("0001-c1/deltas/0000000/0000000005_2-"), "{text}");
    assert!(text.ends_with("_r5_19700101T000005.000Z_1.delta"), "{text}");
    assert_eq!(Object::parse(&text, 0), Some(Object::Delta(name)));
    let strangers =
        ["notes.txt", "timelines/1-c1", &text.replace("/0000000/", "/0000001/"), &format!("{text}#1")];
    let listing = strangers.map(|name| Listed { name: name.to_owned(), bytes: 1 });
    assert_eq!(Catalog::of(&listing), Catalog { unknown: 4, ..Catalog::default() });
}

proptest! {
    /// Checks that a restore fails without a panic on a delta with arbitrary contents. The checksums are valid, so the
    /// bytes reach the entry decoder, and whatever that accepts reaches the state machine.
    #[test]
    fn delta_with_arbitrary_bytes_fails_the_restore_without_a_panic(
        head in prop::sample::select(vec![&[][..], &[0xb8, 0x17, 3, 1]]),
        body in prop::collection::vec(prop_oneof![0..4u8, any::<u8>()], 1..24),
    ) {
        let mut cluster = Cluster::with_puts(2);
        cluster.snapshot();
        cluster.put_until(3);
        let name = cluster.delta_name(2, 3).to_string();
        let (magic, mut checksum) = framed::start(b"kondelt1");
        let mut bytes = magic.to_vec();
        for payload in [name.rsplit('/').next().unwrap().as_bytes(), &[head, &body].concat()] {
            bytes.extend(framed::frame(&mut checksum, |out| out.extend_from_slice(payload)));
        }
        bytes.extend(framed::end(checksum));
        for bytes in [bytes, body] {
            cluster.store.objects().insert(name.clone(), bytes.into());
            prop_assert!(cluster.restore(Target::End).is_err());
        }
    }

    #[test]
    fn mutated_delta_name_is_rejected_or_round_trips(at in 0..110usize, text in "[0-9a-f_/.r+-]{0,24}") {
        let mut name = Cluster::with_puts(2).delta_name(1, 2).to_string();
        name.insert_str(at.min(name.len()), &text);
        if let Some(Object::Delta(parsed)) = Object::parse(&name, 0) {
            prop_assert_eq!(parsed.to_string(), name);
        }
    }
}
