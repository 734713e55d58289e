//! Draws the faults of a plan: their kinds, their times, and which of them coincide. `Swarm` calls this for most kinds
//! of scenario.
//!
//! A run is either *broad*, with about half of all kinds of faults, or *narrow*, with one to three kinds at a high
//! rate. Faults come alone or in close succession, with or without a burst of client requests. Some wait for a trigger,
//! such as a vote. A fault may have *follow-ups*, which hit the same member while it lasts or just after it ends. It
//! may also *spread* to any number of the other members, at once or in turn. In a short fault phase, faults and the
//! gaps between them are shortened, so that some members recover while others still fail.

use super::{MS, SECOND, draw_subset, echo_after, link_rate};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    plan::{ClusterSettings, Fault, Moment, Timed, Who, link::Link},
};

/// The number of faults at which a run stops drawing more. Further faults would only mask each other.
const FAULTS_MAX: usize = 120;

/// The maximum number of request bursts in a run. Bursts cost more CPU time than any fault.
const BURSTS_MAX: usize = 24;

/// Kinds of faults are numbered from 0 to below this value, and drawn uniformly. A kind that should be more frequent
/// has several numbers.
const KINDS: u64 = 39;

/// The numbers of the kinds of faults that add a member to the cluster.
const GROWTH: [u64; 2] = [28, 29];

/// The numbers of the kinds of faults that usually follow another fault on the same member, repeated by weight. Most
/// are crashes and disk faults.
const FOLLOWING: [u64; 11] = [0, 0, 1, 1, 1, 3, 6, 7, 11, 12, 16];

/// The error numbers of injected disk errors, repeated by weight: mostly `EIO` and `ENOSPC`, but also `EACCES`,
/// `EMFILE`, `EROFS` and `EDQUOT`.
const ERRNOS: [i32; 8] = [5, 5, 28, 28, 13, 24, 30, 122];

/// A fault phase of at most this length counts as short: its faults and the gaps between them are scaled down to fit.
const SHORT: Micros = 8 * SECOND;

/// The parameters from which one run's faults are drawn: which kinds occur, how far apart, and how often they coincide.
struct FaultMix {
    kinds: Vec<u64>,
    /// The typical time between two faults.
    pause: Micros,
    /// The chance in a million that the next fault begins within one election timeout of the previous fault.
    together: u32,
    /// The chance in a million that a burst of client requests accompanies a fault.
    burst: u32,
    /// The chance in a million that a fault is followed by more faults on the same member.
    follow_ups: u32,
    election: Micros,
    /// The length of the fault phase if it is at most `SHORT`, and otherwise `None`.
    short: Option<Micros>,
}

impl FaultMix {
    fn draw(rng: &Rng, knobs: &ClusterSettings, calm_from: Micros) -> Self {
        let election = knobs.election_timeout();
        let narrow = rng.chance(400_000);
        let mut kinds: Vec<u64> = if narrow {
            (0..rng.between(1, 3)).map(|_| rng.below(KINDS)).collect()
        } else {
            draw_subset(rng, 0..KINDS, 550_000)
        };
        // Small clusters often grow.
        if knobs.members < 3 && rng.chance(600_000) {
            kinds.extend(GROWTH);
        }

        let short = if calm_from <= SHORT { Some(calm_from) } else { None };
        let (pause_min, pause_max) = match short {
            Some(phase) => (phase / 16, phase / 4),
            None if narrow => (election, 4 * SECOND.max(election)),
            None => (200 * MS, 8 * SECOND),
        };
        Self {
            kinds,
            pause: rng.log_between(pause_min, pause_max),
            together: *rng.pick(&[0, 0, 200_000, 500_000]),
            burst: *rng.pick(&[0, 150_000, 500_000, 900_000]),
            follow_ups: *rng.pick(&[0, 0, 150_000, 400_000]),
            election,
            short,
        }
    }

    /// Fits the duration `span` of a fault into a short fault phase: if it exceeds half of the phase, it is usually
    /// replaced by a shorter one. In a long phase it is returned unchanged.
    fn fit_into_fault_phase(&self, rng: &Rng, span: Micros) -> Micros {
        match self.short {
            Some(phase) if span > phase / 2 && rng.chance(800_000) => rng.between(phase / 16, phase / 2),
            Some(_) | None => span,
        }
    }

    /// Draws how long a member stays down, up to `max`.
    fn draw_downtime(&self, rng: &Rng, max: Micros) -> Micros {
        self.fit_into_fault_phase(rng, rng.log_between(10 * MS, max))
    }

    /// Draws the duration of a fault, on the scale of the election timeout: usually from an eighth of it to six times
    /// it.
    fn draw_duration(&self, rng: &Rng) -> Micros {
        let election = self.election;
        let (low, high) =
            if rng.chance(150_000) { (2 * election, 15 * SECOND) } else { (election / 8, election * 6) };
        self.fit_into_fault_phase(rng, rng.log_between(low, high))
    }
}

/// Draws the faults for a run whose fault phase ends at `calm_from`, each with its start time.
pub fn faults(rng: &Rng, knobs: &ClusterSettings, calm_from: Micros) -> Vec<Timed<Fault>> {
    let mix = FaultMix::draw(rng, knobs, calm_from);
    draw(rng, knobs, calm_from, mix, BURSTS_MAX)
}

/// Draws faults of one to four kinds that repeat every one or two election timeouts until `calm_from`, with at most two
/// request bursts.
pub(super) fn draw_concentrated(rng: &Rng, knobs: &ClusterSettings, calm_from: Micros) -> Vec<Timed<Fault>> {
    let mut kinds: Vec<u64> = (0..rng.between(1, 4)).map(|_| rng.below(KINDS)).collect();
    if knobs.members < 3 {
        kinds.extend(GROWTH);
    }
    let pause = rng.log_between(knobs.election_timeout() / 2, 2 * knobs.election_timeout());
    let mix = FaultMix { kinds, pause, burst: 0, ..FaultMix::draw(rng, knobs, calm_from) };
    draw(rng, knobs, calm_from, mix, 2)
}

fn draw(
    rng: &Rng,
    knobs: &ClusterSettings,
    calm_from: Micros,
    mix: FaultMix,
    bursts_max: usize,
) -> Vec<Timed<Fault>> {
    let mut faults = Vec::new();
    if mix.kinds.is_empty() {
        return faults;
    }
    // Usually the cluster gets some time to start before the first fault.
    let mut at = if rng.chance(700_000) { (2 * SECOND).min(calm_from / 4) } else { 0 };
    let mut bursts = 0;
    while faults.len() < FAULTS_MAX {
        at += if rng.chance(mix.together) {
            rng.below(mix.election.min(calm_from / 4))
        } else {
            rng.between(mix.pause / 4, mix.pause * 2)
        };
        if at >= calm_from {
            break;
        }

        let mut drawn = draw_timed_faults(rng, knobs, &mix, *rng.pick(&mix.kinds));
        if let Some(first) = drawn.last()
            && rng.chance(mix.follow_ups)
        {
            drawn.extend(follow_ups(rng, knobs, &mix, first));
        }
        for Timed { at: after, what } in drawn.into_iter().filter(|fault| at + fault.at < calm_from) {
            // A request burst needs no second burst to accompany it.
            let is_burst = matches!(what, Fault::Rush { .. });
            let wants_burst = !is_burst && rng.chance(mix.burst);
            if bursts == bursts_max && is_burst {
                continue;
            }
            if bursts < bursts_max && wants_burst {
                // The burst starts just before the fault, so that both resolve their target to the same member.
                faults.push(Timed { at: at + after, what: draw_burst(rng, &mix, burst_target(&what)) });
            }
            if is_burst || wants_burst {
                bursts = bursts_max.min(bursts + 1);
            }
            faults.push(Timed { at: at + after + 1, what });
        }
    }
    faults
}

/// Adds copies of some single-member `faults` that target other members, up to all of them. At run time, the nemesis
/// still limits which members' disks may be damaged.
pub(super) fn spread(rng: &Rng, knobs: &ClusterSettings, calm_from: Micros, faults: &mut Vec<Timed<Fault>>) {
    let rate = *rng.pick(&[0, 50_000, 200_000, 500_000]);
    let mut more = Vec::new();
    for Timed { at, what } in faults.iter() {
        if matches!(what, Fault::Rush { .. }) || !rng.chance(rate) {
            continue;
        }

        let mut members: Vec<Address> =
            (1..=knobs.members).filter(|member| what.who() != Some(Who::At(*member))).collect();
        let gap = *rng.pick(&[0, rng.log_between(1, what.span()), what.span()]);
        let copies = rng.between(1, members.len() as u64).min(members.len() as u64);
        for turn in 1..=copies {
            let member = members.swap_remove(rng.below(members.len() as u64) as usize);
            if let Some(copy) = what.aimed_at(Who::At(member)) {
                more.push(Timed { at: at + turn * gap, what: copy });
            }
        }
    }
    faults.extend(more.into_iter().filter(|fault| fault.at < calm_from).take(FAULTS_MAX / 2));
}

/// Draws a fault for `who` that follows another fault or a trigger. It is mostly of one of the numbered kinds in
/// `usual`, and occasionally of any kind.
fn draw_follow_up(rng: &Rng, knobs: &ClusterSettings, mix: &FaultMix, who: Who, usual: &[u64]) -> Fault {
    if rng.chance(250_000)
        && let Some(fault) = draw_simultaneous(rng, knobs, mix, rng.below(KINDS)).pop()
        && !matches!(fault, Fault::Trap { .. } | Fault::Rush { .. })
    {
        return fault.aimed_at(who).unwrap_or(fault);
    }
    draw_simple(rng, knobs, mix, who, *rng.pick(usual))
}

/// Draws one to three faults that follow `first` on the same member. Each begins during the previous fault or shortly
/// after its end.
fn follow_ups(rng: &Rng, knobs: &ClusterSettings, mix: &FaultMix, first: &Timed<Fault>) -> Vec<Timed<Fault>> {
    let mut at = first.at;
    let mut span = first.what.span();
    let mut faults = Vec::new();
    for _ in 0..rng.between(1, 3) {
        let into_previous = if rng.chance(300_000) { rng.below(span) } else { span };
        at += into_previous + rng.log_between(2, mix.election);
        let what = draw_follow_up(rng, knobs, mix, Who::Struck, &FOLLOWING);
        span = what.span();
        faults.push(Timed { at, what });
    }
    faults
}

/// Returns the member at which to aim a request burst that accompanies `fault`: the fault's target, or the leader if it
/// has none.
fn burst_target(fault: &Fault) -> Who {
    fault.who().unwrap_or(Who::Leader)
}

fn draw_burst(rng: &Rng, mix: &FaultMix, who: Who) -> Fault {
    let span = rng.log_between(mix.election, mix.election * 4);
    burst_for(rng, who, span)
}

fn burst_for(rng: &Rng, who: Who, span: Micros) -> Fault {
    let looks = rng.chance(500_000);
    let leases = rng.chance(200_000);
    Fault::Rush { who, pause: rng.log_between(span / 60, span / 8), span, looks, leases }
}

/// Draws a request burst that lasts as long as `fault`, and at least one election timeout.
fn burst_during(rng: &Rng, mix: &FaultMix, fault: &Fault) -> Fault {
    let span = fault.span().max(mix.election);
    burst_for(rng, burst_target(fault), span)
}

/// Draws the target of a fault. The leader is the most likely one.
pub(super) fn draw_target(rng: &Rng, knobs: &ClusterSettings) -> Who {
    match rng.below(10) {
        0..4 => Who::Leader,
        4..6 => Who::Follower,
        6 => Who::Newest,
        _ => Who::At(rng.between(1, u64::from(knobs.members)) as Address),
    }
}

/// Draws the faults of the kind with the number `kind`. Their times are relative to the start of the first one.
fn draw_timed_faults(rng: &Rng, knobs: &ClusterSettings, mix: &FaultMix, kind: u64) -> Vec<Timed<Fault>> {
    match kind {
        35 => leader_outage(rng, mix),
        _ => draw_simultaneous(rng, knobs, mix, kind).into_iter().map(|what| Timed { at: 0, what }).collect(),
    }
}

/// Draws the faults of the kind with the number `kind`: a single fault, or several that begin at the same time.
fn draw_simultaneous(rng: &Rng, knobs: &ClusterSettings, mix: &FaultMix, kind: u64) -> Vec<Fault> {
    match kind {
        14 | 30 | 34 => leader_transfer(rng, knobs, mix),
        0..17 => vec![draw_simple(rng, knobs, mix, draw_target(rng, knobs), kind)],
        17 | 18 => vec![draw_trap(rng, knobs, mix)],
        19 | 20 => draw_repeated_partition(rng, mix),
        21 => {
            let low = rng.log_between(MS, SECOND);
            let high = rng.log_between(10 * MS, 12 * SECOND);
            let span = mix.draw_duration(rng).max(2 * high);
            draw_subset(rng, 1..=knobs.members, 750_000)
                .into_iter()
                .map(|member| Fault::SlowDisk { who: Who::At(member), sync: (low.min(high), high), span })
                .collect()
        }
        22 => vec![draw_damage(rng, knobs, mix)],
        23 => vec![Fault::Update { who: draw_target(rng, knobs) }; rng.between(1, 3) as usize],
        24 => vec![draw_burst(rng, mix, draw_target(rng, knobs))],
        31 | 32 => {
            let fault = if kind == 31 {
                draw_simple(rng, knobs, mix, draw_target(rng, knobs), 31)
            } else {
                // Around one election timeout, so that a held message may or may not be obsolete when it arrives.
                let who = if rng.chance(500_000) { Who::Follower } else { draw_target(rng, knobs) };
                draw_hold(rng, who, rng.between(mix.election / 3, mix.election * 3 / 2))
            };
            vec![burst_during(rng, mix, &fault), fault]
        }
        33 => lagging_follower(rng, knobs, mix),
        36 => {
            vec![Fault::LoseTables { who: draw_target(rng, knobs), down: mix.draw_downtime(rng, 2 * SECOND) }]
        }
        37 => {
            let rounds = rng.log_between(2, 15) as u8;
            let up = mix.fit_into_fault_phase(rng, rng.log_between(mix.election / 8, 3 * mix.election));
            let fault = Fault::CrashLoop { who: draw_target(rng, knobs), rounds, up };
            vec![burst_during(rng, mix, &fault), fault]
        }
        // These bits of the offset make the nemesis corrupt a backend row.
        38 => vec![Fault::Rot {
            who: draw_target(rng, knobs),
            file: 0,
            offset: (4 << 16) + rng.below(1 << 16),
            mask: 1,
            down: mix.draw_downtime(rng, 2 * SECOND),
        }],
        _ => draw_membership_change(rng, knobs, mix, kind),
    }
}

/// Draws a fault that corrupts data on a member's disk: bit rot or a misdirected write.
fn draw_damage(rng: &Rng, knobs: &ClusterSettings, mix: &FaultMix) -> Fault {
    let who = draw_target(rng, knobs);
    let down = mix.draw_downtime(rng, 2 * SECOND);
    let one = rng.below(1 << 20);
    let other = rng.below(1 << 20);
    if rng.chance(300_000) {
        return Fault::Misdirect { who, from: one, to: other, down };
    }
    Fault::Rot {
        who,
        file: one,
        offset: other,
        mask: *rng.pick(&[1 << rng.below(8), rng.between(1, 255) as u8]),
        down,
    }
}

/// The directions that a network fault can affect, as `(inbound, outbound)` pairs.
const DIRECTIONS: [(bool, bool); 3] = [(true, true), (true, false), (false, true)];

/// Draws a single, simple fault of the kind with the number `kind`, such as a crash, a partition or a slow disk. If
/// that kind has a target, it is `who`.
fn draw_simple(rng: &Rng, knobs: &ClusterSettings, mix: &FaultMix, who: Who, kind: u64) -> Fault {
    let span = mix.draw_duration(rng);
    let down = mix.draw_downtime(rng, 6 * SECOND);
    // Members that join get the next addresses.
    let last = knobs.members + if rng.chance(150_000) { 2 } else { 0 };
    let draw_address = || rng.between(1, u64::from(last)) as Address;
    match kind {
        0 => Fault::Crash { who, power: false, down },
        1 | 2 => Fault::Crash { who, power: true, down },
        3 | 4 => Fault::CrashInDisk { who, operation: disk_operation(rng), down: down.max(300 * MS) },
        5 => Fault::CrashAll { power: rng.chance(700_000), down },
        // Some pauses outlast a lease.
        6 => Fault::Pause {
            who,
            span: if rng.chance(400_000) {
                mix.fit_into_fault_phase(rng, rng.log_between(SECOND, 15 * SECOND))
            } else {
                span
            },
        },
        7 => {
            let (inbound, outbound) = *rng.pick(&DIRECTIONS);
            Fault::Isolate { who, inbound, outbound, span }
        }
        8 => Fault::Split { side: draw_subset(rng, 1..=last, 500_000), span },
        9 => Fault::CutLink { from: draw_address(), to: draw_address(), span },
        10 => Fault::Weather { link: bad_link(rng, knobs), span: span * 2 },
        11 => Fault::Stall { who, span },
        12 => Fault::DiskError {
            who,
            operation: disk_operation(rng),
            errno: *rng.pick(&ERRNOS),
            down: down.max(300 * MS),
        },
        13 => {
            let slowest = rng.log_between(10 * MS, 2 * SECOND);
            Fault::SlowDisk { who, sync: (rng.log_between(MS, slowest), slowest), span }
        }
        14 => Fault::MoveLeader { to: draw_address() },
        15 => Fault::ClockRate {
            who,
            rate: rng.between(1_000_000 - knobs.drift_ppm / 2, 1_000_000 + knobs.drift_ppm / 2),
            span: span * 4,
        },
        16 => draw_hold(rng, who, span),
        _ => {
            let (inbound, outbound) = *rng.pick(&DIRECTIONS);
            Fault::Lag { who, inbound, outbound, link: draw_slow_link(rng, knobs, mix), span }
        }
    }
}

/// Draws after how many operations a disk fails.
fn disk_operation(rng: &Rng) -> u64 {
    let latest = *rng.pick(&[60, 60, 1_000]);
    rng.log_between(1, latest)
}

/// Draws a fault that holds back the inbound or outbound messages of `who` for `span`.
fn draw_hold(rng: &Rng, who: Who, span: Micros) -> Fault {
    let (inbound, outbound) = *rng.pick(&DIRECTIONS);
    let spread = if rng.chance(400_000) { 0 } else { rng.log_between(MS, span.max(MS)) };
    Fault::Hold { who, inbound, outbound, span, bulk: rng.chance(500_000), spread }
}

/// Draws an unreliable link whose latency varies by up to 1.5 election timeouts, so that messages are heavily
/// reordered.
fn draw_slow_link(rng: &Rng, knobs: &ClusterSettings, mix: &FaultMix) -> Link {
    let delay = (50, rng.log_between(mix.election / 16, mix.election * 3 / 2));
    Link { delay, ..bad_link(rng, knobs) }
}

/// Draws a fault that repeatedly partitions the current leader from the majority, usually together with a request
/// burst.
fn draw_repeated_partition(rng: &Rng, mix: &FaultMix) -> Vec<Fault> {
    let fault = Fault::Seesaw {
        rounds: rng.between(2, 5) as u8,
        span: rng.log_between(mix.election, mix.election * 4),
        back: rng.chance(500_000),
    };
    if rng.chance(600_000) { vec![burst_during(rng, mix, &fault), fault] } else { vec![fault] }
}

/// Draws faults that make a member, usually a follower, fall behind during a request burst. It then gets the missed
/// entries or snapshots all at once.
fn lagging_follower(rng: &Rng, knobs: &ClusterSettings, mix: &FaultMix) -> Vec<Fault> {
    let span = mix.fit_into_fault_phase(rng, rng.log_between(mix.election, 8 * mix.election));
    let who = if rng.chance(700_000) { Who::Follower } else { draw_target(rng, knobs) };
    let mut faults = vec![burst_for(rng, Who::Leader, span)];
    faults.push(if rng.chance(500_000) {
        Fault::Hold {
            who,
            inbound: true,
            outbound: false,
            span,
            bulk: true,
            spread: rng.log_between(MS, mix.election),
        }
    } else {
        Fault::Isolate { who, inbound: true, outbound: rng.chance(500_000), span }
    });
    if rng.chance(500_000) {
        let sync = (rng.log_between(MS, 20 * MS), rng.log_between(20 * MS, SECOND));
        faults.push(Fault::SlowDisk { who, sync, span: span * 3 });
    }
    faults
}

/// Draws a request burst that renews a lease, and a pause, isolation or disk stall of the leader that may outlast the
/// lease's TTL. Meanwhile the lease is renewed at other members.
fn leader_outage(rng: &Rng, mix: &FaultMix) -> Vec<Timed<Fault>> {
    let who = Who::Leader;
    let after = mix.fit_into_fault_phase(rng, rng.log_between(300 * MS, 3 * SECOND));
    let span = rng.between(SECOND, 9 * SECOND);
    let what = match rng.below(5) {
        0..3 => Fault::Pause { who, span },
        3 => Fault::Isolate { who, inbound: true, outbound: true, span },
        _ => Fault::Stall { who, span },
    };
    let burst_span = after + span + SECOND;
    let pause = rng.log_between(burst_span / 60, burst_span / 20);
    let burst = Fault::Rush { who, pause, span: burst_span, looks: rng.chance(500_000), leases: true };
    vec![Timed { at: 0, what: burst }, Timed { at: after, what }]
}

/// Draws a leadership transfer, often with other faults during it. In a quarter of the cases it draws a jump of a wall
/// clock instead.
fn leader_transfer(rng: &Rng, knobs: &ClusterSettings, mix: &FaultMix) -> Vec<Fault> {
    let who = draw_target(rng, knobs);
    if rng.chance(250_000) {
        // From a small NTP step to a whole month.
        let by_ms = rng.log_between(100, *rng.pick(&[100_000, 30 * 86_400_000])) as i64;
        return vec![Fault::WallJump { who, by_ms: by_ms * rng.pick(&[-1, 1]) }];
    }
    let mut faults = Vec::new();
    if rng.chance(650_000) {
        let on = *rng.pick(&[Moment::HandsOver, Moment::Campaigns, Moment::Campaigns, Moment::Leads]);
        faults.push(trap_on(rng, knobs, mix, on, 0));
    }
    if rng.chance(400_000) {
        // Reorder the messages between the leader and the transferee, while clients keep sending requests.
        faults.push(draw_burst(rng, mix, Who::Leader));
        let (inbound, outbound) = *rng.pick(&DIRECTIONS);
        let link = draw_slow_link(rng, knobs, mix);
        faults.push(Fault::Lag { who: Who::Leader, inbound, outbound, link, span: mix.draw_duration(rng) });
    }
    faults.push(draw_simple(rng, knobs, mix, who, 14));
    faults
}

/// Draws one or two membership changes of the kind with the number `kind` (replace, remove or add), often with a fault
/// that is triggered while they are in progress.
fn draw_membership_change(rng: &Rng, knobs: &ClusterSettings, mix: &FaultMix, kind: u64) -> Vec<Fault> {
    let down = mix.draw_downtime(rng, 6 * SECOND);
    let draw_change = || match kind {
        25 | 26 => Fault::Replace { who: draw_target(rng, knobs), learner: rng.chance(500_000), down },
        27 => Fault::Leave { who: draw_target(rng, knobs), linger: rng.log_between(1, 10 * SECOND) },
        _ => match rng.below(3) {
            0 | 1 => Fault::Join { learner: true, promote: rng.chance(800_000) },
            _ => Fault::Join { learner: false, promote: false },
        },
    };
    let mut faults = vec![draw_change()];
    if rng.chance(300_000) {
        faults.push(draw_change());
    }
    if rng.chance(700_000) {
        // A joining member causes one membership change when it is added, and another when it is promoted.
        let (on, skip) = if rng.chance(600_000) {
            (Moment::Asked, 0)
        } else {
            (Moment::Changes, rng.below(2 * u64::from(knobs.members) + 2))
        };
        faults.push(trap_on(rng, knobs, mix, on, skip));
    }
    if rng.chance(400_000) {
        // The leader crashes right after a change, possibly before the others know that it is committed.
        let on = *rng.pick(&[Moment::Asked, Moment::LeaderChanges, Moment::LeaderChanges]);
        let skip = if on == Moment::Asked { 0 } else { rng.below(2) };
        let what = Box::new(Fault::Crash { who: Who::Struck, power: rng.chance(500_000), down });
        faults.push(Fault::Trap { on, skip, after: rng.log_between(1, 20 * MS), what });
    }
    faults
}

fn draw_trap(rng: &Rng, knobs: &ClusterSettings, mix: &FaultMix) -> Fault {
    let skip = if rng.chance(700_000) { 0 } else { rng.log_between(1, 20) };
    trap_on(rng, knobs, mix, *rng.pick(&Moment::ALL), skip)
}

/// Draws a trap: a fault that is injected shortly after an event of the kind `on`, once `skip` such events have passed.
fn trap_on(rng: &Rng, knobs: &ClusterSettings, mix: &FaultMix, on: Moment, skip: u64) -> Fault {
    let who = if rng.chance(600_000) { Who::Struck } else { draw_target(rng, knobs) };
    // Mostly crashes; otherwise faults that separate a member from the others.
    let what = Box::new(draw_follow_up(rng, knobs, mix, who, &[0, 1, 1, 1, 3, 6, 7, 7, 11, 16, 31]));
    Fault::Trap { on, skip, after: rng.log_between(1, 200 * MS), what }
}

fn bad_link(rng: &Rng, knobs: &ClusterSettings) -> Link {
    Link {
        loss: link_rate(rng, 500_000, 900_000),
        twice: link_rate(rng, 500_000, 500_000),
        delay: (50, rng.log_between(1_000, knobs.tick_ms * MS * 3)),
        late: link_rate(rng, 500_000, 200_000),
        echoes: link_rate(rng, 300_000, 500_000),
        echo_after: echo_after(rng, knobs.election_timeout()),
        ..Link::default()
    }
}
