//! The store of the continuous backup. It may be slow, away or full, lose its answers, and damage what it stores or returns.
//!
//! A call takes effect some time after it was made, also if its member has given up or died by then.

mod notes;

use std::{
    io,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use kontiki::{
    archive::{Archive, ArchiveOptions, ArchiveStore, Call, Listed, MemStore, TimelineId, Upload},
    storage::MemBackend,
    table::Batch,
};
use tokio::sync::oneshot;

pub(crate) use self::notes::{Notes, Record, WrongClock};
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

/// What a call takes each way while the store is well, from and to.
pub(crate) const USUAL: (Micros, Micros) = (200, 10_000);

/// What is wrong with the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    Slow,
    /// Calls fail at once.
    Away,
    /// Calls get no answer until it is over.
    Silent,
    /// Nothing can be added.
    Full,
    /// Some calls fail, before or after they have taken effect.
    Flaky,
    /// Some objects are stored with a wrong byte, or cut short.
    Damages,
    /// Some are returned so, once.
    Garbles,
}

/// Damage counts twice: few objects are written during one outage.
const TROUBLES: [Trouble; 8] = {
    use Trouble::*;
    [Slow, Away, Silent, Full, Flaky, Damages, Damages, Garbles]
};

struct Outage {
    trouble: Trouble,
    during: Range<Micros>,
    /// The one member that it is for; None for all.
    member: Option<Address>,
}

#[derive(Default)]
struct Faults {
    outages: Vec<Outage>,
    /// How many bytes all objects may have together.
    capacity: Option<usize>,
}

/// The store of a run, as one cluster uses it. Clones share the objects.
#[derive(Clone)]
pub(crate) struct Bucket<H> {
    host: H,
    probe: Probe,
    rng: Rng,
    /// The objects, without any fault.
    pub objects: MemStore,
    pub options: ArchiveOptions,
    /// Every third member has no archive, if this is one of them.
    without: Option<Address>,
    faults: Arc<Mutex<Faults>>,
    notes: Arc<Mutex<Notes>>,
    /// The number of the cluster.
    pub cluster: usize,
}

impl<H: Host> Bucket<H> {
    /// An empty store without faults.
    pub fn new(host: H, probe: Probe, rng: Rng, options: ArchiveOptions) -> Self {
        let notes = Arc::new(Mutex::new(Notes { clusters: vec![Record::default()], ..Notes::default() }));
        let (objects, faults) = Default::default();
        Self { host, probe, rng, objects, options, without: None, faults, notes, cluster: 0 }
    }

    /// A store for `members`, with outages that end by `calm_from`.
    pub fn draw(host: H, probe: Probe, seed: u64, members: u32, calm_from: Micros) -> Self {
        let rng = Rng::of(seed, "archive");
        let mut options = ArchiveOptions::default();
        options.lag_max = Duration::from_millis(*rng.pick(&[500, 1_000, 2_000, 5_000]));
        options.snapshot_interval = Duration::from_secs(rng.log_between(2, 100));
        options.retention = Duration::from_secs(if rng.chance(300_000) { 0 } else { rng.log_between(2, 60) });
        options.backlog_bytes_max = rng.chance(250_000).then(|| rng.log_between(4 << 10, 256 << 10) as usize);
        let without = (members > 1 && rng.chance(300_000)).then(|| rng.between(1, members.into()) as Address);
        let outage = |_| {
            let from = rng.below(calm_from);
            let during = from..calm_from.min(from + rng.log_between(1_000_000, 60_000_000));
            let member = rng.chance(300_000).then(|| rng.between(1, members.into()) as Address);
            Outage { trouble: *rng.pick(&TROUBLES), during, member }
        };
        let outages = (0..*rng.pick(&[0, 1, 3, 6])).map(outage).collect();
        if rng.chance(300_000) {
            options.wal_bytes_max = rng.log_between(1 << 10, 64 << 10);
        }
        let faults = Arc::new(Mutex::new(Faults { outages, capacity: None }));
        Self { without, faults, ..Self::new(host, probe, rng, options) }
    }

    /// The same store for another cluster, whose history so far is `truth`.
    pub fn for_cluster(&self, truth: Truth) -> Self {
        let clusters = &mut self.notes().clusters;
        clusters.push(Record { truth, ..Record::default() });
        Self { without: None, cluster: clusters.len() - 1, ..self.clone() }
    }

    /// Reads or changes what is known of this cluster.
    pub fn record<T>(&self, act: impl FnOnce(&mut Record) -> T) -> T {
        act(&mut self.notes().clusters[self.cluster])
    }

    /// `member` has a reason to lack the entries up to `index`; with None, all that are applied so far.
    pub fn excuse_log(&self, member: Address, index: Option<u64>) {
        self.record(|record| {
            let lost = record.lost.entry(member).or_default();
            *lost = index.unwrap_or(record.truth.applied()).max(*lost);
        });
    }

    /// All members of all clusters have `trouble` from now on, `until` then.
    pub fn begin_outage(&self, trouble: Trouble, until: Micros) {
        lock(&self.faults).outages.push(Outage { trouble, during: self.host.now()..until, member: None });
    }

    pub fn set_capacity(&self, bytes: Option<usize>) {
        lock(&self.faults).capacity = bytes;
    }

    pub fn used_bytes(&self) -> usize {
        self.objects.objects().values().map(Bytes::len).sum()
    }

    /// Deletes or damages a stored delta or snapshot.
    pub fn harm(&self, name: &str, deletes: bool) {
        let (mut notes, mut objects) = (self.notes(), self.objects.objects());
        notes.harmed.extend(timeline_of(name));
        if let Some(bytes) = objects.remove(name).filter(|_| !deletes) {
            objects.insert(name.to_owned(), self.damage(&bytes));
            notes.damaged.insert(name.to_owned());
        }
    }

    /// Deletes all objects.
    pub fn vanish(&self) {
        let notes = &mut *self.notes();
        notes.harmed.extend(std::mem::take(&mut notes.owners).into_keys());
        notes.damaged.clear();
        self.objects.objects().clear();
    }

    pub fn notes(&self) -> MutexGuard<'_, Notes> {
        lock(&self.notes)
    }

    pub fn is_used_by(&self, member: Address) -> bool {
        self.without.is_none_or(|without| without % 3 != member % 3)
    }

    /// What the member at an address is started with.
    pub fn archive(&self, member: Address) -> Option<Archive> {
        let store = Arc::new(Access { bucket: self.clone(), member });
        self.is_used_by(member).then(|| Archive::new(store, self.options))
    }

    /// A member's tables have taken a batch that brings them to `index`.
    pub fn took(&self, tables: &MemBackend, batch: &Batch, index: u64) {
        self.record(|record| record.truth.take(tables, batch, index, self.host.now()));
    }

    /// A wrong byte, or a missing end.
    fn damage(&self, bytes: &Bytes) -> Bytes {
        let (mut bytes, at) = (bytes.to_vec(), self.rng.below(bytes.len() as u64) as usize);
        if self.rng.chance(300_000) {
            bytes.truncate(at);
        } else {
            bytes[at] ^= 1 << self.rng.below(8);
        }
        bytes.into()
    }
}

/// The store as one member reaches it.
#[derive(Clone)]
struct Access<H> {
    bucket: Bucket<H>,
    member: Address,
}

/// The timeline in whose directory `name` is.
fn timeline_of(name: &str) -> Option<TimelineId> {
    name.split('/').next()?.parse().ok()
}

fn at_once<T>(call: Call<'_, T>) -> io::Result<T> {
    futures_util::FutureExt::now_or_never(call).expect("a store in memory answers at once")
}

impl<H: Host> Access<H> {
    /// When a trouble ends that this member has now.
    fn has(&self, trouble: Trouble) -> Option<Micros> {
        let now = self.bucket.host.now();
        let hits = |outage: &&Outage| outage.member.is_none_or(|member| member == self.member);
        lock(&self.bucket.faults)
            .outages
            .iter()
            .filter(hits)
            .find(|outage| outage.trouble == trouble && outage.during.contains(&now))
            .map(|outage| outage.during.end)
    }

    fn strikes(&self, trouble: Trouble) -> bool {
        self.has(trouble).is_some() && self.bucket.rng.chance(300_000)
    }

    /// When something that sets out now arrives.
    fn arrival(&self) -> Micros {
        let Bucket { host, rng, .. } = &self.bucket;
        let usual = host.now() + rng.between(USUAL.0, USUAL.1);
        let slow = self.has(Trouble::Slow).map(|end| end.min(usual + rng.log_between(50_000, 8_000_000)));
        slow.into_iter().chain(self.has(Trouble::Silent)).fold(usual, Micros::max)
    }

    fn call<T: Send + 'static>(
        &self,
        act: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Call<'static, T> {
        let this = self.clone();
        Box::pin(async move {
            let (reply, done) = oneshot::channel();
            let (host, there) = (this.bucket.host.clone(), this.clone());
            host.at(this.arrival(), Box::new(move || drop(reply.send(there.serve(act)))));
            let done = done.await.unwrap_or_else(|_| Err(io::ErrorKind::ConnectionAborted.into()));
            host.sleep_until(this.arrival()).await;
            done
        })
    }

    fn serve<T>(&self, act: impl FnOnce(&Self) -> io::Result<T>) -> io::Result<T> {
        if self.has(Trouble::Away).is_some() || self.strikes(Trouble::Flaky) {
            self.bucket.probe.count("archive: call refused");
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let done = act(self);
        if self.strikes(Trouble::Flaky) {
            self.bucket.probe.count("archive: answer lost");
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        done
    }

    /// Notes that an object is about to be added or removed.
    fn change(&self, verb: &'static str, name: &str) {
        let (bucket, member, cluster) = (&self.bucket, self.member, self.bucket.cluster);
        bucket.probe.fold(name.as_bytes());
        bucket
            .probe
            .event(|| Event::Fault { member, text: format!("archive: cluster {cluster} {verb} {name}") });
        let Some(timeline) = timeline_of(name).filter(|_| !name.contains("/about/claim_")) else { return };
        let mut notes = bucket.notes();
        let owner = *notes.owners.entry(timeline).or_insert(cluster);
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
        if overflows || self.has(Trouble::Full).is_some() {
            bucket.probe.count("archive: store full");
            return Err(io::ErrorKind::StorageFull.into());
        }
        if bucket.objects.objects().contains_key(&name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let damaged = !bytes.is_empty() && self.strikes(Trouble::Damages);
        self.change(if damaged { "wrote, damaged," } else { "wrote" }, &name);
        let mut notes = bucket.notes();
        if damaged {
            bucket.probe.count("archive: object damaged");
            bytes = bucket.damage(&bytes);
            notes.damaged.insert(name.clone());
        }
        if name.ends_with(".delta") {
            let informed = !notes.clusters[bucket.cluster].seen.insert((self.member, timeline_of(&name)));
            notes.writers.insert(name.clone(), (self.member, informed));
        }
        bucket.objects.objects().insert(name, bytes);
        Ok(())
    }

    fn returned(&self, name: String, bytes: Bytes) -> Bytes {
        if bytes.is_empty() || !self.strikes(Trouble::Garbles) || !self.bucket.notes().garbled.insert(name) {
            return bytes;
        }
        self.bucket.probe.count("archive: read garbled");
        self.bucket.damage(&bytes)
    }
}

impl<H: Host> ArchiveStore for Access<H> {
    fn list<'a>(&'a self, dir: &'a str, after: &'a str, limit: usize) -> Call<'a, Vec<Listed>> {
        let (dir, after) = (dir.to_owned(), after.to_owned());
        self.call(move |this| {
            let listed = at_once(this.bucket.objects.list(&dir, &after, limit))?;
            if listed.iter().any(|listed| listed.name.ends_with(".delta")) {
                this.bucket.record(|record| record.seen.insert((this.member, timeline_of(&dir))));
            }
            Ok(listed)
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> Call<'a, Bytes> {
        let name = name.to_owned();
        self.call(move |this| at_once(this.bucket.objects.get(&name)).map(|bytes| this.returned(name, bytes)))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Call<'a, Bytes> {
        let name = name.to_owned();
        self.call(move |this| {
            at_once(this.bucket.objects.get_range(&name, range)).map(|bytes| this.returned(name, bytes))
        })
    }

    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Call<'a, ()> {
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
                this.change("removed", &name);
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

/// An upload. As with S3, it is sent in parts, whatever pieces it is given.
struct Parts<H> {
    access: Access<H>,
    name: String,
    bytes: Vec<u8>,
}

impl<H: Host> Upload for Parts<H> {
    fn write(&mut self, piece: Bytes) -> Call<'_, ()> {
        const PART_BYTES: usize = 64 << 10;
        let parts = self.bytes.len() / PART_BYTES;
        self.bytes.extend_from_slice(&piece);
        if self.bytes.len() / PART_BYTES == parts {
            return Box::pin(std::future::ready(Ok(())));
        }
        self.access.call(|_| Ok(()))
    }

    fn finish(self: Box<Self>) -> Call<'static, ()> {
        let Self { access, name, bytes } = *self;
        access.call(move |this| {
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
