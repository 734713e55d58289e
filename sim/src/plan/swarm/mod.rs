//! Generates plans and scenarios from seeds. [`Swarm`] has a method for each kind of run, and the command line and the
//! tests call them.
//!
//! This is **swarm testing**: each run uses only a random subset of the kinds of faults, steps and options, at random
//! rates. Many rare bugs show only when some other kind of event is absent or very frequent.

pub(super) mod checks;
mod consensus;
mod dense;
mod faults;
mod mutate;
mod prologue;
mod recoveries;
mod tasks;
mod tiny;
mod tuning;
mod upkeep;

use kontiki::server::settings::Tuning;

pub(crate) use self::mutate::mutate;
use super::{ClusterSettings, Plan, Scenario, ScenarioOption, USUAL_DISK, link::Link, workload::clients};
use crate::base::{rng::Rng, units::Micros};

const MS: Micros = 1_000;
const SECOND: Micros = 1_000_000;

/// A generator of plans from seeds. Its fields are the limits that apply to the plans of all seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Swarm {
    /// The maximum length of the fault phase.
    pub stormy: Micros,
    /// The maximum number of steps of all clients together.
    pub steps_max: u64,
    /// The number of members in the cluster, or 0 to draw it from the seed.
    pub members: u32,
    /// Whether plans are generated without faults, which is useful for measuring speed.
    pub fair_weather: bool,
}

impl Default for Swarm {
    fn default() -> Self {
        Self { stormy: 40 * SECOND, steps_max: 1_000, members: 0, fair_weather: false }
    }
}

impl Swarm {
    /// Draws the full-size plan for `seed`, with many keys, features and kinds of faults.
    pub fn plan(&self, seed: u64) -> Plan {
        let rng = Rng::of(seed, "plan");
        let mut knobs = draw_settings(&rng, self.members);
        if !self.fair_weather {
            knobs.tuning = tuning::tuning(&Rng::of(seed, "tuning"));
            draw_thread_settings(&Rng::of(seed, "threads"), &mut knobs);
            maybe_shorten_progress_interval(&Rng::of(seed, "progress"), &mut knobs);
        }

        let operators = Rng::of(seed, "operators");
        let calm_from = rng.between(self.stormy / 4, self.stormy);
        let mut faults = Vec::new();
        if !self.fair_weather {
            faults = faults::faults(&rng, &knobs, calm_from);
            upkeep::knobs(&operators, &mut knobs);
            faults.extend(upkeep::work(&operators, &knobs, calm_from));
            knobs.two_client_urls = operators.chance(150_000);
            faults::spread(&Rng::of(seed, "spread"), &knobs, calm_from, &mut faults);
            faults.sort_by_key(|fault| fault.at);
        }

        let clients = clients(&rng, &knobs, calm_from, self.steps_max);
        let certificates = Rng::of(seed, "certificates");
        if knobs.auth && certificates.chance(400_000) {
            knobs.certified = certificates.between(1, clients.len() as u64) as u32;
        }
        Plan { seed, knobs, faults, clients, calm_from }
    }

    /// Adds tasks and a prologue to a scenario, as far as its seed draws them.
    pub(crate) fn enrich(&self, mut scenario: Scenario) -> Scenario {
        let has_faults = !self.fair_weather;
        tasks::add(&mut scenario, has_faults);
        prologue::add(&mut scenario, has_faults);
        scenario
    }

    /// Returns a plan with the cluster settings of [`Self::tiny`] and no faults or clients, for runs that generate
    /// their own.
    pub(crate) fn empty(&self, seed: u64) -> Plan {
        Plan { faults: Vec::new(), clients: Vec::new(), ..self.tiny(seed).plan }
    }

    /// Returns the disaster scenario for `seed`, whose faults exceed what the cluster can tolerate. Its plan lists no
    /// faults, because they are drawn during the run.
    pub fn disaster(&self, seed: u64) -> Scenario {
        let always = [
            ScenarioOption::VariedFaults,
            ScenarioOption::Disaster,
            ScenarioOption::Overwrites,
            ScenarioOption::Knobs,
            ScenarioOption::Audits,
        ];
        let mut scenario = Scenario::new(self.empty(seed), always);
        scenario.extras.extend(ScenarioOption::drawn(seed).take(&ScenarioOption::TableFiles));
        if Rng::of(seed, "short disaster").chance(750_000) {
            scenario.extras.insert(ScenarioOption::Dense);
        }
        scenario
    }

    /// Returns the backup scenario for `seed`, in which several clusters share one archive. They have fast disks and
    /// links, and purge their WALs early.
    pub fn backup_scenario(&self, seed: u64) -> Scenario {
        let rng = Rng::of(seed, "life's knobs");
        let members = if self.members > 0 { self.members } else { *rng.pick(&[1, 3, 3]) };
        let knobs = ClusterSettings {
            tick_ms: 200,
            election_ticks: 5,
            snapshot_entries: rng.log_between(10, 200),
            segment_bytes: rng.log_between(4 << 10, 64 << 10),
            compaction_batch: 1_000,
            auth: false,
            link: Link::default(),
            sync: USUAL_DISK,
            keeper: USUAL_DISK,
            drift_ppm: 0,
            ..draw_settings(&rng, members)
        };
        let plan = Plan { seed, knobs, faults: Vec::new(), clients: Vec::new(), calm_from: 0 };
        Scenario::new(plan, [ScenarioOption::ArchiveLife])
    }

    /// Returns the scenario for `seed` in which the disks fill up. Its plan lists no faults, because they are drawn
    /// during the run.
    pub(crate) fn filling_disks(&self, seed: u64) -> Scenario {
        let rng = Rng::of(seed, "settings for filling disks");
        let members = if self.members > 0 { self.members } else { *rng.pick(&[1, 2, 3, 3, 3, 3, 3, 5]) };
        let usual = draw_settings(&rng, members);
        let mut knobs = ClusterSettings {
            tick_ms: 100,
            link: Link { delay: usual.link.delay, ..Link::default() },
            auth: false,
            catchup_entries: if rng.chance(600_000) { 5_000 } else { usual.catchup_entries },
            // Members choose smaller segments by themselves on a small disk.
            segment_bytes: rng.log_between(4 << 10, 4 << 20),
            compaction_batch: rng.log_between(16, 1_000) as usize,
            compaction_pause_ms: 10,
            keeper: (usual.keeper.0, usual.keeper.1.min(200 * MS)),
            ..usual
        };
        if rng.chance(300_000) {
            knobs.stops = (200_000, 20 * MS);
        }

        let allowed = [
            ScenarioOption::Priorities,
            ScenarioOption::Transport,
            ScenarioOption::TableFiles,
            ScenarioOption::Knobs,
            ScenarioOption::Audits,
            ScenarioOption::Relay,
            ScenarioOption::VariedFaults,
        ];
        let mut options = ScenarioOption::drawn(seed);
        options.retain(|option| allowed.contains(option));
        options.insert(ScenarioOption::FillingDisks);
        Scenario::new(Plan { seed, knobs, faults: Vec::new(), clients: Vec::new(), calm_from: 0 }, options)
    }

    /// Returns the dense scenario for `seed`: a very short run that stresses the state machine and the API, and spends
    /// little time on consensus.
    pub fn dense(&self, seed: u64) -> Scenario {
        let rng = Rng::of(seed, "dense");
        let members = if self.members > 0 { self.members } else { *rng.pick(&[1, 1, 1, 3, 3]) };
        dense::scenario(&rng, seed, draw_settings(&rng, members), !self.fair_weather)
    }

    /// Returns the consensus scenario for `seed`: a short run that stresses Raft, membership and storage, with a light
    /// client load.
    pub(crate) fn consensus(&self, seed: u64) -> Scenario {
        let rng = Rng::of(seed, "consensus");
        let members = if self.members > 0 { self.members } else { *rng.pick(&[1, 2, 3, 3, 3, 3, 3, 5]) };
        consensus::scenario(&rng, seed, draw_settings(&rng, members), !self.fair_weather)
    }

    /// Returns a scenario that is rerun with a power loss at each disk operation of one procedure. `turn % 4` selects
    /// the procedure: a snapshot install, a repair, a forced start, or a takeover and a restore.
    pub fn power_losses(&self, seed: u64, turn: u64) -> Scenario {
        let rng = Rng::of(seed, "power losses");
        recoveries::scenario(&rng, seed, turn, draw_settings(&rng, 3))
    }

    /// Returns the tiny scenario for `seed`: a short run in which all clients use one feature and contend for the same
    /// few keys, leases or locks.
    pub fn tiny(&self, seed: u64) -> Scenario {
        let rng = Rng::of(seed, "tiny");
        let members =
            if self.members > 0 { self.members } else { *rng.pick(&[1, 1, 1, 2, 3, 3, 3, 3, 3, 5]) };
        let mut knobs = draw_settings(&rng, members);
        knobs.tuning = tuning::tuning(&rng);
        let mut scenario = tiny::scenario(&rng, seed, knobs, self.stormy);
        let plan = &mut scenario.plan;
        if !self.fair_weather && rng.chance(700_000) {
            plan.faults = faults::faults(&rng, &plan.knobs, plan.calm_from);
            plan.faults.extend(upkeep::work(&rng, &plan.knobs, plan.calm_from));
            faults::spread(&rng, &plan.knobs, plan.calm_from, &mut plan.faults);
            plan.faults.sort_by_key(|fault| fault.at);
            // The scenario has its other options already; this adds those that inject faults.
            scenario.extras.extend(ScenarioOption::drawn(seed));
        }
        tiny::set_up_users_first(plan, self.stormy);

        let steps_per_client = (self.steps_max as usize / plan.clients.len()).max(1);
        for steps in &mut plan.clients {
            steps.truncate(steps_per_client);
        }
        scenario
    }
}

fn draw_settings(rng: &Rng, members: u32) -> ClusterSettings {
    let tick_ms = *rng.pick(&[10, 50, 100, 100]);
    let sync = (rng.log_between(50, 1_000), rng.log_between(1_000, 20_000));
    // Some logs are so short that a slightly lagging follower needs a snapshot.
    let short = rng.chance(300_000);
    // Some links are slow relative to the election timeout, as between distant sites.
    let delay_max = if rng.chance(250_000) { tick_ms * 1_500 } else { tick_ms * 250 };
    let election_ticks = rng.between(5, 12);
    ClusterSettings {
        members: if members > 0 {
            members
        } else {
            *rng.pick(&[1, 1, 2, 2, 2, 3, 3, 3, 3, 3, 3, 4, 5, 5, 5, 7])
        },
        tick_ms,
        election_ticks,
        pre_vote: rng.chance(850_000),
        strict_reconfig_check: rng.chance(400_000),
        snapshot_entries: rng.log_between(5, if short { 50 } else { 5_000 }),
        catchup_entries: rng.log_between(1, if short { 20 } else { 2_000 }),
        segment_bytes: rng.log_between(2_048, 1 << 20),
        wals_max: rng.between(1, 5) as usize,
        snapshots_max: rng.between(1, 5) as usize,
        compaction_batch: rng.log_between(1, *rng.pick(&[16, 1_000])) as usize,
        compaction_pause_ms: *rng.pick(&[0, 10, 10, 100, 1_000]),
        watch_progress_ms: rng.log_between(200, if rng.chance(500_000) { 800 } else { 60_000 }),
        watch_queue_max: *rng.pick(&[256, 256, 64, 16]),
        request_bytes_max: *rng.pick(&[1_572_864, 1_572_864, 100_000]),
        lease_ttl_min: 1,
        lease_checkpoint_ms: rng.log_between(500, 300_000),
        auth: rng.chance(300_000),
        signed_tokens: rng.chance(250_000),
        token_ttl: if rng.chance(400_000) { rng.log_between(2, 10) } else { 0 },
        certified: 0,
        sync,
        link: Link {
            delay: (rng.log_between(50, 1_000), rng.log_between(1_000, delay_max)),
            // Some networks delay and duplicate messages throughout the fault phase.
            late: link_rate(rng, 200_000, 100_000),
            twice: link_rate(rng, 200_000, 100_000),
            echoes: link_rate(rng, 200_000, 300_000),
            echo_after: echo_after(rng, tick_ms * election_ticks * MS),
            ..Link::default()
        },
        drawn_order: rng.chance(700_000),
        drift_ppm: *rng.pick(&[0, 0, 1_000, 20_000, 100_000, 400_000]),
        keeper: if rng.chance(700_000) { sync } else { (sync.0, rng.log_between(MS, SECOND)) },
        lag: if rng.chance(600_000) { (0, 0) } else { (0, rng.log_between(100, 50 * MS)) },
        patience: rng.log_between(300 * MS, 30 * SECOND),
        one_operator: rng.chance(600_000),
        stops: (0, 0),
        read: 0,
        retention_ms: 0,
        two_client_urls: false,
        quota_bytes: 0,
        tuning: Tuning::default(),
    }
}

/// Draws how often members' threads are preempted, and whether backend reads are slow, and stores both in `knobs`.
fn draw_thread_settings(rng: &Rng, knobs: &mut ClusterSettings) {
    let (chance, span_max) = *rng.pick(&[(20_000, 400 * MS), (200_000, 50 * MS), (1_000_000, 5 * MS)]);
    if rng.chance(600_000) {
        knobs.stops = (chance, rng.log_between(MS, span_max));
    }
    if rng.chance(150_000) {
        slow_down_rows(rng, knobs);
    }
}

/// Changes `knobs` so that a small store behaves like a large one: ranges are read in small chunks, no values are
/// cached, and each backend row is slow to read. Reading all keys can then take longer than an election timeout.
fn slow_down_rows(rng: &Rng, knobs: &mut ClusterSettings) {
    knobs.read = rng.between(knobs.election_timeout() / 400, knobs.election_timeout() / 100);
    let tuning = &mut knobs.tuning;
    tuning.values_bytes_max = 1;
    tuning.unread_bytes_max = 1;
    tuning.chunk_keys_max = tuning.chunk_keys_max.min(4);
}

/// In some runs, shortens the interval of watch progress notifications to about one Raft tick or less.
fn maybe_shorten_progress_interval(rng: &Rng, knobs: &mut ClusterSettings) {
    if rng.chance(150_000) {
        // A lagging watch task must keep up with the notifications, or events wait behind a full queue of them.
        knobs.watch_progress_ms = rng.log_between(1, 2 * knobs.tick_ms).max(4 * knobs.lag.1 / MS);
    }
}

/// Returns a random subset of `items` in their order. Each is included with `chance` in a million.
fn draw_subset<T>(rng: &Rng, items: impl IntoIterator<Item = T>, chance: u32) -> Vec<T> {
    let mut chosen = Vec::new();
    for item in items {
        if rng.chance(chance) {
            chosen.push(item);
        }
    }
    chosen
}

/// Draws how many of a million messages a link mistreats in one way. With `chance` in a million that is between 1,000
/// and `max`, and otherwise none.
fn link_rate(rng: &Rng, chance: u32, max: u64) -> u32 {
    if rng.chance(chance) { rng.log_between(1_000, max) as u32 } else { 0 }
}

/// Draws the minimum and maximum delay of a message's late duplicate (`Link::echo_after`). The minimum is at most the
/// election timeout `election`, and the maximum is up to 30 times that.
fn echo_after(rng: &Rng, election: Micros) -> (Micros, Micros) {
    (rng.log_between(MS, election), rng.log_between(election, 30 * election))
}
