//! Disaster runs (`ScenarioOption::Disaster`), whose faults exceed what the cluster can tolerate. Each fault hits a
//! random number of members, up to all, and none is withheld to preserve a majority. Such a cluster may stop, so the
//! usual oracles do not apply. These rules are checked instead:
//!
//! | rule | fails if |
//! |---|---|
//! | `disaster/contents` | the data that a member serves are not the result of any sequence of the writes |
//! | `disaster/copy` | a member serves without a write that it has served from the same disk before |
//! | `disaster/durable` | a read lacks an acknowledged write, although no disk was lost, and each truncated WAL was noticed |
//! | `disaster/amnesia` | a member has reported that it lost acknowledged entries, and rejoins without a repair |
//! | `disaster/removed` | a member exits as removed although no operator removed it, except after a lost disk or a split |
//! | `disaster/available` | all members are started, a majority has lost nothing, and no write succeeds |
//! | `disaster/pause` | writes stop because of damage that no request has touched, while a majority of the disks works |
//! | `disaster/splice` | a member started with `--force-new-cluster` serves a write that the others made without it |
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
    check::Exemption,
    clients::client::Client,
    cluster::{
        flaw::Flaw,
        probe::Event,
        simulated::{DATA, End, SimCluster},
    },
    drivers::host::Host,
    history::{Op, Outcome, Reply},
    plan::{Plan, ScenarioOption},
};

const SECOND: Micros = 1_000_000;

/// The number of faults in a disaster, each with its recovery.
const ROUNDS: u64 = 5;

/// The maximum number of faults in a short disaster. After more, most clusters have stopped or have a damaged member,
/// so that the removal of members at the end is left out.
const SHORT_ROUNDS_MAX: u64 = 2;

/// How long a cluster that is able to recover may take to serve again. It allows for a damaged member that waits half a
/// minute for the others.
const SERVES_WITHIN: Micros = 90 * SECOND;

/// The maximum time for which members are left down. It exceeds every timeout of the server's self-repair.
const OUTAGE_MAX: Micros = 70 * SECOND;

/// The longest allowed time without a successful write, in a cluster with a working majority.
const PAUSE_MAX: Micros = 20 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Bits flip in an already applied part of a member's WAL, while the member is running.
    AppliedLogRots,
    /// Bits flip anywhere in the last segment of a member's WAL, up to its last byte, while the member is down.
    LogRots,
    /// A member's disk loses the last bytes of the WAL, although they were synced.
    LogLosesItsEnd,
    TablesRot,
    /// A member restarts on an empty disk, with its flags unchanged.
    DiskIsLost,
    /// The operator starts a member with `--force-new-cluster`, leaves the flag set on that process, and adds the other
    /// members again with empty disks.
    Forced,
    /// The operator restores a member from an earlier backup, with the cluster's initial flags.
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
    /// The run's top-level `SimCluster`, which has the scenario options and collects the violations. The members run in
    /// `cluster` instead.
    outer: &'w SimCluster<H>,
    cluster: SimCluster<H>,
    client: Client<H>,
    rng: Rng,
    /// A separate random generator for the choices around `--force-new-cluster`.
    force_rng: Rng,
    writes: u64,
    backup: Option<MemBackend>,
    /// The keys of all acknowledged writes, which every read must include. `None` once a disk was lost or the cluster
    /// was split, since writes may then be lost.
    acknowledged: Option<Keys>,
    /// For each member, the keys that it last served from its current disk. It must keep serving them.
    held: BTreeMap<Address, Keys>,
    /// The members whose data were damaged or lost, and that may need other members to recover them.
    damaged: BTreeSet<Address>,
    /// The member that still has the flag `--force-new-cluster` set, if any.
    forced: Option<Address>,
    /// Whether the operator has restarted the forced member with `--force-new-cluster` still set. Unless a peer has a
    /// leader, that removes all other members again and splits the cluster.
    is_split: bool,
    /// The members that are allowed to have exited as removed: those that were out when the cluster was last forced and
    /// have not been added since, and those that the operator removes at the end.
    removed: BTreeSet<Address>,
    /// The members that have lost the end of their WAL and may not have noticed.
    unaware: BTreeSet<Address>,
    /// Whether a member may have voted without noticing that it had lost the end of its WAL. From then on, acknowledged
    /// writes may be lost.
    may_lose_writes: bool,
    /// Whether a disk was ever lost or the cluster was ever split, so that members may have different histories.
    may_have_forked: bool,
}

/// Runs a disaster on a separate simulated cluster, instead of the plan's faults and clients. Violations are recorded
/// in `outer`.
pub(super) async fn run<H: Host>(outer: &SimCluster<H>, plan: &Plan) {
    let rng = Rng::of(plan.seed, "disaster");
    let is_any = outer.has(ScenarioOption::VariedFaults) && rng.chance(300_000);
    let size = if is_any { rng.between(2, 7) as u32 } else { *rng.pick(&[1, 3, 3, 3, 3, 5]) };
    let cluster = outer.unobserved(size);
    let faults: Vec<Fault> = (0..rng.between(1, 3)).map(|_| *rng.pick(&FAULTS)).collect();
    let mut disaster = Disaster {
        outer,
        client: Client::new(cluster.clone(), Op::OPERATOR, SECOND),
        cluster: cluster.clone(),
        rng,
        force_rng: Rng::of(plan.seed, "disaster: force"),
        writes: 0,
        backup: None,
        acknowledged: Some(Keys::new()),
        held: BTreeMap::new(),
        damaged: BTreeSet::new(),
        forced: None,
        is_split: false,
        removed: BTreeSet::new(),
        unaware: BTreeSet::new(),
        may_lose_writes: false,
        may_have_forked: false,
    };
    if let Err(violation) = disaster.run_rounds(&faults).await {
        outer.fail(violation);
    }
    for failure in cluster.take_failures() {
        // A forced member removes the others without any request, so `disaster/removed` replaces this rule.
        if !failure.ends_with("stopped as removed, and nobody had removed it") {
            outer.fail(failure);
        }
    }
    cluster.end();
}

/// Returns the durable offset of the WAL `segment` before its last batch, as recorded in the member's `kontiki-wal-end`
/// file. Returns `None` if that file is missing or damaged, or describes another segment.
fn durable_offset(disk: &MemDisk, segment: &Path) -> Option<u64> {
    let mark = disk.contents(&Path::new(DATA).join("member/kontiki-wal-end")).ok()?;
    let name = segment.file_name()?.to_str()?;
    // The offset is in the first extent, but both must be valid.
    offset_in_extent(mark.get(20..40)?, name)?;
    offset_in_extent(mark.get(..20)?, name)
}

/// Decodes one `extent` of a `kontiki-wal-end` file: a segment's sequence number, an offset, and a checksum. Returns
/// the offset, unless the checksum is wrong or the segment is not the one called `segment_name`.
fn offset_in_extent(extent: &[u8], segment_name: &str) -> Option<u64> {
    if extent.get(16..)? != crc32c::crc32c(&extent[..16]).to_be_bytes() {
        return None;
    }
    let sequence = u64::from_be_bytes(extent[..8].try_into().ok()?);
    if !segment_name.starts_with(&format!("{sequence:016x}")) {
        return None;
    }
    Some(u64::from_be_bytes(extent[8..16].try_into().ok()?))
}

impl<H: Host> Disaster<'_, H> {
    async fn run_rounds(&mut self, faults: &[Fault]) -> Result<(), String> {
        self.recover().await?;
        let rounds = if self.outer.has(ScenarioOption::Dense) {
            self.rng.between(0, SHORT_ROUNDS_MAX)
        } else {
            ROUNDS
        };
        for _ in 0..rounds {
            if let Some(member) = self.read().await?.first()
                && (self.backup.is_none() || self.rng.chance(300_000))
            {
                self.backup = self.cluster.copy_of_tables(*member);
                self.write_and_check(SECOND).await?;
            }
            self.stop_some().await;
            self.write_and_check(0).await?;
            self.inject(*self.rng.pick(faults)).await?;
            self.write_and_check(self.rng.between(SECOND, 8 * SECOND)).await?;
            self.unaware.retain(|member| !self.cluster.take_noticed_loss(*member));
            self.may_lose_writes |= !self.unaware.is_empty();
            self.cluster.allow_fork(self.may_lose_writes || self.may_have_forked);
            self.stop_some().await;
            for member in self.draw_members() {
                self.start(member);
            }
            self.write_and_check(self.rng.log_between(SECOND, OUTAGE_MAX)).await?;
            if !self.recover().await? {
                return Ok(());
            }
        }
        self.revive_removed().await
    }

    /// Decides at random whether a fault should use an unusual variant this time. Always `false` without
    /// `ScenarioOption::VariedFaults`.
    fn draws_variant(&self) -> bool {
        self.outer.has(ScenarioOption::VariedFaults) && self.rng.chance(400_000)
    }

    /// Returns a random, non-empty subset of the members, which may be all of them.
    fn draw_members(&self) -> Vec<Address> {
        let mut members = self.cluster.addresses();
        let all = members.len() as u64;
        members.rotate_left(self.rng.below(all) as usize);
        if self.draws_variant() {
            members.sort_by_cached_key(|_| self.rng.bits());
        }
        members.truncate(self.rng.log_between(1, all) as usize);
        members
    }

    fn note(&self, member: Address, text: String) {
        self.outer.probe.fold(text.as_bytes());
        self.outer.probe.event(|| Event::Fault { member, text });
    }

    /// Starts `member` unless it is running. If it had `--force-new-cluster`, the operator sometimes forgets to remove
    /// that flag.
    fn start(&mut self, member: Address) {
        if self.cluster.runs(member) {
            return;
        }
        if self.forced == Some(member) && self.draws_variant() {
            self.note(member, "it restarts with --force-new-cluster".into());
            self.outer.probe.count("disaster: restart with the flag");
            let is_damaged = self.damaged.contains(&member);
            if Exemption::ForcedAgain.applies(is_damaged || self.cluster.addresses().len() > 1) {
                self.is_split = true;
                self.forget_acknowledged();
            }
            if is_damaged {
                self.held.remove(&member);
            }
        } else {
            self.forced.take_if(|forced| *forced == member);
            self.cluster.set_forced(member, false);
        }
        self.cluster.start(member);
    }

    /// Stops requiring that acknowledged writes survive, after a lost disk or a split. From then on the members may
    /// have two different histories, and any of them may exit.
    fn forget_acknowledged(&mut self) {
        self.acknowledged = None;
        self.may_have_forked = true;
        self.cluster.allow_fork(true);
        for member in self.cluster.addresses() {
            self.cluster.allow_exits(member);
        }
    }

    async fn stop(&self, member: Address) {
        match self.rng.below(3) {
            0 => self.cluster.stop(member, SECOND).await,
            1 => self.cluster.crash(member, End::Kill),
            _ => self.cluster.crash(member, End::Power),
        }
    }

    async fn stop_some(&self) {
        if self.rng.chance(600_000) {
            for member in self.draw_members() {
                self.stop(member).await;
            }
        }
    }

    async fn inject(&mut self, fault: Fault) -> Result<(), String> {
        let cluster = self.cluster.clone();
        let options = self.cluster.integrity_options();
        let mut members = self.draw_members();
        let mut is_cold = false;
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
            self.outer.probe.count("disaster: fault");
            if fault != Fault::AppliedLogRots || !is_checked {
                self.damaged.insert(member);
            }
            match fault {
                Fault::AppliedLogRots | Fault::LogRots | Fault::LogLosesItsEnd => {
                    self.damage_log(member, fault)
                }
                Fault::TablesRot => cluster.set_flaw(member, Some(Flaw::Unreadable)),
                Fault::DiskIsLost | Fault::Forced | Fault::Restored => {
                    cluster.lose_disk(member);
                    if let Some(backup) = self.backup.as_ref()
                        && fault == Fault::Restored
                    {
                        judge::judged!("disaster/restore");
                        let restored = cluster.restore_member(member, 1..=cluster.knobs.members, backup, 0);
                        restored.map_err(|fault| format!("disaster/restore: {fault}"))?;
                    }
                    self.held.remove(&member);
                    self.forget_acknowledged();
                }
            }
            cluster.exempt_from_starting(member);
            self.start(member);
        }
        if fault == Fault::AppliedLogRots {
            self.write_and_check(2 * options.check_interval.as_micros() as Micros + 5 * SECOND).await?;
        }
        if is_cold {
            self.keep_writing().await?;
        }
        Ok(())
    }

    /// If the cluster has at least three members and all of them serve, stalls the disks of a random, possibly empty,
    /// minority. Returns whether that condition held.
    async fn freeze_minority(&mut self) -> Result<bool, String> {
        let all = self.cluster.addresses().len();
        let all_serve = all > 2 && !self.is_split && self.read().await?.len() == all;
        for member in self.draw_members().into_iter().take((all - 1) / 2) {
            if !all_serve || !self.rng.chance(700_000) {
                continue;
            }
            self.note(member, "its disk freezes".into());
            self.outer.probe.count("disaster: disk frozen");
            if let Some(pace) = self.cluster.pace(member) {
                pace.stall(self.cluster.host.now() + 2 * PAUSE_MAX);
            }
        }
        Ok(all_serve)
    }

    /// Keeps writing for as long as `freeze_minority` stalls disks. Returns a violation if no write succeeds for
    /// `PAUSE_MAX`.
    async fn keep_writing(&mut self) -> Result<(), String> {
        judge::judged!("disaster/pause");
        let began = self.cluster.host.now();
        let mut written = began;
        while self.cluster.host.now() < began + 2 * PAUSE_MAX {
            self.cluster.host.sleep(SECOND / 2).await;
            if self.write().await {
                written = self.cluster.host.now();
            } else if self.cluster.host.now() > written + PAUSE_MAX {
                return Err("disaster/pause: no write succeeds, for damage that no request has met".into());
            }
        }
        Ok(())
    }

    fn damage_log(&mut self, member: Address, fault: Fault) {
        let disk: MemDisk = self.cluster.disk(member).unwrap_or_default();
        let mut files = self.cluster.files(member).into_iter();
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
            _ if self.draws_variant() => {
                let length = self.rng.log_between(1, 512).min(vouched.saturating_sub(from as u64).max(1));
                (0..length).map(|_| self.rng.between(1, 255) as u8).collect()
            }
            _ => vec![1 << self.rng.below(8)],
        };
        for (at, mask) in (from as u64..).zip(masks) {
            disk.rot(&tail, at, mask).expect("the segment has that byte");
        }

        let changed = from + bytes[from..].iter().take_while(|byte| **byte == 0).count();
        let is_marked = durable_offset(&disk, &tail).is_some_and(|durable| (changed as u64) < durable);
        if !is_marked && (fault == Fault::LogLosesItsEnd || from as u64 >= vouched) {
            // A loss that the member has noticed so far was an earlier one.
            self.cluster.take_noticed_loss(member);
            self.unaware.insert(member);
            self.cluster.allow_fork(true);
        }
    }

    /// Heals the network once the deadline `until` is less than half of `SERVES_WITHIN` away. Snapshot transfers may
    /// keep failing on a faulty network, so availability is required only without such faults.
    fn end_network_faults_before(&self, until: Micros) {
        if self.cluster.host.now() + SERVES_WITHIN / 2 > until {
            self.cluster.net.heal(self.cluster.net.usual());
        }
    }

    /// Whether a majority of the members has undamaged data. After a split either side may have become the whole
    /// cluster, so then no member may be damaged.
    fn has_majority(&self) -> bool {
        self.damaged.is_empty() || (!self.is_split && 2 * self.damaged.len() < self.cluster.addresses().len())
    }

    /// Starts all members, and returns whether the cluster accepts a write. It is a violation if it does not although a
    /// majority has undamaged data.
    async fn recover(&mut self) -> Result<bool, String> {
        let members = self.cluster.addresses();
        let must_serve = self.has_majority();
        if must_serve && !self.may_lose_writes {
            judge::judged!("disaster/available");
        }
        let timeout = if must_serve { SERVES_WITHIN } else { 10 * SECOND };
        let until = self.cluster.host.now() + timeout;
        while self.cluster.host.now() < until {
            if must_serve {
                self.end_network_faults_before(until);
            }
            for member in &members {
                self.start(*member);
            }
            self.cluster.host.sleep(SECOND).await;
            if self.write().await {
                self.write_and_check(5 * SECOND).await?;
                return Ok(true);
            }
        }

        self.outer.probe.count("disaster: cluster stopped");
        if self.has_majority() && !self.may_lose_writes {
            return Err(format!(
                "disaster/available: no write succeeds; only {:?} have lost data",
                self.damaged
            ));
        }
        Exemption::NoQuorum.count();
        self.read().await?;
        Ok(false)
    }

    /// Writes to the cluster and checks what all members serve, repeatedly for `span` and at least once. Returns the
    /// first violation.
    async fn write_and_check(&mut self, span: Micros) -> Result<(), String> {
        let until = self.cluster.host.now() + span;
        loop {
            for _ in 0..self.rng.log_between(1, 8) {
                if !self.write().await {
                    break;
                }
            }
            self.read().await?;
            if self.cluster.host.now() >= until {
                return Ok(());
            }
            self.cluster.host.sleep(span / 4).await;
        }
    }

    async fn write(&mut self) -> bool {
        let mut up = self.cluster.addresses();
        up.retain(|member| {
            self.cluster.handle(*member).is_some_and(|handle| handle.leader().borrow().is_some())
        });
        if up.is_empty() {
            return false;
        }
        self.writes += 1;
        let key = contents::key(self.writes);
        let member = *self.rng.pick(&up);
        let outcome = if self.outer.has(ScenarioOption::Overwrites) {
            self.client.call(member, contents::write(self.writes)).await
        } else {
            self.client.call(member, pb::PutRequest { key: key.clone(), ..Default::default() }).await
        };
        let done = matches!(outcome, Outcome::Ok(_));
        if let Some(acknowledged) = self.acknowledged.as_mut()
            && done
        {
            acknowledged.insert(key);
        }
        done
    }

    /// Reads all keys from each member, and checks them against the disaster rules. Returns the members that served
    /// this linearizable read, or the first violation.
    async fn read(&mut self) -> Result<Vec<Address>, String> {
        let members = self.cluster.addresses();
        let mut serving = Vec::new();
        let all = pb::RangeRequest { key: "k".into(), range_end: "z".into(), ..Default::default() };
        let outcomes = join_all(members.iter().map(|member| self.client.call(*member, all.clone()))).await;
        for (member, outcome) in members.into_iter().zip(outcomes) {
            self.check_membership(member)?;
            if let Outcome::Ok(Reply::Range(found)) = outcome {
                self.check_served(member, found)?;
                serving.push(member);
            }
        }
        Ok(serving)
    }

    /// Checks that `member` has not exited as removed without a cause, and that it does not run while it owes a repair.
    fn check_membership(&self, member: Address) -> Result<(), String> {
        if self.acknowledged.is_some() && !self.removed.contains(&member) {
            judge::judged!("disaster/removed");
        }
        if !self.cluster.living().contains(&member)
            && !self.removed.contains(&member)
            && !Exemption::LostDisk.applies(self.acknowledged.is_none())
        {
            return Err(format!("disaster/removed: member {member} has exited as removed"));
        }

        if self.cluster.owes_repair(member) {
            judge::judged!("disaster/amnesia");
        }
        if self.cluster.owes_repair(member) && self.cluster.handle(member).is_some() {
            return Err(format!("disaster/amnesia: member {member} takes part without a repair"));
        }
        Ok(())
    }

    /// Checks the response `found` of `member` to a read of all keys, and records the keys that it must keep serving.
    fn check_served(&mut self, member: Address, found: pb::RangeResponse) -> Result<(), String> {
        let kvs: Vec<_> = found.kvs.iter().filter_map(|kv| kv.decode_kv().ok()).collect();
        if self.outer.has(ScenarioOption::Overwrites) {
            judge::judged!("disaster/contents");
            let revision = found.header.unwrap_or_default().revision;
            if let Some(wrong) = contents::find_mismatch(&kvs, revision, self.writes) {
                return Err(format!("disaster/contents: member {member} serves {wrong}"));
            }
        }

        let keys: Keys = kvs.into_iter().map(|kv| kv.key).filter(|key| key.starts_with(b"k")).collect();
        let is_judged = !self.may_lose_writes && self.unaware.is_empty();
        if is_judged && self.held.get(&member).is_some_and(|held| !held.is_empty()) {
            judge::judged!("disaster/copy");
        }
        if is_judged && self.acknowledged.as_ref().is_some_and(|written| !written.is_empty()) {
            judge::judged!("disaster/durable");
        }
        for (rule, required) in [("copy", self.held.get(&member)), ("durable", self.acknowledged.as_ref())] {
            if is_judged
                && let Some(required) = required
                && let Some(key) = required.difference(&keys).next()
            {
                return Err(format!("disaster/{rule}: member {member} serves without {key:?}"));
            }
        }
        if !Exemption::UnnoticedLoss.applies(!is_judged) {
            self.outer.probe.count("disaster: read judged");
            Exemption::LostDisk.applies(self.acknowledged.is_none());
        }
        self.held.insert(member, keys);
        Ok(())
    }
}
