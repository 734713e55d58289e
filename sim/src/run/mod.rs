//! Executes one simulated run of a plan and returns its [`Verdict`]. The command line and the tests call this module;
//! its submodules hold the liveness checks and the special kinds of runs.
//!
//! A run begins with the **fault phase**: until `calm_from` anything may fail, and only safety is required. In the
//! **liveness phase** all faults end and stopped members restart. Every member must then serve and agree with the
//! others, within the bounds in [`Settings`]. Finally the oracles check the recorded history.

mod archive;
mod availability;
mod convergence;
pub mod coverage;
mod damaged_leader;
mod disaster;
mod divergence;
mod early_end;
mod endpoint;
mod failover;
mod filling_disks;
mod final_checks;
mod forced;
pub(crate) mod judged;
mod leaderless;
mod liveness;
mod lost;
mod power_losses;
mod preconditions;
mod prologue;
mod quiet;
mod resources;
mod routine_requests;
mod services;
mod settings;
mod slow_disks;
pub(crate) mod stuck;
mod workloads;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use kontiki::wire::etcdserverpb as pb;
use serde::{Deserialize, Serialize};

use self::{
    coverage::Coverage,
    liveness::{
        CHECK_TIMEOUT, check_removed_are_rejected, disarm_orphaned_alarms, grant_expiring_leases,
        has_lost_quorum, lead_in_turn, live_voters, prove_alive, query_final_state, send_puts,
        stop_removed_members, transfer_to_lost_member,
    },
    lost::Lost,
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::{self, Exemption, rule_list::Need},
    clients::{
        client::{Client, Passwords},
        quotas::Quotas,
        workload::Setup,
    },
    cluster::{
        knobs,
        probe::{Event, Traced},
        world::{End, PlannedLoss, World},
    },
    drivers::{
        AnyHost, holds,
        host::{Host, Process, Work},
        storm::{Executor, Order},
    },
    history::History,
    managed,
    nemesis::{Nemesis, OPERATOR_MAX},
    plan::{Ending, FinalCheck, Plan, PrologueStep, Scenario, ScenarioOption, link::Link},
    proxy,
};

/// The grace period between the end of the faults and the liveness checks.
pub const SETTLE: Micros = 30_000_000;

/// The minimum time for which a run continues after the grace period [`SETTLE`], while liveness is checked.
pub const CALM: Micros = 5_000_000;

/// How long after the end of the faults the run grants short leases, to check that they expire.
const LEASES_AFTER: Micros = 16_000_000;

/// How often a run checks whether the members have sent more peer messages than any healthy run does.
const COUNT_MESSAGES_EVERY: Micros = 50_000;

/// The result of a simulated run: the violations that were found, and statistics.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Verdict {
    /// The violated rules, one message each, with the likely root cause first. Empty if the run passed.
    pub violations: Vec<String>,
    /// The number of revisions that the oracles could check with certainty, and the total number of revisions.
    pub judged: (u64, u64),
    /// The questions that the oracles could not decide within their search budget, one sentence each. These are not
    /// violations.
    pub undecided: Vec<String>,
    /// A hash over the run's messages, responses and their times. Two runs of the same scenario must have the same
    /// hash.
    pub hash: u64,
    /// The length of the run in virtual time.
    pub simulated: Duration,
    /// The CPU time spent on the simulation, and the CPU time spent on the oracles afterwards.
    pub took: (Duration, Duration),
    /// How often each counted event happened, by name. The uses of each exemption ([`Exemption`]) are included under
    /// its key. Keys that begin with `judged: ` count the judgements of a rule, and those that begin with `need: ` name
    /// the properties of the scenario on which rules depend.
    pub counts: BTreeMap<String, u64>,
    /// The number of client calls for each combination of method and outcome. The key is the two names, separated by a
    /// space.
    pub outcomes: BTreeMap<String, u64>,
    /// The combinations of requests, outcomes and faults that the run reached.
    pub coverage: Coverage,
    /// The run's trace of events. Empty unless the caller asked to keep it.
    #[serde(skip)]
    pub trace: Vec<Traced>,
    /// The recorded history that the oracles checked. Empty unless the caller asked to keep the trace or the history.
    #[serde(skip)]
    pub history: History,
}

impl Verdict {
    /// Whether the run had no violations.
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }

    /// Whether the run had the event, call outcome or exemption, or judged the rule, that is called `name` in the
    /// summary of `sim run`.
    #[doc(hidden)]
    pub fn reaches(&self, name: &str) -> bool {
        let key = match Exemption::ALL.iter().find(|exemption| format!("{exemption:?}") == name) {
            Some(exemption) => exemption.key(),
            None => name,
        };
        let count = self.counts.get(key).or(self.outcomes.get(name));
        count.is_some_and(|count| *count > 0) || judged::judgements(self, name) > 0
    }
}

/// Runs a plan on the event-loop driver, with the scenario options that its seed draws. With `keep_trace`, the verdict
/// includes the trace and the history.
pub fn storm(plan: &Plan, keep_trace: bool) -> Verdict {
    storm_scenario(&Scenario::drawn(plan.clone()), keep_trace)
}

/// Runs a scenario on the event-loop driver. A panic in a member counts as a violation. With `keep_trace`, the verdict
/// includes the trace and the history.
pub fn storm_scenario(scenario: &Scenario, keep_trace: bool) -> Verdict {
    on_event_loop(scenario, keep_trace, keep_trace)
}

/// Runs a scenario on the event-loop driver, and returns a verdict that includes the history but no trace.
pub(crate) fn storm_with_history(scenario: &Scenario) -> Verdict {
    on_event_loop(scenario, false, true)
}

fn on_event_loop(scenario: &Scenario, keep_trace: bool, keep_history: bool) -> Verdict {
    if scenario.extras.contains(&ScenarioOption::Managed) {
        run_managed(scenario.plan.seed)
    } else if scenario.extras.contains(&ScenarioOption::EveryPowerLoss) {
        power_losses::enumerate(scenario, |scenario, loss| {
            once_on_event_loop(scenario, loss, keep_trace, keep_history)
        })
    } else {
        once_on_event_loop(scenario, None, keep_trace, keep_history)
    }
}

fn once_on_event_loop(
    scenario: &Scenario,
    loss: Option<Arc<PlannedLoss>>,
    keep_trace: bool,
    keep_history: bool,
) -> Verdict {
    let began = cpu_time();
    Exemption::take_counts();
    judged::begin();
    let Scenario { plan, extras, .. } = scenario;
    let executor = Executor::new();
    let host = AnyHost::EventLoop(executor.clone());
    let mut world = World::with_extras(host, plan.knobs.clone(), plan.seed, extras.clone(), keep_trace);
    world.planned_loss = loss;

    let order = if plan.knobs.drawn_order { Order::Drawn } else { Order::Turn };
    let rng = Rng::of(plan.seed, "order");
    let running = world.clone();
    let scenario = scenario.clone();
    let run = || {
        let main = async move {
            if running.has(ScenarioOption::ArchiveLife) {
                archive::life::run(&running, &scenario.plan).await;
                return;
            }
            tokio::select! {
                biased;
                () = drive_scenario(&running, &scenario) => {}
                () = limit_messages(&running) => {}
            }
        };
        let done = if world.has(ScenarioOption::Priorities) {
            executor.run_by_priority(&rng, main)
        } else {
            executor.run(&rng, order, main)
        };
        if done.is_none() {
            world.fail("nothing was left that could ever happen".into());
        }
    };
    let panicked = stuck::with_watchdog(plan.seed, || executor.now(), || crate::base::panics::caught(run));
    if let Some(panic) = panicked {
        world.fail(panic);
    }

    let verdict = judge(&world, plan, began, keep_history);
    world.end();
    executor.clear();
    verdict
}

fn run_managed(seed: u64) -> Verdict {
    judged::begin();
    let began = cpu_time();
    let managed::Outcome { violations, counts, hash, .. } = managed::run(seed);
    Verdict {
        violations: violations
            .iter()
            .map(|text| format!("{text} (see `sim managed --seed {seed} --log`)"))
            .collect(),
        counts: counts
            .into_iter()
            .map(|(what, count)| (format!("managed: {what}"), count))
            .chain(judged::take(&[Need::Managed]))
            .collect(),
        hash,
        took: (cpu_time().saturating_sub(began), Duration::ZERO),
        ..Verdict::default()
    }
}

/// Runs a plan on the madsim driver, with the scenario options that its seed draws. With `keep_trace`, the verdict
/// includes the trace and the history.
#[cfg(madsim)]
pub fn whole(plan: &Plan, keep_trace: bool) -> Verdict {
    whole_scenario(&Scenario::drawn(plan.clone()), keep_trace)
}

/// Runs a scenario on the madsim driver. With `keep_trace`, the verdict includes the trace and the history.
#[cfg(madsim)]
pub fn whole_scenario(scenario: &Scenario, keep_trace: bool) -> Verdict {
    let began = cpu_time();
    Exemption::take_counts();
    judged::begin();
    let Scenario { plan, extras, .. } = scenario.clone();
    let verdict = std::sync::Mutex::new(Verdict::default());
    let panicked = crate::base::panics::caught(|| {
        let run = async {
            let host = AnyHost::Madsim(crate::drivers::whole::MadsimHost::new());
            let world = World::with_extras(host, plan.knobs.clone(), plan.seed, extras, keep_trace);
            // Run on the clients' node, because the runtime's own node has no address to call from.
            let (done, ended) = tokio::sync::oneshot::channel();
            let driven = world.clone();
            let scenario = scenario.clone();
            world.host.spawn(
                Process::WORLD,
                Box::pin(async move {
                    drive_scenario(&driven, &scenario).await;
                    let _ = done.send(());
                }),
            );
            if ended.await.is_err() {
                world.fail("the run's own task was dropped".into());
            }
            let judged = judge(&world, &plan, began, keep_trace);
            world.end();
            judged
        };
        let judged = crate::drivers::whole::run(plan.seed, run);
        *crate::base::lock::lock(&verdict) = judged;
    });
    let mut verdict = crate::base::lock::unlock(verdict);
    verdict.violations.extend(panicked);
    verdict
}

/// Takes the simulated cluster `world` through the fault and liveness phases of `plan`, on either driver. Violations
/// are recorded in `world`; the caller runs the oracles on the history afterwards.
pub async fn drive<H: Host>(world: &World<H>, plan: &Plan) {
    let scenario = Scenario::new(plan.clone(), world.scenario_options());
    drive_scenario(world, &scenario.with_drawn_checks()).await;
}

/// Does the work of [`drive`] for a plan that may have a prologue, tasks and final checks. The scenario options are
/// those of `world`.
async fn drive_scenario<H: Host>(world: &World<H>, scenario: &Scenario) {
    let plan = &scenario.plan;
    if let Err(fault) = world.set_age(scenario.prologue.age) {
        world.fail(format!("oracle/blind: the cluster's age can't be set: {fault}"));
        return;
    }
    if world.has(ScenarioOption::ArchiveLife) {
        world.fail("oracle/blind: an archive's clusters share addresses; use --driver storm".into());
        return;
    }
    if world.has(ScenarioOption::Knobs) {
        knobs::begin(plan.seed, world.probe.clone());
    }
    if world.has(ScenarioOption::Disaster) {
        disaster::run(world, plan).await;
        return;
    }
    if world.has(ScenarioOption::FillingDisks) {
        filling_disks::run(world, plan).await;
    } else {
        futures_util::future::join(phases(world, scenario), forced::force_new_cluster(world, plan)).await;
    }
    resources::examine(world).await;
}

/// Starts the members, and all that happens to them in the fault phase. Returns the workloads' final checks.
fn begin_faults<H: Host>(world: &World<H>, scenario: &Scenario, nemesis: &Nemesis<H>) -> Vec<Work> {
    let plan = &scenario.plan;
    world.begin_fault_phase(plan.calm_from);
    if world.has(ScenarioOption::Holds) {
        let probe = world.probe.clone();
        holds::begin(world.host.clone(), plan.seed, plan.calm_from, move |hold| probe.held(&hold));
    }
    if !world.has(ScenarioOption::EarlyEnd) {
        archive::begin(world, plan);
    }
    for address in world.addresses() {
        world.start(address);
    }
    nemesis.unleash(plan);
    nemesis.schedule_tasks(plan, &scenario.tasks);

    let steps = &scenario.prologue.steps;
    let has_quotas = world.has(ScenarioOption::Quotas) || steps.contains(&PrologueStep::ChangeQuota);
    let setup = Setup {
        world,
        plan,
        passwords: Passwords::default(),
        shared: Arc::default(),
        quotas: has_quotas.then(|| Arc::new(Quotas::new(world, plan))),
        settled_at: plan.calm_from + SETTLE,
        ends_at: plan.calm_from + SETTLE + CALM,
    };
    prologue::start(&setup, nemesis, steps);
    workloads::start(&setup)
}

/// Records in the trace that the phase `name` begins.
fn trace_phase<H: Host>(world: &World<H>, name: &str) {
    world.probe.event(|| Event::Phase { name: name.to_owned() });
}

/// Runs the fault phase, the grace period, and then the checks of the liveness phase.
async fn phases<H: Host>(world: &World<H>, scenario: &Scenario) {
    let plan = &scenario.plan;
    trace_phase(world, "storm");
    let end = plan.calm_from + SETTLE + CALM;
    let nemesis = Nemesis::new(world.clone(), plan);
    let mut checks = begin_faults(world, scenario, &nemesis);
    let lost = Lost::draw(plan, !world.has(ScenarioOption::EarlyEnd));
    let all: Vec<Address> = (1..=plan.knobs.members).collect();
    world.until(lost.from).await;
    let gone = if lost.from < plan.calm_from { lost.inject(world, &all) } else { Vec::new() };
    world.until(plan.calm_from).await;

    trace_phase(world, "calm");
    world.net.heal(Link { late: 0, twice: 0, echoes: 0, ..plan.knobs.link });
    // Let the faults that have just ended finish their cleanup first.
    world.until(plan.calm_from + 1_000).await;
    for member in &gone {
        world.lose_by(*member, lost.how);
    }
    // The voters are known for sure only if the membership never changes, or else after its last change.
    if !plan.changes_members() && gone.is_empty() {
        lost.inject(world, &all);
    }
    heal(world);

    if world.has(ScenarioOption::EarlyEnd) {
        for check in checks.drain(..) {
            check.await;
        }
    }
    let ending = |is_early| Ending {
        is_early,
        can_elect: !lost.disturbs_elections(plan),
        has_archive: world.bucket().is_some(),
    };
    if world.has(ScenarioOption::EarlyEnd) && early_end::comes_to_rest(world, plan).await {
        if nemesis.is_done() {
            check_removed_are_rejected(world);
            final_checks::run(world, plan, &scenario.final_checks(ending(true))).await;
        }
        return;
    }

    let disarming = disarm_orphaned_alarms(world.clone(), plan.calm_from + SETTLE - CHECK_TIMEOUT);
    world.host.spawn(Process::WORLD, Box::pin(disarming));
    if plan.changes_members() {
        world.until(plan.calm_from + 2 * OPERATOR_MAX).await;
        lost.inject(world, &world.voters());
    } else if plan.knobs.quota_bytes == 0 {
        // A cluster with membership changes, lost disks or a full backend may need an operator, so it is not held to
        // this bound.
        world.host.spawn(Process::WORLD, Box::pin(availability::writes_soon(world.clone(), plan.clone())));
    }
    world.until(plan.calm_from + LEASES_AFTER).await;
    grant_expiring_leases(world, plan);
    world.until(plan.calm_from + SETTLE - CHECK_TIMEOUT).await;
    stop_removed_members(world);
    send_puts(world);
    for check in checks {
        check.await;
    }
    world.until(plan.calm_from + SETTLE).await;

    trace_phase(world, "judged");
    examine(world, scenario, ending(false), end).await;
}

/// Runs the liveness checks after the grace period, until at least the time `end`, and the final checks.
async fn examine<H: Host>(world: &World<H>, scenario: &Scenario, ending: Ending, end: Micros) {
    let plan = &scenario.plan;
    let (disturbing_calls, leaving_calls_alone): (Vec<FinalCheck>, Vec<FinalCheck>) =
        scenario.final_checks(ending).into_iter().partition(|check| check.disturbs_calls());
    let doomed = has_lost_quorum(world, plan);
    if let Some(member) = live_voters(world).pop() {
        let client = Client::new(world.clone(), 901, CHECK_TIMEOUT).as_root();
        client.call(member, pb::LeaseLeasesRequest {}).await;
    }
    if !doomed {
        prove_alive(world, plan).await;
        convergence::are_done(world).await;
        archive::examine(world, plan).await;
        check_removed_are_rejected(world);
        final_checks::run(world, plan, &leaving_calls_alone).await;
        if ending.can_elect {
            transfer_to_lost_member(world, plan).await;
            lead_in_turn(world, plan).await;
        }
    }

    let end = end.max(world.host.now() + CALM);
    query_final_state(world).await;
    world.until(end).await;
    let mut settings = settings::for_run(world, plan, SETTLE, end);
    if doomed {
        settings.calm_from = None;
    }
    world.record(|history| history.settings = settings);
    if doomed {
        return;
    }
    if ending.has_archive && disturbing_calls.is_empty() {
        archive::lose_all_disks(world, plan).await;
    } else {
        final_checks::run(world, plan, &disturbing_calls).await;
    }
}

/// Ends the faults of all members' disks and processes: heals the disks, resumes paused processes, and starts the
/// members that are down.
fn heal<H: Host>(world: &World<H>) {
    for address in world.living() {
        if let Some(disk) = world.disk(address) {
            disk.heal();
            // A process may not have noticed that its machine has no power.
            if disk.is_off() {
                world.crash(address, End::Power);
            }
        }
        if let Some(process) = world.process(address) {
            world.resume(process);
        }
        world.start(address);
    }
}

/// Fails the run and returns once the members have sent more messages than a cluster that settles ever would. Otherwise
/// it never returns.
async fn limit_messages<H: Host>(world: &World<H>) {
    loop {
        world.host.sleep(COUNT_MESSAGES_EVERY).await;
        let messages = world.record(|history| history.messages.len());
        if let Some(violation) = check::liveness::rest(messages) {
            world.fail(violation);
            return;
        }
    }
}

/// Returns the CPU time that the current thread has used. Unlike wall time, it does not include other load on the
/// machine.
fn cpu_time() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(now.tv_sec.unsigned_abs(), now.tv_nsec.unsigned_abs() as u32)
}

fn judge<H: Host>(world: &World<H>, plan: &Plan, began: Duration, keep_history: bool) -> Verdict {
    holds::end();
    knobs::end();
    let ran = cpu_time().saturating_sub(began);
    let simulated = Duration::from_micros(world.host.now());
    let history = world.take_history();
    let mut violations = world.failures();
    let mut undecided = Vec::new();
    let mut judged = (0, 0);

    // After an aborted run, the incomplete history would cause spurious violations.
    let was_aborted = violations
        .iter()
        .any(|violation| violation.starts_with("panic") || violation.starts_with("liveness/rest"));
    if !was_aborted {
        let report = check::with_ledger(&history, &world.ledger());
        violations.extend(report.violations.iter().map(ToString::to_string));
        violations.extend(proxy::check(world, &history));
        undecided = report.undecided;
        judged = report.judged;
    }

    Verdict {
        violations,
        judged,
        undecided,
        hash: world.probe.hash(),
        simulated,
        took: (ran, cpu_time().saturating_sub(began + ran)),
        counts: world
            .probe
            .counts_with_excuses()
            .into_iter()
            .map(|(what, count)| (what.to_owned(), count))
            .chain(judged::take(&judged::needs_met(world, plan)))
            .collect(),
        outcomes: world
            .probe
            .outcomes()
            .into_iter()
            .map(|((call, how), count)| (format!("{call} {how}"), count))
            .collect(),
        coverage: Coverage::of(plan, &history, &world.probe.hits()),
        trace: world.probe.take_trace(),
        history: if keep_history { history } else { History::default() },
    }
}
