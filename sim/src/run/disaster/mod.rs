//! Worlds beyond the tolerance: each fault hits a drawn number of members, up to all, and nothing is held back to keep a
//! majority. Such a cluster may stop, so the usual oracles do not apply. These rules do:
//!
//! | rule | fails if |
//! |---|---|
//! | `disaster/contents` | what a member serves is not the result of any sequence of the writes |
//! | `disaster/copy` | a member serves without a write that it has served from the same disk before |
//! | `disaster/durable` | a read lacks an acknowledged write, although no disk was lost, and each lost end of a log was noticed |
//! | `disaster/amnesia` | a member has said that it lost acknowledged entries, and takes part again without a repair |
//! | `disaster/removed` | a member exits as removed, and no operator has asked for that; not after a lost disk or a split |
//! | `disaster/available` | all members are started, a majority has lost nothing, and no write succeeds |
//! | `disaster/pause` | writes stop for damage that no request has met, while a majority of the disks works |
//! | `disaster/splice` | a forced member serves a write that the others have made without it |
//! | `disaster/split` | removed members have bootstrapped again, and keep running beside their old cluster |

mod contents;
mod force;
mod removal;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use bytes::Bytes;
use futures_util::future::join_all;
use kontiki::{
    server::api::MemberApi as _,
    storage::{MemBackend, MemDisk},
    wire::etcdserverpb as pb,
};

use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::Excuse,
    clients::client::Client,
    cluster::{
        flaw::Flaw,
        probe::Event,
        world::{DATA, End, World},
    },
    drivers::host::Host,
    history::{Op, Outcome, Reply},
    plan::{Extra, Plan},
};

const SECOND: Micros = 1_000_000;
const ROUNDS: u32 = 5;

/// How long a cluster that can serve may take to do so. A damaged member may wait half a minute for the others.
const SERVES_WITHIN: Micros = 90 * SECOND;

/// The longest that members stay down: longer than any timeout of the server's repair.
const OUTAGE_MAX: Micros = 70 * SECOND;

/// How long writes may pause in a cluster that has a working majority.
const PAUSE_MAX: Micros = 20 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// A bit of the WAL flips while the member runs, and has applied all of it.
    AppliedLogRots,
    /// A bit of the WAL flips while the member is down, anywhere up to the last byte.
    LogRots,
    /// The disk has dropped the last bytes of the WAL, which it had synced.
    LogLosesItsEnd,
    TablesRot,
    /// The member starts on an empty disk, with the flags that it had.
    DiskIsLost,
    /// The operator forces a new cluster, leaves the flag on that process, and adds the other members anew.
    Forced,
    /// The operator restores the member from an earlier backup, with the cluster's first flags.
    Restored,
}

const FAULTS: [Fault; 7] = [
    Fault::AppliedLogRots,
    Fault::LogRots,
    Fault::LogLosesItsEnd,
    Fault::TablesRot,
    Fault::DiskIsLost,
    Fault::Forced,
    Fault::Restored,
];

type Keys = BTreeSet<Bytes>;

struct Disaster<'w, H: Host> {
    /// The world that gets the verdict. It has no members.
    judged: &'w World<H>,
    world: World<H>,
    client: Client<H>,
    rng: Rng,
    /// Draws how a cluster is forced.
    force_rng: Rng,
    writes: u64,
    backup: Option<MemBackend>,
    /// None once a disk was lost, or the cluster was split.
    acknowledged: Option<Keys>,
    /// What each member has served from its disk.
    held: BTreeMap<Address, Keys>,
    /// The members that may need others to get their data back.
    hurt: BTreeSet<Address>,
    /// The member that has `--force-new-cluster`.
    forced: Option<Address>,
    /// Whether the operator has restarted that member with the flag, which removes all others again.
    is_split: bool,
    /// The members that had exited as removed before the cluster was last forced, and were not added since.
    removed: BTreeSet<Address>,
    /// The members that have lost the end of their log, and may not know.
    unaware: BTreeSet<Address>,
    /// Whether such a member may have voted. Nothing keeps a write safe then.
    is_forgetful: bool,
    /// Whether a disk was ever lost, or the cluster split.
    may_have_forked: bool,
}

/// Takes the place of the plan's faults and clients.
pub(super) async fn run<H: Host>(judged: &World<H>, plan: &Plan) {
    let rng = Rng::of(plan.seed, "disaster");
    let is_any = judged.has(Extra::VariedFaults) && rng.chance(300_000);
    let world =
        judged.unobserved(if is_any { rng.between(2, 7) as u32 } else { *rng.pick(&[1, 3, 3, 3, 3, 5]) });
    let faults: Vec<Fault> = (0..rng.between(1, 3)).map(|_| *rng.pick(&FAULTS)).collect();
    let mut disaster = Disaster {
        judged,
        client: Client::new(world.clone(), Op::OPERATOR, SECOND),
        world: world.clone(),
        rng,
        force_rng: Rng::of(plan.seed, "disaster: force"),
        writes: 0,
        backup: None,
        acknowledged: Some(Keys::new()),
        held: BTreeMap::new(),
        hurt: BTreeSet::new(),
        forced: None,
        is_split: false,
        removed: BTreeSet::new(),
        unaware: BTreeSet::new(),
        is_forgetful: false,
        may_have_forked: false,
    };
    if let Err(violation) = disaster.rounds(&faults).await {
        judged.fail(violation);
    }
    // A forced member removes the others without a call, so `disaster/removed` takes the place of this rule.
    let applies = |failure: &String| !failure.ends_with("stopped as removed, and nobody had removed it");
    world.take_failures().into_iter().filter(applies).for_each(|failure| judged.fail(failure));
    world.end();
}

/// How many bytes of `segment` were synced before its last batch, if the member's end mark says so.
fn marked(disk: &MemDisk, segment: &Path) -> Option<u64> {
    let mark = disk.contents(&Path::new(DATA).join("member/kontiki-wal-end")).ok()?;
    let name = segment.file_name()?.to_str()?;
    let durable = |extent: &[u8]| {
        let number = |at: usize| Some(u64::from_be_bytes(extent.get(at..at + 8)?.try_into().ok()?));
        let is_intact = extent.get(16..)? == crc32c::crc32c(&extent[..16]).to_be_bytes();
        number(8)
            .filter(|_| is_intact && number(0).is_some_and(|seq| name.starts_with(&format!("{seq:016x}"))))
    };
    durable(mark.get(20..40)?).and(durable(mark.get(..20)?))
}

impl<H: Host> Disaster<'_, H> {
    async fn rounds(&mut self, faults: &[Fault]) -> Result<(), String> {
        self.recover().await?;
        for _ in 0..ROUNDS {
            if let Some(member) =
                self.read().await?.first().filter(|_| self.backup.is_none() || self.rng.chance(300_000))
            {
                self.backup = self.world.backup(*member);
                self.work(SECOND).await?;
            }
            self.stop_some().await;
            self.work(0).await?;
            self.inject(*self.rng.pick(faults)).await?;
            self.work(self.rng.between(SECOND, 8 * SECOND)).await?;
            self.unaware.retain(|member| !self.world.take_noticed_loss(*member));
            self.is_forgetful |= !self.unaware.is_empty();
            self.world.allow_fork(self.is_forgetful || self.may_have_forked);
            self.stop_some().await;
            self.some().into_iter().for_each(|member| self.start(member));
            self.work(self.rng.log_between(SECOND, OUTAGE_MAX)).await?;
            if !self.recover().await? {
                return Ok(());
            }
        }
        self.revive_removed().await
    }

    /// Whether a detail of a fault is not the usual one this time.
    fn varies(&self) -> bool {
        self.judged.has(Extra::VariedFaults) && self.rng.chance(400_000)
    }

    /// One member or more, up to all.
    fn some(&self) -> Vec<Address> {
        let mut members = self.world.addresses();
        let all = members.len() as u64;
        members.rotate_left(self.rng.below(all) as usize);
        if self.varies() {
            members.sort_by_cached_key(|_| self.rng.bits());
        }
        members.truncate(self.rng.log_between(1, all) as usize);
        members
    }

    fn note(&self, member: Address, text: String) {
        self.judged.probe.fold(text.as_bytes());
        self.judged.probe.event(|| Event::Fault { member, text });
    }

    /// The operator starts a member, and may forget to remove its `--force-new-cluster`.
    fn start(&mut self, member: Address) {
        if self.world.runs(member) {
            return;
        }
        if self.forced == Some(member) && self.varies() {
            self.note(member, "it restarts with --force-new-cluster".into());
            self.judged.probe.count("disaster: restart with the flag");
            let is_hurt = self.hurt.contains(&member);
            if Excuse::ForcedAgain.applies(is_hurt || self.world.addresses().len() > 1) {
                self.is_split = true;
                self.forget_acknowledged();
            }
            if is_hurt {
                self.held.remove(&member);
            }
        } else {
            self.forced.take_if(|forced| *forced == member);
            self.world.set_forced(member, false);
        }
        self.world.start(member);
    }

    /// From now on there may be two histories, and a member of either may refuse to run.
    fn forget_acknowledged(&mut self) {
        (self.acknowledged, self.may_have_forked) = (None, true);
        self.world.allow_fork(true);
        self.world.addresses().into_iter().for_each(|member| self.world.allow_exits(member));
    }

    async fn stop(&self, member: Address) {
        match self.rng.below(3) {
            0 => self.world.stop(member, SECOND).await,
            1 => self.world.crash(member, End::Kill),
            _ => self.world.crash(member, End::Power),
        }
    }

    async fn stop_some(&self) {
        if self.rng.chance(600_000) {
            for member in self.some() {
                self.stop(member).await;
            }
        }
    }

    async fn inject(&mut self, fault: Fault) -> Result<(), String> {
        let (world, options) = (self.world.clone(), self.world.integrity());
        let (mut members, mut is_cold) = (self.some(), false);
        match fault {
            Fault::Forced => return self.force(members[0]).await,
            Fault::AppliedLogRots => {
                let serving = self.read().await?;
                members.retain(|member| serving.contains(member));
            }
            Fault::TablesRot => is_cold = self.freeze_minority().await?,
            Fault::LogRots | Fault::LogLosesItsEnd | Fault::DiskIsLost | Fault::Restored => {
                for member in &members {
                    self.stop(*member).await;
                }
            }
        }
        let is_checked = options.repair && !options.check_interval.is_zero();
        for member in members {
            self.note(member, format!("{fault:?}"));
            self.judged.probe.count("disaster: fault");
            self.hurt.extend((fault != Fault::AppliedLogRots || !is_checked).then_some(member));
            match fault {
                Fault::AppliedLogRots | Fault::LogRots | Fault::LogLosesItsEnd => {
                    self.damage_log(member, fault)
                }
                Fault::TablesRot => world.set_flaw(member, Some(Flaw::Unreadable)),
                Fault::DiskIsLost | Fault::Forced | Fault::Restored => {
                    world.lose_disk(member);
                    if let Some(backup) = self.backup.as_ref().filter(|_| fault == Fault::Restored) {
                        let restored = world.restore_member(member, 1..=world.knobs.members, backup, 0);
                        restored.map_err(|fault| format!("disaster/restore: {fault}"))?;
                    }
                    self.held.remove(&member);
                    self.forget_acknowledged();
                }
            }
            world.excuse_from_starting(member);
            self.start(member);
        }
        if fault == Fault::AppliedLogRots {
            self.work(2 * options.check_interval.as_micros() as Micros + 5 * SECOND).await?;
        }
        if is_cold {
            self.keep_writing().await?;
        }
        Ok(())
    }

    /// May freeze the disks of a minority, if all of three or more members serve. Returns whether they all do.
    async fn freeze_minority(&mut self) -> Result<bool, String> {
        let all = self.world.addresses().len();
        let is_whole = all > 2 && !self.is_split && self.read().await?.len() == all;
        for member in
            self.some().into_iter().take((all - 1) / 2).filter(|_| is_whole && self.rng.chance(700_000))
        {
            self.note(member, "its disk freezes".into());
            self.judged.probe.count("disaster: disk frozen");
            self.world.pace(member).inspect(|pace| pace.stall(self.world.host.now() + 2 * PAUSE_MAX));
        }
        Ok(is_whole)
    }

    /// Writes until the disks have thawed.
    async fn keep_writing(&mut self) -> Result<(), String> {
        let began = self.world.host.now();
        let mut written = began;
        while self.world.host.now() < began + 2 * PAUSE_MAX {
            self.world.host.sleep(SECOND / 2).await;
            if self.write().await {
                written = self.world.host.now();
            } else if self.world.host.now() > written + PAUSE_MAX {
                return Err("disaster/pause: no write succeeds, for damage that no request has met".into());
            }
        }
        Ok(())
    }

    fn damage_log(&mut self, member: Address, fault: Fault) {
        let disk: MemDisk = self.world.disk(member).unwrap_or_default();
        let mut files = self.world.files(member).into_iter();
        let Some(tail) = files.rfind(|path| path.extension().is_some_and(|kind| kind == "wal")) else {
            return;
        };
        let bytes = disk.contents(&tail).unwrap_or_default();
        let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else { return };
        let vouched = disk.vouched(&tail).unwrap_or(0);
        let from = match fault {
            Fault::AppliedLogRots => self.rng.below(vouched) as usize,
            _ => last + 1 - self.rng.log_between(1, last as u64) as usize,
        };
        let masks = match fault {
            Fault::LogLosesItsEnd => bytes[from..=last].to_vec(),
            _ if self.varies() => {
                let length = self.rng.log_between(1, 512).min(vouched.saturating_sub(from as u64).max(1));
                (0..length).map(|_| self.rng.between(1, 255) as u8).collect()
            }
            _ => vec![1 << self.rng.below(8)],
        };
        for (at, mask) in (from as u64..).zip(masks) {
            disk.rot(&tail, at, mask).expect("the segment has that byte");
        }
        let changed = from + bytes[from..].iter().take_while(|byte| **byte == 0).count();
        let is_marked = marked(&disk, &tail).is_some_and(|durable| (changed as u64) < durable);
        if !is_marked && (fault == Fault::LogLosesItsEnd || from as u64 >= vouched) {
            // What it has noticed so far was another loss.
            self.world.take_noticed_loss(member);
            self.unaware.insert(member);
            self.world.allow_fork(true);
        }
    }

    /// Transfers may fail again and again, so availability by `until` is demanded only of a network without faults.
    fn end_network_faults_before(&self, until: Micros) {
        if self.world.host.now() + SERVES_WITHIN / 2 > until {
            self.world.net.heal(self.world.net.usual());
        }
    }

    /// Whether a majority has lost nothing. A split may leave either side as the whole cluster.
    fn has_majority(&self) -> bool {
        self.hurt.is_empty() || !self.is_split && 2 * self.hurt.len() < self.world.addresses().len()
    }

    /// Starts all members. Returns whether the cluster serves; it has to if a majority has lost nothing.
    async fn recover(&mut self) -> Result<bool, String> {
        let members = self.world.addresses();
        let must = self.has_majority();
        let until = self.world.host.now() + if must { SERVES_WITHIN } else { 10 * SECOND };
        while self.world.host.now() < until {
            if must {
                self.end_network_faults_before(until);
            }
            members.iter().for_each(|member| self.start(*member));
            self.world.host.sleep(SECOND).await;
            if self.write().await {
                self.work(5 * SECOND).await?;
                return Ok(true);
            }
        }
        self.judged.probe.count("disaster: cluster stopped");
        if self.has_majority() && !self.is_forgetful {
            return Err(format!(
                "disaster/available: no write succeeds; only {:?} have lost data",
                self.hurt
            ));
        }
        Excuse::NoQuorum.count();
        self.read().await.map(|_| false)
    }

    /// Writes and reads for a while, and at least once.
    async fn work(&mut self, span: Micros) -> Result<(), String> {
        let until = self.world.host.now() + span;
        loop {
            for _ in 0..self.rng.log_between(1, 8) {
                if !self.write().await {
                    break;
                }
            }
            self.read().await?;
            if self.world.host.now() >= until {
                return Ok(());
            }
            self.world.host.sleep(span / 4).await;
        }
    }

    async fn write(&mut self) -> bool {
        let mut up = self.world.addresses();
        up.retain(|member| {
            self.world.handle(*member).is_some_and(|handle| handle.leader().borrow().is_some())
        });
        if up.is_empty() {
            return false;
        }
        self.writes += 1;
        let key = contents::key(self.writes);
        let member = *self.rng.pick(&up);
        let outcome = if self.judged.has(Extra::Overwrites) {
            self.client.call(member, contents::write(self.writes)).await
        } else {
            self.client.call(member, pb::PutRequest { key: key.clone(), ..Default::default() }).await
        };
        let done = matches!(outcome, Outcome::Ok(_));
        if let Some(acknowledged) = self.acknowledged.as_mut().filter(|_| done) {
            acknowledged.insert(key);
        }
        done
    }

    /// Judges all members, and returns those that serve a linearizable read.
    async fn read(&mut self) -> Result<Vec<Address>, String> {
        let (members, mut serving) = (self.world.addresses(), Vec::new());
        let all = pb::RangeRequest { key: "k".into(), range_end: "z".into(), ..Default::default() };
        let outcomes = join_all(members.iter().map(|member| self.client.call(*member, all.clone()))).await;
        for (member, outcome) in members.into_iter().zip(outcomes) {
            if !self.world.living().contains(&member)
                && !self.removed.contains(&member)
                && !Excuse::LostDisk.applies(self.acknowledged.is_none())
            {
                return Err(format!("disaster/removed: member {member} has exited as removed"));
            }
            if self.world.owes_repair(member) && self.world.handle(member).is_some() {
                return Err(format!("disaster/amnesia: member {member} takes part without a repair"));
            }
            let Outcome::Ok(Reply::Range(found)) = outcome else { continue };
            let kvs: Vec<_> = found.kvs.iter().filter_map(|kv| kv.decode_kv().ok()).collect();
            if self.judged.has(Extra::Overwrites)
                && let Some(wrong) =
                    contents::misfit(&kvs, found.header.unwrap_or_default().revision, self.writes)
            {
                return Err(format!("disaster/contents: member {member} serves {wrong}"));
            }
            let keys: Keys = kvs.into_iter().map(|kv| kv.key).filter(|key| key.starts_with(b"k")).collect();
            let is_judged = !self.is_forgetful && self.unaware.is_empty();
            for (rule, due) in [("copy", self.held.get(&member)), ("durable", self.acknowledged.as_ref())] {
                if let Some(key) = due.filter(|_| is_judged).and_then(|due| due.difference(&keys).next()) {
                    return Err(format!("disaster/{rule}: member {member} serves without {key:?}"));
                }
            }
            if !Excuse::UnnoticedLoss.applies(!is_judged) {
                self.judged.probe.count("disaster: read judged");
                Excuse::LostDisk.applies(self.acknowledged.is_none());
            }
            self.held.insert(member, keys);
            serving.push(member);
        }
        Ok(serving)
    }
}
