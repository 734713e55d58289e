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
pub(crate) mod watchdog;
mod workloads;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use kontiki::wire::etcdserverpb as pb;
use serde::{Deserialize, Serialize};

use self::{
    coverage::Coverage,
    liveness::{
        CHECK_TIMEOUT, check_removed_are_rejected, check_voters_serve, disarm_orphaned_alarms,
        grant_expiring_leases, has_lost_quorum, lead_in_turn, live_voters, query_final_state, send_puts,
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
        simulated::{End, PlannedLoss, SimCluster},
    },
    drivers::{
        AnyHost,
        event_loop::{Executor, Order},
        holds,
        host::{Host, Process, Work},
    },
    history::History,
    managed,
    nemesis::{Nemesis, OPERATOR_MAX},
    plan::{Ending, FinalCheck, Plan, PrologueStep, Scenario, ScenarioOption, link::Link},
    proxy,
};

pub use crate::deprecated::renamed::run::*;

/// The grace period between the end of the faults and the liveness checks.
pub const SETTLE: Micros = 30_000_000;

/// The minimum time for which a run continues after the grace period [`SETTLE`], while liveness is checked.
pub const LIVENESS_PHASE_MIN: Micros = 5_000_000;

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
pub fn on_event_loop(plan: &Plan, keep_trace: bool) -> Verdict {
    scenario_on_event_loop(&Scenario::drawn(plan.clone()), keep_trace)
}

/// Runs a scenario on the event-loop driver. A panic in a member counts as a violation. With `keep_trace`, the verdict
/// includes the trace and the history.
pub fn scenario_on_event_loop(scenario: &Scenario, keep_trace: bool) -> Verdict {
    run_event_loop(scenario, keep_trace, keep_trace)
}

/// Runs a scenario on the event-loop driver, and returns a verdict that includes the history but no trace.
pub(crate) fn on_event_loop_with_history(scenario: &Scenario) -> Verdict {
    run_event_loop(scenario, false, true)
}

fn run_event_loop(scenario: &Scenario, keep_trace: bool, keep_history: bool) -> Verdict {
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
    let mut cluster =
        SimCluster::with_scenario_options(host, plan.knobs.clone(), plan.seed, extras.clone(), keep_trace);
    cluster.planned_loss = loss;

    let order = if plan.knobs.drawn_order { Order::Drawn } else { Order::Turn };
    let rng = Rng::of(plan.seed, "order");
    let running = cluster.clone();
    let scenario = scenario.clone();
    let run = || {
        let main = async move {
            if running.has(ScenarioOption::ArchiveLife) {
                archive::scenario::run(&running, &scenario.plan).await;
                return;
            }
            tokio::select! {
                biased;
                () = drive_scenario(&running, &scenario) => {}
                () = limit_messages(&running) => {}
            }
        };
        let done = if cluster.has(ScenarioOption::Priorities) {
            executor.run_by_priority(&rng, main)
        } else {
            executor.run(&rng, order, main)
        };
        if done.is_none() {
            cluster.fail("nothing was left that could ever happen".into());
        }
    };
    let panicked = watchdog::with_watchdog(plan.seed, || executor.now(), || crate::base::panics::caught(run));
    if let Some(panic) = panicked {
        cluster.fail(panic);
    }

    let verdict = judge(&cluster, plan, began, keep_history);
    cluster.end();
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
pub fn on_madsim(plan: &Plan, keep_trace: bool) -> Verdict {
    scenario_on_madsim(&Scenario::drawn(plan.clone()), keep_trace)
}

/// Runs a scenario on the madsim driver. With `keep_trace`, the verdict includes the trace and the history.
#[cfg(madsim)]
pub fn scenario_on_madsim(scenario: &Scenario, keep_trace: bool) -> Verdict {
    let began = cpu_time();
    Exemption::take_counts();
    judged::begin();
    let Scenario { plan, extras, .. } = scenario.clone();
    let verdict = std::sync::Mutex::new(Verdict::default());
    let panicked = crate::base::panics::caught(|| {
        let run = async {
            let host = AnyHost::Madsim(crate::drivers::madsim_driver::MadsimHost::new());
            let cluster =
                SimCluster::with_scenario_options(host, plan.knobs.clone(), plan.seed, extras, keep_trace);
            // Run on the clients' node, because the runtime's own node has no address to call from.
            let (done, ended) = tokio::sync::oneshot::channel();
            let driven = cluster.clone();
            let scenario = scenario.clone();
            cluster.host.spawn(
                Process::SIMULATOR,
                Box::pin(async move {
                    drive_scenario(&driven, &scenario).await;
                    let _ = done.send(());
                }),
            );
            if ended.await.is_err() {
                cluster.fail("the run's own task was dropped".into());
            }
            let judged = judge(&cluster, &plan, began, keep_trace);
            cluster.end();
            judged
        };
        let judged = crate::drivers::madsim_driver::run(plan.seed, run);
        *crate::base::lock::lock(&verdict) = judged;
    });
    let mut verdict = crate::base::lock::unlock(verdict);
    verdict.violations.extend(panicked);
    verdict
}

/// Takes the simulated cluster `cluster` through the fault and liveness phases of `plan`, on either driver. Violations
/// are recorded in `cluster`; the caller runs the oracles on the history afterwards.
pub async fn drive<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    let scenario = Scenario::new(plan.clone(), cluster.scenario_options());
    drive_scenario(cluster, &scenario.with_drawn_checks()).await;
}

/// Does the work of [`drive`] for a plan that may have a prologue, tasks and final checks. The scenario options are
/// those of `cluster`.
async fn drive_scenario<H: Host>(cluster: &SimCluster<H>, scenario: &Scenario) {
    let plan = &scenario.plan;
    if let Err(fault) = cluster.set_age(scenario.prologue.age) {
        cluster.fail(format!("oracle/blind: the cluster's age can't be set: {fault}"));
        return;
    }
    if cluster.has(ScenarioOption::ArchiveLife) {
        cluster.fail("oracle/blind: an archive's clusters share addresses; use --driver storm".into());
        return;
    }
    if cluster.has(ScenarioOption::Knobs) {
        knobs::begin(plan.seed, cluster.probe.clone());
    }
    if cluster.has(ScenarioOption::Disaster) {
        disaster::run(cluster, plan).await;
        return;
    }
    if cluster.has(ScenarioOption::FillingDisks) {
        filling_disks::run(cluster, plan).await;
    } else {
        futures_util::future::join(run_phases(cluster, scenario), forced::force_new_cluster(cluster, plan))
            .await;
    }
    resources::examine(cluster).await;
}

/// Starts the members, and all that happens to them in the fault phase. Returns the workloads' final checks.
fn begin_faults<H: Host>(cluster: &SimCluster<H>, scenario: &Scenario, nemesis: &Nemesis<H>) -> Vec<Work> {
    let plan = &scenario.plan;
    cluster.begin_fault_phase(plan.calm_from);
    if cluster.has(ScenarioOption::Holds) {
        let probe = cluster.probe.clone();
        holds::begin(cluster.host.clone(), plan.seed, plan.calm_from, move |hold| probe.record_pause(&hold));
    }
    if !cluster.has(ScenarioOption::EarlyEnd) {
        archive::begin(cluster, plan);
    }
    for address in cluster.addresses() {
        cluster.start(address);
    }
    nemesis.unleash(plan);
    nemesis.schedule_tasks(plan, &scenario.tasks);

    let steps = &scenario.prologue.steps;
    let has_quotas = cluster.has(ScenarioOption::Quotas) || steps.contains(&PrologueStep::ChangeQuota);
    let setup = Setup {
        cluster,
        plan,
        passwords: Passwords::default(),
        shared: Arc::default(),
        quotas: has_quotas.then(|| Arc::new(Quotas::new(cluster, plan))),
        settled_at: plan.calm_from + SETTLE,
        ends_at: plan.calm_from + SETTLE + LIVENESS_PHASE_MIN,
    };
    prologue::start(&setup, nemesis, steps);
    workloads::start(&setup)
}

/// Records in the trace that the phase `name` begins.
fn trace_phase<H: Host>(cluster: &SimCluster<H>, name: &str) {
    cluster.probe.event(|| Event::Phase { name: name.to_owned() });
}

/// Runs the fault phase, the grace period, and then the checks of the liveness phase.
async fn run_phases<H: Host>(cluster: &SimCluster<H>, scenario: &Scenario) {
    let plan = &scenario.plan;
    trace_phase(cluster, "storm");
    let end = plan.calm_from + SETTLE + LIVENESS_PHASE_MIN;
    let nemesis = Nemesis::new(cluster.clone(), plan);
    let mut checks = begin_faults(cluster, scenario, &nemesis);
    let lost = Lost::draw(plan, !cluster.has(ScenarioOption::EarlyEnd));
    let all: Vec<Address> = (1..=plan.knobs.members).collect();
    cluster.until(lost.from).await;
    let gone = if lost.from < plan.calm_from { lost.inject(cluster, &all) } else { Vec::new() };
    cluster.until(plan.calm_from).await;

    trace_phase(cluster, "calm");
    cluster.net.heal(Link { late: 0, twice: 0, echoes: 0, ..plan.knobs.link });
    // Let the faults that have just ended finish their cleanup first.
    cluster.until(plan.calm_from + 1_000).await;
    for member in &gone {
        cluster.lose_by(*member, lost.how);
    }
    // The voters are known for sure only if the membership never changes, or else after its last change.
    if !plan.changes_members() && gone.is_empty() {
        lost.inject(cluster, &all);
    }
    heal(cluster);

    if cluster.has(ScenarioOption::EarlyEnd) {
        for check in checks.drain(..) {
            check.await;
        }
    }
    let ending = |is_early| Ending {
        is_early,
        can_elect: !lost.disturbs_elections(plan),
        has_archive: cluster.bucket().is_some(),
    };
    if cluster.has(ScenarioOption::EarlyEnd) && early_end::wait_until_idle(cluster, plan).await {
        if nemesis.is_done() {
            check_removed_are_rejected(cluster);
            final_checks::run(cluster, plan, &scenario.final_checks(ending(true))).await;
        }
        return;
    }

    let disarming = disarm_orphaned_alarms(cluster.clone(), plan.calm_from + SETTLE - CHECK_TIMEOUT);
    cluster.host.spawn(Process::SIMULATOR, Box::pin(disarming));
    if plan.changes_members() {
        cluster.until(plan.calm_from + 2 * OPERATOR_MAX).await;
        lost.inject(cluster, &cluster.voters());
    } else if plan.knobs.quota_bytes == 0 {
        // A cluster with membership changes, lost disks or a full backend may need an operator, so it is not held to
        // this bound.
        cluster.host.spawn(
            Process::SIMULATOR,
            Box::pin(availability::check_writes_soon(cluster.clone(), plan.clone())),
        );
    }
    cluster.until(plan.calm_from + LEASES_AFTER).await;
    grant_expiring_leases(cluster, plan);
    cluster.until(plan.calm_from + SETTLE - CHECK_TIMEOUT).await;
    stop_removed_members(cluster);
    send_puts(cluster);
    for check in checks {
        check.await;
    }
    cluster.until(plan.calm_from + SETTLE).await;

    trace_phase(cluster, "judged");
    check_liveness(cluster, scenario, ending(false), end).await;
}

/// Runs the liveness checks after the grace period, until at least the time `end`, and the final checks.
async fn check_liveness<H: Host>(cluster: &SimCluster<H>, scenario: &Scenario, ending: Ending, end: Micros) {
    let plan = &scenario.plan;
    let (disturbing_calls, leaving_calls_alone): (Vec<FinalCheck>, Vec<FinalCheck>) =
        scenario.final_checks(ending).into_iter().partition(|check| check.disturbs_calls());
    let doomed = has_lost_quorum(cluster, plan);
    if let Some(member) = live_voters(cluster).pop() {
        let client = Client::new(cluster.clone(), 901, CHECK_TIMEOUT).as_root();
        client.call(member, pb::LeaseLeasesRequest {}).await;
    }
    if !doomed {
        check_voters_serve(cluster, plan).await;
        convergence::are_done(cluster).await;
        archive::examine(cluster, plan).await;
        check_removed_are_rejected(cluster);
        final_checks::run(cluster, plan, &leaving_calls_alone).await;
        if ending.can_elect {
            transfer_to_lost_member(cluster, plan).await;
            lead_in_turn(cluster, plan).await;
        }
    }

    let end = end.max(cluster.host.now() + LIVENESS_PHASE_MIN);
    query_final_state(cluster).await;
    cluster.until(end).await;
    let mut settings = settings::for_run(cluster, plan, SETTLE, end);
    if doomed {
        settings.calm_from = None;
    }
    cluster.record(|history| history.settings = settings);
    if doomed {
        return;
    }
    if ending.has_archive && disturbing_calls.is_empty() {
        archive::lose_all_disks(cluster, plan).await;
    } else {
        final_checks::run(cluster, plan, &disturbing_calls).await;
    }
}

/// Ends the faults of all members' disks and processes: heals the disks, resumes paused processes, and starts the
/// members that are down.
fn heal<H: Host>(cluster: &SimCluster<H>) {
    for address in cluster.living() {
        if let Some(disk) = cluster.disk(address) {
            disk.heal();
            // A process may not have noticed that its machine has no power.
            if disk.is_off() {
                cluster.crash(address, End::Power);
            }
        }
        if let Some(process) = cluster.process(address) {
            cluster.resume(process);
        }
        cluster.start(address);
    }
}

/// Fails the run and returns once the members have sent more messages than a cluster that settles ever would. Otherwise
/// it never returns.
async fn limit_messages<H: Host>(cluster: &SimCluster<H>) {
    loop {
        cluster.host.sleep(COUNT_MESSAGES_EVERY).await;
        let messages = cluster.record(|history| history.messages.len());
        if let Some(violation) = check::liveness::rest(messages) {
            cluster.fail(violation);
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

fn judge<H: Host>(cluster: &SimCluster<H>, plan: &Plan, began: Duration, keep_history: bool) -> Verdict {
    holds::end();
    knobs::end();
    let ran = cpu_time().saturating_sub(began);
    let simulated = Duration::from_micros(cluster.host.now());
    let history = cluster.take_history();
    let mut violations = cluster.failures();
    let mut undecided = Vec::new();
    let mut judged = (0, 0);

    // After an aborted run, the incomplete history would cause spurious violations.
    let was_aborted = violations
        .iter()
        .any(|violation| violation.starts_with("panic") || violation.starts_with("liveness/rest"));
    if !was_aborted {
        let report = check::with_ledger(&history, &cluster.ledger());
        violations.extend(report.violations.iter().map(ToString::to_string));
        violations.extend(proxy::check(cluster, &history));
        undecided = report.undecided;
        judged = report.judged;
    }

    Verdict {
        violations,
        judged,
        undecided,
        hash: cluster.probe.hash(),
        simulated,
        took: (ran, cpu_time().saturating_sub(began + ran)),
        counts: cluster
            .probe
            .counts_with_exemptions()
            .into_iter()
            .map(|(what, count)| (what.to_owned(), count))
            .chain(judged::take(&judged::needs_met(cluster, plan)))
            .collect(),
        outcomes: cluster
            .probe
            .outcomes()
            .into_iter()
            .map(|((call, how), count)| (format!("{call} {how}"), count))
            .collect(),
        coverage: Coverage::of(plan, &history, &cluster.probe.hits()),
        trace: cluster.probe.take_trace(),
        history: if keep_history { history } else { History::default() },
    }
}
