//! The store of the continuous backup. It may be slow, away or full, lose its answers, and damage what it stores or returns.
//!
//! A call takes effect some time after it was made, also if its member has given up or died by then.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use kontiki::{
    archive::{Archive, ArchiveOptions, ArchiveStore, Call, Listed, MemStore, Upload},
    storage::MemBackend,
    table::Batch,
};
use tokio::sync::oneshot;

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
enum Trouble {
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

/// What the oracles ask about.
#[derive(Default)]
pub(crate) struct Notes {
    pub truth: Truth,
    /// The objects that were stored damaged.
    pub damaged: BTreeSet<String>,
    garbled: BTreeSet<String>,
    /// How often something was removed.
    pub removals: u64,
    /// Up to which index each member may lack entries in its log.
    pub lost: BTreeMap<Address, u64>,
    /// Who wrote each delta, and whether it had seen any of its timeline before.
    pub writers: BTreeMap<String, (Address, bool)>,
    seen: BTreeSet<(Address, String)>,
    /// The timelines that members of a restored cluster must leave alone.
    pub sealed: BTreeSet<String>,
    pub violations: Vec<String>,
}

/// The store of a run. Clones are the same one.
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
    outages: Arc<Vec<Outage>>,
    notes: Arc<Mutex<Notes>>,
    /// Whether its users are a restored cluster.
    restored: bool,
}

impl<H: Host> Bucket<H> {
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
        let outages = Arc::new((0..*rng.pick(&[0, 1, 3, 6])).map(outage).collect());
        let (objects, notes) = (MemStore::default(), Arc::default());
        Self { host, probe, rng, objects, options, without, outages, notes, restored: false }
    }

    /// The same store for a cluster that was restored from it.
    pub fn for_restored(&self) -> Self {
        Self { without: None, restored: true, ..self.clone() }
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
        if !self.restored {
            self.notes().truth.take(tables, batch, index, self.host.now());
        }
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

fn timeline_of(name: &str) -> &str {
    name.strip_prefix("timelines/").unwrap_or_else(|| name.split('/').next().unwrap_or_default())
}

fn at_once<T>(call: Call<'_, T>) -> io::Result<T> {
    futures_util::FutureExt::now_or_never(call).expect("a store in memory answers at once")
}

impl<H: Host> Access<H> {
    /// When a trouble ends that this member has now.
    fn has(&self, trouble: Trouble) -> Option<Micros> {
        let now = self.bucket.host.now();
        let hits = |outage: &&Outage| outage.member.is_none_or(|member| member == self.member);
        let mut outages = self.bucket.outages.iter().filter(hits);
        outages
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
        let (bucket, member) = (&self.bucket, self.member);
        bucket.probe.fold(name.as_bytes());
        bucket.probe.event(|| Event::Fault { member, text: format!("archive: {verb} {name}") });
        let mut notes = bucket.notes();
        if bucket.restored && notes.sealed.contains(timeline_of(name)) {
            notes
                .violations
                .push(format!("archive/sealed: member {member} of a restored cluster {verb} {name}"));
        }
    }

    fn add(&self, name: String, mut bytes: Bytes) -> io::Result<()> {
        let bucket = &self.bucket;
        if self.has(Trouble::Full).is_some() {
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
            let informed = !notes.seen.insert((self.member, timeline_of(&name).to_owned()));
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
                this.bucket.notes().seen.insert((this.member, timeline_of(&dir).to_owned()));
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
                this.bucket.probe.count(if damaged {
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
