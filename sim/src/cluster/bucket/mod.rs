//! The simulated object store to which members write their continuous backup. It can be slow, unreachable or full, lose
//! responses, and corrupt the objects that it stores or returns.
//!
//! A call takes effect some time after it was made, even if the calling member has given up or crashed by then.

pub(crate) mod keys;
mod notes;

use std::{
    io,
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use kontiki::{
    archive::{Archive, ArchiveOptions, ArchiveStore, Call, Listed, MemStore, TimelineId, Upload},
    storage::MemBackend,
    table::Batch,
};
use tokio::sync::oneshot;

pub(crate) use self::notes::{BackupRecords, Record, WrongClock};
use super::{
    probe::{Event, Probe},
    truth::Truth,
};
use crate::{
    base::{
        lock::lock,
        rng::Rng,
        units::{Address, Micros},
    },
    drivers::host::Host,
};

/// The minimum and maximum one-way latency of a call to a healthy object store, in microseconds.
pub(crate) const USUAL_LATENCY: (Micros, Micros) = (200, 10_000);

/// How the names of the records begin with which an archive switches its key.
const KEY_SWITCHES: &str = "timelines/key_";

/// A kind of failure of the simulated object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OutageKind {
    Slow,
    /// The store is unreachable: calls fail with "connection refused" and have no effect.
    Away,
    /// Calls hang until the outage ends.
    Silent,
    /// The store is full: every attempt to add an object fails.
    Full,
    /// Some calls to the store fail at random, either before or after they have taken effect.
    Flaky,
    /// Some objects are stored with a flipped bit, or truncated.
    Damages,
    /// Some reads return an object with a flipped bit, or truncated, at most once per object. The stored object stays
    /// intact.
    Garbles,
}

/// The failures from which each outage is drawn. Corruption on write is listed twice, because few objects are written
/// during one outage.
const OUTAGE_KINDS: [OutageKind; 8] = {
    use OutageKind::*;
    [Slow, Away, Silent, Full, Flaky, Damages, Damages, Garbles]
};

struct Outage {
    kind: OutageKind,
    during: Range<Micros>,
    /// The only member that the outage affects, or `None` if it affects all members.
    member: Option<Address>,
}

impl Outage {
    /// Draws an outage for a cluster of `members` members. It ends by `calm_from`.
    fn draw(rng: &Rng, members: u32, calm_from: Micros) -> Self {
        let start = rng.below(calm_from);
        let end = calm_from.min(start + rng.log_between(1_000_000, 60_000_000));
        let member = if rng.chance(300_000) { Some(rng.between(1, members.into()) as Address) } else { None };
        Self { kind: *rng.pick(&OUTAGE_KINDS), during: start..end, member }
    }
}

#[derive(Default)]
struct Faults {
    outages: Vec<Outage>,
    /// The limit on the total size of all stored objects, in bytes. `None` means no limit.
    capacity: Option<usize>,
}

/// One cluster's handle to the simulated object store of the continuous backup. Clones share the objects.
#[derive(Clone)]
pub(crate) struct Bucket<H> {
    host: H,
    probe: Probe,
    rng: Rng,
    /// The stored objects. Accessing them directly bypasses the injected delays and failures.
    pub objects: MemStore,
    pub options: ArchiveOptions,
    /// If set, members whose address equals this one modulo 3 run without a continuous backup.
    without: Option<Address>,
    /// Whether members get keys. Those that `without` names then run with a backup, but without a key.
    pub is_encrypted: bool,
    faults: Arc<Mutex<Faults>>,
    notes: Arc<Mutex<BackupRecords>>,
    /// The number of the cluster that uses this handle, among the clusters that share the store. It indexes
    /// `BackupRecords::clusters`.
    pub cluster: usize,
}

impl<H: Host> Bucket<H> {
    /// Creates an empty object store without injected failures.
    pub fn new(host: H, probe: Probe, rng: Rng, options: ArchiveOptions) -> Self {
        let notes = Arc::new(Mutex::new(BackupRecords {
            clusters: vec![Record::default()],
            ..BackupRecords::default()
        }));
        Self {
            host,
            probe,
            rng,
            objects: MemStore::default(),
            options,
            without: None,
            is_encrypted: false,
            faults: Arc::default(),
            notes,
            cluster: 0,
        }
    }

    /// Creates an object store for a cluster of `members` members, with backup options and outages drawn from `seed`.
    /// All outages end by `calm_from`, the end of the fault phase.
    pub fn draw(host: H, probe: Probe, seed: u64, members: u32, calm_from: Micros) -> Self {
        let rng = Rng::of(seed, "archive");
        let mut options = ArchiveOptions::default();
        options.lag_max = Duration::from_millis(*rng.pick(&[500, 1_000, 2_000, 5_000]));
        options.snapshot_interval = Duration::from_secs(rng.log_between(2, 100));
        let retention_secs = if rng.chance(300_000) { 0 } else { rng.log_between(2, 60) };
        options.retention = Duration::from_secs(retention_secs);
        options.backlog_bytes_max =
            if rng.chance(250_000) { Some(rng.log_between(4 << 10, 256 << 10) as usize) } else { None };

        let mut without = None;
        if members > 1 && rng.chance(300_000) {
            without = Some(rng.between(1, members.into()) as Address);
        }
        let outage_count = *rng.pick(&[0, 1, 3, 6]);
        let outages = (0..outage_count).map(|_| Outage::draw(&rng, members, calm_from)).collect();
        if rng.chance(300_000) {
            options.wal_bytes_max = rng.log_between(1 << 10, 64 << 10);
        }
        let faults = Arc::new(Mutex::new(Faults { outages, capacity: None }));
        Self { without, faults, ..Self::new(host, probe, rng, options) }
    }

    /// Makes the members encrypt, with keys that rotate as members restart.
    pub fn encrypted(self) -> Self {
        Self { is_encrypted: true, ..self }
    }

    /// Registers another cluster with this object store, and returns that cluster's handle. `truth` is the reference
    /// record of the states that the cluster has gone through so far.
    pub fn for_cluster(&self, truth: Truth) -> Self {
        let clusters = &mut self.notes().clusters;
        clusters.push(Record { truth, ..Record::default() });
        Self { without: None, cluster: clusters.len() - 1, ..self.clone() }
    }

    /// Calls `act` with the backup oracles' record of the cluster that owns this handle.
    pub fn record<T>(&self, act: impl FnOnce(&mut Record) -> T) -> T {
        act(&mut self.notes().clusters[self.cluster])
    }

    /// Records that `member` may legitimately lack the WAL entries up to `index`, so that the oracles tolerate the
    /// resulting gap in the backup. `None` stands for the cluster's current applied index.
    pub fn allow_log_gap(&self, member: Address, index: Option<u64>) {
        self.record(|record| {
            let lost = record.lost.entry(member).or_default();
            *lost = index.unwrap_or(record.truth.applied()).max(*lost);
        });
    }

    /// Starts an outage of the object store that affects all members of all clusters, and lasts until the time `until`.
    pub fn begin_outage(&self, kind: OutageKind, until: Micros) {
        lock(&self.faults).outages.push(Outage { kind, during: self.host.now()..until, member: None });
    }

    pub fn set_capacity(&self, bytes: Option<usize>) {
        lock(&self.faults).capacity = bytes;
    }

    pub fn used_bytes(&self) -> usize {
        self.objects.objects().values().map(Bytes::len).sum()
    }

    /// Deletes the stored delta or snapshot `name` if `deletes` is set, and otherwise corrupts it.
    pub fn harm(&self, name: &str, deletes: bool) {
        let mut notes = self.notes();
        let mut objects = self.objects.objects();
        notes.harmed.extend(timeline_of(name));
        if let Some(bytes) = objects.remove(name)
            && !deletes
        {
            objects.insert(name.to_owned(), self.damage(&bytes));
            notes.damaged.insert(name.to_owned());
        }
    }

    /// Runs `read` while the object `name` is damaged, and then fixes the object. No member runs meanwhile. Returns
    /// `None` if the object is missing or empty.
    pub fn while_damaged<T>(&self, name: &str, read: impl FnOnce() -> T) -> Option<T> {
        let intact = self.objects.objects().get(name)?.clone();
        if intact.is_empty() {
            return None;
        }
        self.objects.objects().insert(name.to_owned(), self.damage(&intact));
        let result = read();
        self.objects.objects().insert(name.to_owned(), intact);
        Some(result)
    }

    /// Deletes all objects in the store, to simulate the loss of the whole archive.
    pub fn vanish(&self) {
        let notes = &mut *self.notes();
        notes.harmed.extend(std::mem::take(&mut notes.owners).into_keys());
        notes.damaged.clear();
        self.objects.objects().clear();
    }

    pub fn notes(&self) -> MutexGuard<'_, BackupRecords> {
        lock(&self.notes)
    }

    pub fn is_used_by(&self, member: Address) -> bool {
        self.without.is_none_or(|without| without % 3 != member % 3)
    }

    /// Returns the archive to start `member` with, or `None` if that member runs without a continuous backup.
    pub fn archive(&self, member: Address) -> Option<Archive> {
        let has_keys = self.is_encrypted && self.is_used_by(member);
        let must_encrypt = Arc::new(AtomicBool::new(has_keys));
        let store = Arc::new(Access { bucket: self.clone(), member, must_encrypt });
        let mut archive = Archive::new(store, self.options);
        if has_keys {
            let mut notes = self.notes();
            archive.keys = keys::after_starts(notes.starts_with_keys);
            notes.starts_with_keys += 1;
        }
        if self.is_encrypted || self.is_used_by(member) { Some(archive) } else { None }
    }

    /// Updates the cluster's reference record after a member's backend has written `batch` and reached the applied
    /// index `index`.
    pub fn note_applied(&self, tables: &MemBackend, batch: &Batch, index: u64) {
        self.record(|record| record.truth.take(tables, batch, index, self.host.now()));
    }

    /// Returns a copy of `bytes` that has one bit flipped or is truncated.
    fn damage(&self, bytes: &Bytes) -> Bytes {
        let mut bytes = bytes.to_vec();
        let at = self.rng.below(bytes.len() as u64) as usize;
        if self.rng.chance(300_000) {
            bytes.truncate(at);
        } else {
            bytes[at] ^= 1 << self.rng.below(8);
        }
        bytes.into()
    }
}

/// One member's client for the simulated object store. It injects the latency and the outages that affect that member.
#[derive(Clone)]
struct Access<H> {
    bucket: Bucket<H>,
    member: Address,
    /// Whether the member has a key, or has received a listing with a switch to one.
    must_encrypt: Arc<AtomicBool>,
}

/// Returns the timeline whose directory contains the object `name`.
fn timeline_of(name: &str) -> Option<TimelineId> {
    name.split('/').next()?.parse().ok()
}

fn expect_ready<T>(call: Call<'_, T>) -> io::Result<T> {
    futures_util::FutureExt::now_or_never(call).expect("a store in memory answers at once")
}

impl<H: Host> Access<H> {
    /// If an outage of the kind `kind` currently affects this member, returns the time at which it ends.
    fn outage_end(&self, kind: OutageKind) -> Option<Micros> {
        let now = self.bucket.host.now();
        for outage in &lock(&self.bucket.faults).outages {
            let affects_member = outage.member.is_none_or(|member| member == self.member);
            if affects_member && outage.kind == kind && outage.during.contains(&now) {
                return Some(outage.during.end);
            }
        }
        None
    }

    fn draws_outage_failure(&self, kind: OutageKind) -> bool {
        self.outage_end(kind).is_some() && self.bucket.rng.chance(300_000)
    }

    /// Draws the time at which a request or response that is sent now arrives, allowing for a slow or hanging store.
    fn draw_arrival_time(&self) -> Micros {
        let Bucket { host, rng, .. } = &self.bucket;
        let usual = host.now() + rng.between(USUAL_LATENCY.0, USUAL_LATENCY.1);
        let mut arrival = usual;
        if let Some(outage_end) = self.outage_end(OutageKind::Slow) {
            let delayed = usual + rng.log_between(50_000, 8_000_000);
            arrival = arrival.max(delayed.min(outage_end));
        }
        if let Some(outage_end) = self.outage_end(OutageKind::Silent) {
            arrival = arrival.max(outage_end);
        }
        arrival
    }

    fn call<T: Send + 'static>(
        &self,
        act: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Call<'static, T> {
        let this = self.clone();
        Box::pin(async move {
            let (reply, replied) = oneshot::channel();
            let host = this.bucket.host.clone();
            let store = this.clone();
            // A timer serves the call, so that it takes effect even if this future is dropped.
            host.at(this.draw_arrival_time(), Box::new(move || drop(reply.send(store.serve(act)))));
            let result = replied.await.unwrap_or_else(|_| Err(io::ErrorKind::ConnectionAborted.into()));
            host.sleep_until(this.draw_arrival_time()).await;
            result
        })
    }

    fn serve<T>(&self, act: impl FnOnce(&Self) -> io::Result<T>) -> io::Result<T> {
        if self.outage_end(OutageKind::Away).is_some() || self.draws_outage_failure(OutageKind::Flaky) {
            self.bucket.probe.count("archive: call refused");
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let result = act(self);
        if self.draws_outage_failure(OutageKind::Flaky) {
            self.bucket.probe.count("archive: answer lost");
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        result
    }

    /// Traces that an object is about to be added or removed, and records a violation if its timeline belongs to
    /// another cluster.
    fn record_change(&self, verb: &'static str, name: &str) {
        let bucket = &self.bucket;
        let member = self.member;
        let cluster = self.bucket.cluster;
        bucket.probe.fold(name.as_bytes());
        bucket
            .probe
            .event(|| Event::Fault { member, text: format!("archive: cluster {cluster} {verb} {name}") });

        let Some(timeline) = timeline_of(name) else { return };
        if name.contains("/about/claim_") {
            return;
        }
        let mut notes = bucket.notes();
        let owner = *notes.owners.entry(timeline).or_insert(cluster);
        if !notes.has_copies && notes.owners.values().any(|other| *other != cluster) {
            judge::judged!("archive/sealed");
        }
        if owner != cluster && !notes.has_copies {
            notes
                .violations
                .push(format!("archive/sealed: cluster {cluster} {verb} {name}, of cluster {owner}"));
        }
    }

    fn add(&self, name: String, mut bytes: Bytes) -> io::Result<()> {
        let bucket = &self.bucket;
        let capacity = lock(&bucket.faults).capacity;
        let overflows = capacity.is_some_and(|capacity| bucket.used_bytes() + bytes.len() > capacity);
        if overflows || self.outage_end(OutageKind::Full).is_some() {
            bucket.probe.count("archive: store full");
            return Err(io::ErrorKind::StorageFull.into());
        }
        if bucket.objects.objects().contains_key(&name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let damaged = !bytes.is_empty() && self.draws_outage_failure(OutageKind::Damages);
        self.record_change(if damaged { "wrote, damaged," } else { "wrote" }, &name);
        let mut notes = bucket.notes();
        if damaged {
            bucket.probe.count("archive: object damaged");
            bytes = bucket.damage(&bytes);
            notes.damaged.insert(name.clone());
        }
        if name.contains("/deltas/") {
            let is_first_contact =
                notes.clusters[bucket.cluster].seen.insert((self.member, timeline_of(&name)));
            notes.writers.insert(name.clone(), (self.member, !is_first_contact));
        }
        bucket.objects.objects().insert(name, bytes);
        Ok(())
    }

    /// Returns what a read of the object `name` yields: its `bytes`, or once for each object a damaged copy.
    fn maybe_garble(&self, name: String, bytes: Bytes) -> Bytes {
        if bytes.is_empty() || !self.draws_outage_failure(OutageKind::Garbles) {
            return bytes;
        }
        let is_first_time = self.bucket.notes().garbled.insert(name);
        if !is_first_time {
            return bytes;
        }
        self.bucket.probe.count("archive: read garbled");
        self.bucket.damage(&bytes)
    }
}

impl<H: Host> ArchiveStore for Access<H> {
    fn list<'a>(&'a self, dir: &'a str, after: &'a str, limit: usize) -> Call<'a, Vec<Listed>> {
        let dir = dir.to_owned();
        let after = after.to_owned();
        let listing = self.call(move |this| {
            let listed = expect_ready(this.bucket.objects.list(&dir, &after, limit))?;
            if listed.iter().any(|listed| listed.name.contains("/deltas/")) {
                this.bucket.record(|record| record.seen.insert((this.member, timeline_of(&dir))));
            }
            Ok(listed)
        });
        Box::pin(async move {
            let listed = listing.await?;
            if listed.iter().any(|listed| listed.name.starts_with(KEY_SWITCHES)) {
                self.must_encrypt.store(true, Relaxed);
            }
            Ok(listed)
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> Call<'a, Bytes> {
        let name = name.to_owned();
        self.call(move |this| {
            let bytes = expect_ready(this.bucket.objects.get(&name))?;
            Ok(this.maybe_garble(name, bytes))
        })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Call<'a, Bytes> {
        let name = name.to_owned();
        self.call(move |this| {
            let bytes = expect_ready(this.bucket.objects.get_range(&name, range))?;
            Ok(this.maybe_garble(name, bytes))
        })
    }

    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Call<'a, ()> {
        if self.must_encrypt.load(Relaxed) {
            judge::judged!("archive/encrypted");
        }
        if name.ends_with(".delta") && self.must_encrypt.load(Relaxed) {
            let violation = format!("archive/encrypted: member {} uploads {name} in plain", self.member);
            self.bucket.notes().violations.push(violation);
        }
        if name.starts_with(KEY_SWITCHES) {
            self.bucket.probe.count("archive: key switched");
        }
        let name = name.to_owned();
        self.call(move |this| this.add(name, bytes))
    }

    fn upload<'a>(&'a self, name: &'a str) -> Call<'a, Box<dyn Upload>> {
        let name = name.to_owned();
        self.call(move |this| {
            Ok(Box::new(Parts { access: this.clone(), name, bytes: Vec::new() }) as Box<dyn Upload>)
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> Call<'a, ()> {
        let name = name.to_owned();
        self.call(move |this| {
            if this.bucket.objects.objects().remove(&name).is_some() {
                this.record_change("removed", &name);
                let mut notes = this.bucket.notes();
                notes.removals += 1;
                let damaged = notes.damaged.remove(&name);
                this.bucket.probe.count(if name.contains("/about/") {
                    "archive: heartbeat replaced"
                } else if damaged {
                    "archive: damage removed"
                } else {
                    "archive: object expired"
                });
            }
            Ok(())
        })
    }
}

/// A multipart upload in progress. As with S3, data is sent in parts of a fixed size, regardless of the size of the
/// caller's writes.
struct Parts<H> {
    access: Access<H>,
    name: String,
    bytes: Vec<u8>,
}

impl<H: Host> Upload for Parts<H> {
    fn write(&mut self, chunk: Bytes) -> Call<'_, ()> {
        const PART_BYTES: usize = 64 << 10;
        let parts_before = self.bytes.len() / PART_BYTES;
        self.bytes.extend_from_slice(&chunk);
        if self.bytes.len() / PART_BYTES == parts_before {
            return Box::pin(std::future::ready(Ok(())));
        }
        self.access.call(|_| Ok(()))
    }

    fn finish(self: Box<Self>) -> Call<'static, ()> {
        let Self { access, name, bytes } = *self;
        access.call(move |this| {
            judge::judged!("archive/overwrite");
            if this.bucket.objects.objects().contains_key(&name) {
                this.bucket.notes().violations.push(format!("archive/overwrite: {name} was uploaded again"));
            }
            this.add(name, bytes.into())
        })
    }

    fn abort(self: Box<Self>) -> Call<'static, ()> {
        self.access.call(|_| Ok(()))
    }
}
