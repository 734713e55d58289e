//! Tests `--force-new-cluster` on a copy of a member's data, taken at a random point of the fault phase. The copy
//! starts as a separate simulated cluster, with crashes during its starts, so the main run is not disturbed.
//!
//! The rule `force-new-cluster` requires:
//! - a member that is not in its own log's membership refuses to start, and any voter or learner serves alone;
//! - the log keeps every entry up to a removal of the member itself, and the state is what the member had applied, plus
//!   the rest of that log;
//! - if the flag stays set, a restart keeps the writes acknowledged since, and drops a member that was being added;
//! - without the flag, the member can grow into a cluster again.

use std::collections::BTreeMap;

use kontiki::{
    error::Fault,
    membership::Roster,
    raft::{Entry, LogId, Payload},
    server::{api::MemberApi as _, settings::MemberOptions},
    state::{self, Machine, MachineOptions},
    storage::{
        Backend as _, MemBackend, Paths, snapshot_file,
        wal::{self, Recovered},
    },
    table::Batch,
    types::{Index, NodeId},
    wire::{command, etcdserverpb as pb},
};

use super::liveness::{CHECK_TIMEOUT, disarm_corrupt_except};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros, peer_url},
    },
    check::Exemption,
    clients::client::Client,
    cluster::{
        contents::{Contents, ensure, ensure_equal},
        probe::Event,
        simulated::{DATA, End, SimCluster, name},
    },
    drivers::host::Host,
    history::{Call, Op, Outcome, Reply},
    plan::{Flags, Moment, Plan, ScenarioOption},
};

/// The simulated address of the forced copy. `JOINER` is that of a member that joins it, and `ABSENT` that of one that
/// is added but never starts.
const COPY: Address = 190;
const JOINER: Address = 191;
const ABSENT: Address = 192;

/// How long the whole `--force-new-cluster` check may take, counted from the end of the faults.
const DONE_WITHIN: Micros = 90_000_000;

const POLL_INTERVAL: Micros = 20_000;

/// The events right after which a member is preferably copied, because its log, commit index and backend are then out
/// of step.
const MOMENTS: [Moment; 8] = [
    Moment::Asked,
    Moment::Changes,
    Moment::Changes,
    Moment::LeaderChanges,
    Moment::GetsSnapshot,
    Moment::Installs,
    Moment::Flushes,
    Moment::Votes,
];

/// In a run with `ScenarioOption::ForceNewCluster`, copies a member, starts the copy with `--force-new-cluster`, and
/// checks the result. If the fault phase is not over yet, it first waits for a random point in it, so it can run during
/// or after the main run.
pub(super) async fn force_new_cluster<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    let rng = Rng::of(plan.seed, "force-new-cluster");
    if !cluster.has(ScenarioOption::ForceNewCluster) {
        return;
    }
    let Some(member) = wait_and_pick_member(cluster, plan, &rng).await else { return };
    let Some(applied) = cluster.copy_of_tables(member) else { return };
    let new = cluster.beside();
    cluster.copy_member(member, *rng.pick(&[End::Kill, End::Power]), &new, COPY);
    cluster
        .probe
        .event(|| Event::Fault { member, text: "a copy of it is started with --force-new-cluster".into() });
    let client = Client::new(new.clone(), Op::OPERATOR, CHECK_TIMEOUT).as_root();
    let forced = Forced {
        new: new.clone(),
        client,
        rng,
        may_inherit_alarms: cluster.has_had_flaw(),
        count: &|what| cluster.probe.count(what),
    };

    judge::judged!("force-new-cluster");
    let judged = tokio::select! {
        biased;
        judged = forced.judge(applied) => judged,
        () = cluster.host.sleep_until(cluster.host.now().max(plan.calm_from) + DONE_WITHIN) => {
            let last = new.record(|history| history.ops.last().map(|op| (op.call.name(), op.outcome.clone())));
            Err(Fault::Refused(format!("it does not serve; the last call was {last:?}")))
        }
    };

    let mut violations = new.failures();
    if let Err(fault) = judged {
        violations.push(fault.to_string());
    }
    for wrong in violations {
        cluster.fail(format!("force-new-cluster: a copy of member {member}: {wrong}"));
    }
    new.end();
}

/// Waits for a random time or member event in the fault phase, and returns a member to copy. Returns `None` if no
/// member has undamaged data at that point.
async fn wait_and_pick_member<H: Host>(cluster: &SimCluster<H>, plan: &Plan, rng: &Rng) -> Option<Address> {
    let latest = rng.between(plan.calm_from / 2, plan.calm_from);
    cluster.until(rng.between(plan.calm_from / 8, latest)).await;
    let is_any = cluster.has(ScenarioOption::VariedFaults) && rng.chance(400_000);
    let moments: &[Moment] = if is_any { &Moment::ALL } else { &MOMENTS };
    let struck = tokio::select! {
        biased;
        () = cluster.until(latest) => None,
        struck = cluster.moments.next(*rng.pick(moments), 0) => struck.ok(),
    };
    cluster.host.sleep(rng.log_between(1, 20_000)).await;

    let mut sound = cluster.addresses();
    sound.retain(|member| cluster.has_sound_data(*member));
    if sound.is_empty() {
        return None;
    }
    match struck {
        Some(member) if sound.contains(&member) && rng.chance(700_000) => Some(member),
        _ => Some(*rng.pick(&sound)),
    }
}

/// The state of the `--force-new-cluster` check: the separate simulated cluster `new` that holds the copied member, and
/// a client for it.
struct Forced<'a, H: Host> {
    new: SimCluster<H>,
    client: Client<H>,
    rng: Rng,
    /// Whether the copy may have CORRUPT alarms from the old cluster. As in etcd, they stay until the operator disarms
    /// them.
    may_inherit_alarms: bool,
    count: &'a (dyn Fn(&'static str) + Sync),
}

/// The log and membership that `--force-new-cluster` is expected to keep from a member's WAL.
struct Expected {
    /// The log entries that the forced start must keep.
    entries: Vec<Entry>,
    /// The cluster's membership after these `entries`, before the forced start removes the other members.
    roster: Roster,
}

impl Expected {
    /// Computes which entries of `log` a forced start must keep: all of them, or those before an uncommitted removal of
    /// the member itself. `roster` is the membership as of the entry `from`.
    fn from_log(log: &Recovered, mut roster: Roster, from: Index) -> Self {
        let learners_max = MemberOptions::new("", DATA.into()).learners_max;
        let mut entries = Vec::new();
        for entry in &log.entries {
            if let Payload::Change(change) = &entry.payload
                && entry.index > from
            {
                let mut next = roster.clone();
                drop(next.apply_change(change, learners_max, &mut Batch::default()));
                if next.is_removed(log.identity.node) && entry.index > log.hard_state.commit {
                    break;
                }
                roster = next;
            }
            entries.push(entry.clone());
        }
        Self { entries, roster }
    }
}

impl<H: Host> Forced<'_, H> {
    /// Starts the copy with `--force-new-cluster`, and returns the first violation as the error. `applied` is the
    /// original member's backend with all entries that it had applied, whether flushed or not.
    async fn judge(&self, applied: MemBackend) -> Result<(), Fault> {
        let new = &self.new;
        let paths = Paths::new(DATA.as_ref(), None);
        // A power loss may bring back the marker of an unfinished bootstrap.
        if Exemption::NoForcedCopy.applies(new.is_unadmitted(COPY)) {
            return Ok(());
        }

        let log = self.log(None)?;
        let me = log.identity.node;
        let start = log.start.last;
        let index = state::position(&applied)?.last.index;
        let roster = if index >= start.index {
            Roster::load(&applied)?
        } else {
            let file = paths.snap.join(snapshot_file::snapshot_name(start));
            // The file may be corrupted if the original member no longer needed it.
            let snapshot = new.disk(COPY).and_then(|disk| snapshot_file::read_snapshot(&disk, &file).ok());
            let Some(snapshot) = snapshot else {
                Exemption::NoForcedCopy.count();
                return Ok(());
            };
            (self.count)("force-new-cluster: before a snapshot was installed");
            Roster::from_snapshot(&snapshot.data).map_err(Fault::corrupt)?
        };
        if Exemption::NoForcedCopy.applies(roster.is_removed(me)) {
            // The copied disk may or may not record the removal.
            return Ok(());
        }

        let expected = Expected::from_log(&log, roster, index.max(start.index));
        // Keep the whole log, for the comparison.
        new.set_flags(COPY, Flags { snapshot_entries: 1 << 40, wals_max: 0, ..new.knobs.flags() });
        new.set_forced(COPY, true);
        if expected.roster.member(me).is_none() {
            return self.is_refused(&log).await;
        }
        self.start().await;
        self.is_alone(me, &expected.roster).await?;
        let replay_base = if index >= start.index { Some(applied) } else { None };
        self.has_the_state(start, &expected, replay_base)?;
        (self.count)("force-new-cluster: served alone");
        // An inherited alarm would reject the writes.
        if new.handle(COPY).is_some_and(|handle| handle.status().alarms.is_empty())
            && self.rng.chance(600_000)
        {
            self.check_write_survives(me, &expected.roster).await?;
        }
        Ok(())
    }

    fn log(&self, start: Option<LogId>) -> Result<Recovered, Fault> {
        wal::read(&self.new.disk(COPY).unwrap_or_default(), &Paths::new(DATA.as_ref(), None).wal, start)
    }

    /// Starts the copied member with a short period of injected crashes and disk errors, and waits until that period is
    /// over.
    async fn start(&self) {
        let until = self.new.host.now() + self.rng.log_between(10_000, 500_000);
        self.new.begin_aftershocks(self.rng.clone(), until);
        self.new.start(COPY);
        self.new.until(until + POLL_INTERVAL).await;
    }

    /// Repeats `call` at the copied member until it succeeds, and returns the reply. Fails if the member has exited.
    async fn call_until_ok(&self, call: impl Into<Call>) -> Result<Reply, Fault> {
        let call = call.into();
        loop {
            ensure(self.new.runs(COPY), || "it has stopped".into())?;
            if let Outcome::Ok(reply) = self.client.call(COPY, call.clone()).await {
                return Ok(reply);
            }
            if self.may_inherit_alarms {
                disarm_corrupt_except(&self.new, COPY, &[]).await;
            }
            self.new.host.sleep(5 * POLL_INTERVAL).await;
        }
    }

    async fn is_refused(&self, before: &Recovered) -> Result<(), Fault> {
        self.new.exempt_from_starting(COPY);
        self.new.start(COPY);
        while self.new.runs(COPY) {
            ensure(self.new.handle(COPY).is_none(), || "it is no member, and starts".into())?;
            self.new.host.sleep(POLL_INTERVAL).await;
        }
        (self.count)("force-new-cluster: refused as no member");
        let words = self.new.last_words(COPY).unwrap_or_default();
        ensure(words.contains("is not a voting member"), || format!("it is no member, and says: {words}"))?;
        ensure(self.log(None)?.entries == before.entries, || "it refuses, and has changed its log".into())
    }

    /// Checks that the forced member `me` commits a write by itself, lists no other member, and rejects its former
    /// peers in `before` as removed.
    async fn is_alone(&self, me: NodeId, before: &Roster) -> Result<(), Fault> {
        // A deletion is accepted even if the old cluster's backend was full.
        self.call_until_ok(pb::DeleteRangeRequest { key: "nothing".into(), ..Default::default() }).await?;
        let listed = self.new.handle(COPY).map(|handle| handle.members()).unwrap_or_default();
        ensure_equal("members", &listed.iter().map(|member| member.id).collect(), &vec![me])?;
        let admitted =
            before.members().find(|other| other.id != me && !self.new.net.turns_away(COPY, other.id));
        ensure(admitted.is_none(), || format!("it would admit {admitted:?}"))
    }

    /// Checks that the forced member's log, read from `start`, begins with the expected entries. If the original's
    /// backend `applied` is given, also checks that replaying the log on it yields the member's current backend.
    fn has_the_state(
        &self,
        start: LogId,
        expected: &Expected,
        applied: Option<MemBackend>,
    ) -> Result<(), Fault> {
        // The copy may have taken a checkpoint because of the size of its entries. So read the log from its original
        // start.
        let mut entries = self.log(Some(start))?.entries;
        let lost = expected.entries.iter().zip(0..).find(|(entry, at)| entries.get(*at) != Some(entry));
        ensure(lost.is_none(), || format!("its log has lost {lost:?}"))?;

        let Some(found) = self.new.copy_of_tables(COPY) else { return Ok(()) };
        let Some(tables) = applied else { return Ok(()) };
        let had = state::position(&tables)?.last.index;
        let applied_now = state::position(&found)?.last.index;
        let end = expected.entries.last().map_or(had, |last| last.index);
        ensure(had <= end, || format!("it had applied entry {had}, and its log ended at {end}"))?;

        entries.retain(|entry| entry.index <= applied_now);
        let mut machine = Machine::open(tables.clone(), MachineOptions::default())?;
        tables.write(machine.apply(&entries, &command::decode)?.0)?;
        Contents::of(&tables)?.are_in(&found)
    }

    /// Writes to the forced member, and checks that the write survives a second forced start, growing into a cluster of
    /// two, or both.
    async fn check_write_survives(&self, me: NodeId, before: &Roster) -> Result<(), Fault> {
        let new = &self.new;
        let rng = &self.rng;
        let put = pb::PutRequest { key: "forced".into(), ..Default::default() };
        self.call_until_ok(put).await?;
        let grows = rng.chance(400_000);
        if !grows || rng.chance(500_000) {
            let add =
                pb::MemberAddRequest { peer_ur_ls: vec![peer_url(ABSENT)], is_learner: rng.chance(300_000) };
            self.client.with_timeout(rng.log_between(500, 50_000)).call(COPY, add).await;
            new.crash(COPY, *rng.pick(&[End::Kill, End::Power]));
            self.start().await;
            self.is_alone(me, before).await?;
            self.has_the_write().await?;
            (self.count)("force-new-cluster: forced again");
        }
        if grows {
            new.crash(COPY, *rng.pick(&[End::Kill, End::Power]));
            new.set_forced(COPY, false);
            new.set_flags(COPY, new.knobs.flags());
            self.start().await;
            self.check_learner_catches_up(me).await?;
            (self.count)("force-new-cluster: grown again");
        }
        Ok(())
    }

    /// Adds a learner to the forced member, and checks that the learner catches up and that the earlier write is still
    /// there.
    async fn check_learner_catches_up(&self, NodeId(id): NodeId) -> Result<(), Fault> {
        self.call_until_ok(pb::MemberUpdateRequest { id, peer_ur_ls: vec![peer_url(COPY)] }).await?;
        while self.new.handle(COPY).is_some_and(|handle| handle.members().len() < 2) {
            self.client
                .call(COPY, pb::MemberAddRequest { peer_ur_ls: vec![peer_url(JOINER)], is_learner: true })
                .await;
            self.new.host.sleep(POLL_INTERVAL).await;
        }
        let initial_cluster =
            BTreeMap::from([COPY, JOINER].map(|member| (name(member), vec![peer_url(member)])));
        self.new.add_slot(JOINER, initial_cluster, true);
        let written = self.new.handle(COPY).map(|handle| handle.status().applied);
        while self.new.handle(JOINER).map(|handle| handle.status().applied) < written {
            // The joiner exits if the copy does not respond in time, so keep restarting it.
            self.new.start(JOINER);
            self.new.host.sleep(POLL_INTERVAL).await;
        }
        let listed = self.new.handle(JOINER).map(|handle| handle.members().len());
        ensure_equal("members of the one that joined", &listed, &Some(2))?;
        self.has_the_write().await
    }

    async fn has_the_write(&self) -> Result<(), Fault> {
        let found =
            self.call_until_ok(pb::RangeRequest { key: "forced".into(), ..Default::default() }).await?;
        ensure(matches!(found, Reply::Range(range) if range.count == 1), || {
            "it has lost an acknowledged write".into()
        })
    }
}
