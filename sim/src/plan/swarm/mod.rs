//! Draws a plan from a seed.
//!
//! **Swarm testing**: each run has its own mix. Of all kinds of faults, steps and options a run takes a drawn few, with
//! drawn rates, since much that is rare shows only where something else is missing or frequent.

mod consensus;
mod dense;
mod faults;
mod mutate;
mod recoveries;
mod tiny;
mod tuning;
mod upkeep;

use kontiki::server::settings::Tuning;

pub(crate) use self::mutate::mutate;
use super::{ClusterSettings, Extra, Plan, Scenario, USUAL_DISK, link::Link, workload::clients};
use crate::base::{rng::Rng, units::Micros};

const MS: Micros = 1_000;
const SECOND: Micros = 1_000_000;

/// What a swarm's runs have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Swarm {
    /// How long faults go on, at most.
    pub stormy: Micros,
    /// Steps of all clients together, at most.
    pub steps_max: u64,
    /// Members; 0 for a drawn number.
    pub members: u32,
    /// Without faults: for measures of speed.
    pub fair_weather: bool,
}

impl Default for Swarm {
    fn default() -> Self {
        Self { stormy: 40 * SECOND, steps_max: 1_000, members: 0, fair_weather: false }
    }
}

impl Swarm {
    /// The plan of a seed.
    pub fn plan(&self, seed: u64) -> Plan {
        let rng = Rng::of(seed, "plan");
        let mut knobs = knobs(&rng, self.members);
        if !self.fair_weather {
            knobs.tuning = tuning::tuning(&Rng::of(seed, "tuning"));
            threads(&Rng::of(seed, "threads"), &mut knobs);
            often(&Rng::of(seed, "progress"), &mut knobs);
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

    /// The knobs of a tiny world, for runs that bring their own faults and clients.
    pub(crate) fn empty(&self, seed: u64) -> Plan {
        Plan { faults: Vec::new(), clients: Vec::new(), ..self.tiny(seed).plan }
    }

    /// A world beyond the cluster's tolerance. It draws its faults as it runs.
    pub fn disaster(&self, seed: u64) -> Scenario {
        let always = [Extra::VariedFaults, Extra::Disaster, Extra::Overwrites, Extra::Knobs, Extra::Audits];
        Scenario::new(self.empty(seed), always.into_iter().chain(Extra::drawn(seed).take(&Extra::TableFiles)))
    }

    /// The life of an archive. Its clusters have fast disks and links, and WALs that are purged soon.
    pub fn archive_life(&self, seed: u64) -> Scenario {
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
            ..knobs(&rng, members)
        };
        let plan = Plan { seed, knobs, faults: Vec::new(), clients: Vec::new(), calm_from: 0 };
        Scenario::new(plan, [Extra::ArchiveLife])
    }

    /// The dense world of a seed: a very short run of the state machine and the API, in which consensus costs little.
    pub fn dense(&self, seed: u64) -> Scenario {
        let rng = Rng::of(seed, "dense");
        let members = if self.members > 0 { self.members } else { *rng.pick(&[1, 1, 1, 3, 3]) };
        dense::world(&rng, seed, knobs(&rng, members), !self.fair_weather)
    }

    /// The consensus world of a seed: a short run of Raft, membership and storage, in which clients cost little.
    pub(crate) fn consensus(&self, seed: u64) -> Scenario {
        let rng = Rng::of(seed, "consensus");
        let members = if self.members > 0 { self.members } else { *rng.pick(&[1, 2, 3, 3, 3, 3, 3, 5]) };
        consensus::world(&rng, seed, knobs(&rng, members), !self.fair_weather)
    }

    /// A run that is repeated with a power loss at each disk operation of a procedure. By `turn`, that is a snapshot install, a
    /// repair, a forced start, or a takeover and a restore.
    pub fn power_losses(&self, seed: u64, turn: u64) -> Scenario {
        let rng = Rng::of(seed, "power losses");
        recoveries::world(&rng, seed, turn, knobs(&rng, 3))
    }

    /// The tiny world of a seed: a short run in which all clients are at the same few things.
    pub fn tiny(&self, seed: u64) -> Scenario {
        let rng = Rng::of(seed, "tiny");
        let members =
            if self.members > 0 { self.members } else { *rng.pick(&[1, 1, 1, 2, 3, 3, 3, 3, 3, 5]) };
        let mut knobs = knobs(&rng, members);
        knobs.tuning = tuning::tuning(&rng);
        let mut scenario = tiny::world(&rng, seed, knobs, self.stormy);
        let plan = &mut scenario.plan;
        if !self.fair_weather && rng.chance(700_000) {
            plan.faults = faults::faults(&rng, &plan.knobs, plan.calm_from);
            plan.faults.extend(upkeep::work(&rng, &plan.knobs, plan.calm_from));
            faults::spread(&rng, &plan.knobs, plan.calm_from, &mut plan.faults);
            plan.faults.sort_by_key(|fault| fault.at);
            // It has its other extras already; this adds those that are faults.
            scenario.extras.extend(Extra::drawn(seed));
        }
        tiny::set_up_users_first(plan, self.stormy);
        let each = (self.steps_max as usize / plan.clients.len()).max(1);
        plan.clients.iter_mut().for_each(|steps| steps.truncate(each));
        scenario
    }
}

fn knobs(rng: &Rng, members: u32) -> ClusterSettings {
    let tick_ms = *rng.pick(&[10, 50, 100, 100]);
    let sync = (rng.log_between(50, 1_000), rng.log_between(1_000, 20_000));
    // Some logs are short: whoever lags a little needs a snapshot.
    let short = rng.chance(300_000);
    // Some links are slow for the election timeout, as between distant places.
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
            // Some networks are never good, until the liveness phase.
            late: if rng.chance(200_000) { rng.log_between(1_000, 100_000) as u32 } else { 0 },
            twice: if rng.chance(200_000) { rng.log_between(1_000, 100_000) as u32 } else { 0 },
            echoes: if rng.chance(200_000) { rng.log_between(1_000, 300_000) as u32 } else { 0 },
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

/// How members' threads overtake each other, and what they wait for.
fn threads(rng: &Rng, knobs: &mut ClusterSettings) {
    let often = *rng.pick(&[(20_000, 400 * MS), (200_000, 50 * MS), (1_000_000, 5 * MS)]);
    if rng.chance(600_000) {
        knobs.stops = (often.0, rng.log_between(MS, often.1));
    }
    if rng.chance(150_000) {
        slow_rows(rng, knobs);
    }
}

/// Small stores stand for large ones: little is read at once, nothing is in memory, and a row takes long. All keys take more than an
/// election timeout then.
fn slow_rows(rng: &Rng, knobs: &mut ClusterSettings) {
    knobs.read = rng.between(knobs.election() / 400, knobs.election() / 100);
    let tuning = &mut knobs.tuning;
    (tuning.values_bytes_max, tuning.unread_bytes_max) = (1, 1);
    tuning.chunk_keys_max = tuning.chunk_keys_max.min(4);
}

/// Now and then watches are to hear of their progress as often as members look at all, or more often.
fn often(rng: &Rng, knobs: &mut ClusterSettings) {
    if rng.chance(150_000) {
        // Tasks that lag must still be able to send them all, or events wait behind a full queue of them.
        knobs.watch_progress_ms = rng.log_between(1, 2 * knobs.tick_ms).max(4 * knobs.lag.1 / MS);
    }
}

/// How long after their messages echoes come in: from much less than an election timeout to many.
fn echo_after(rng: &Rng, election: Micros) -> (Micros, Micros) {
    (rng.log_between(MS, election), rng.log_between(election, 30 * election))
}
