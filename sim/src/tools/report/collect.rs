//! Converts a run's trace and history into the `Story` that the HTML report displays. It also chooses the initial time
//! window, and drops events if there are too many.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    data::{Applied, Band, Call, Finding, Mark, MarkKind, Message, Story, Watch},
    words,
};
use crate::{
    base::units::Micros,
    check::{self, rules},
    cluster::probe::{Event, Traced},
    history::Op,
    plan::{Fault, Plan, Timed},
    run::Verdict,
};

/// The maximum number of violations that a report shows.
const FINDINGS_MAX: usize = 20;

/// The minimum and maximum length of the time span before a violation that the report initially shows.
const WINDOW_MIN: Micros = 100_000;
const WINDOW_MAX: Micros = 3_000_000;

/// Builds the data of a run's HTML report. `again` holds the arguments of `sim replay` for this run, and `events_max`
/// limits the number of events.
pub fn story(plan: &Plan, verdict: &Verdict, again: &str, events_max: usize) -> Story {
    let history = &verdict.history;
    let findings = findings(verdict);
    let first = findings.first();
    let rule = first.map(|finding| finding.rule.clone()).unwrap_or_default();
    let mut story = Story {
        title: match first {
            Some(_) => format!("{rule} is broken: seed {}", plan.seed),
            None => format!("seed {}: nothing is wrong", plan.seed),
        },
        words: if rule.is_empty() { String::new() } else { rules::in_plain_words(&rule).to_owned() },
        rule,
        replay: format!("sim replay {again}"),
        knobs: words::knobs(&plan.knobs),
        end: verdict.trace.last().map_or(0, |traced| traced.at),
        calls: history.ops.iter().map(call).collect(),
        watches: history.watches.iter().map(watch).collect(),
        ..Story::default()
    };
    story.findings = findings;
    take_trace(&mut story, &verdict.trace, plan);
    shorten_exits(&mut story);
    name_members(&mut story, &verdict.trace);
    story.clients = clients(&story);
    story.window = initial_time_range(&story);
    limit_events(&mut story, events_max);
    story
}

fn call(op: &crate::history::Op) -> Call {
    let (how, got) = words::got(op);
    Call {
        id: op.id,
        client: op.client,
        member: op.member,
        from: op.start.0,
        to: op.end.map(|end| end.0),
        asks: words::asks(op),
        how,
        got,
        full: words::full(op),
    }
}

fn watch(log: &crate::history::WatchLog) -> Watch {
    Watch {
        id: log.id,
        client: log.client,
        member: log.member,
        from: log.start.0,
        to: log.ended.map(|end| end.0),
        asks: words::watches(log),
        resumes: log.resumes,
        heard: log
            .responses
            .iter()
            .map(|(at, response)| (at.0, words::describe_response(response)))
            .collect(),
    }
}

/// Returns the run's violations for the report, earliest first. It runs the oracles again to learn each violation's
/// time and the calls and watches involved.
fn findings(verdict: &Verdict) -> Vec<Finding> {
    let judged: BTreeMap<String, check::Violation> = check::all(&verdict.history)
        .violations
        .into_iter()
        .map(|violation| (violation.to_string(), violation))
        .collect();

    let mut findings = Vec::new();
    for text in verdict.violations.iter().take(FINDINGS_MAX) {
        let finding = match judged.get(text) {
            Some(violation) => Finding {
                rule: rules::of(text),
                text: words::cut(violation.text.clone(), 2_000),
                at: violation.at.0,
                calls: violation.ops.clone(),
                watches: violation.watches.clone(),
                members: Vec::new(),
            },
            None => Finding {
                rule: rules::of(text),
                text: words::cut(text.clone(), 2_000),
                at: failed_at(&verdict.trace, text),
                ..Finding::default()
            },
        };
        findings.push(finding);
    }
    // The earliest violation is closest to the cause. The sort is stable, so ties keep the oracles' order.
    findings.sort_by_key(|finding| finding.at);
    findings
}

/// Removes the reason from a member's exit mark if the failure mark at the same moment repeats it.
fn shorten_exits(story: &mut Story) {
    for at in 1..story.marks.len() {
        let exit = &story.marks[at - 1];
        let failure = &story.marks[at];
        if exit.kind == MarkKind::Exit && failure.kind == MarkKind::Failure && exit.at == failure.at {
            story.marks[at - 1].text = "ends by itself".to_owned();
        }
    }
}

/// Replaces Raft member ids in the report's texts with `member N`, the label of that member's lane in the diagram. Also
/// notes which members each violation mentions.
fn name_members(story: &mut Story, trace: &[Traced]) {
    let ids: BTreeMap<&str, u32> = trace
        .iter()
        .filter_map(|traced| match &traced.event {
            Event::Up { member, id } => Some((id.as_str(), *member)),
            _ => None,
        })
        .collect();
    let texts = story.findings.iter_mut().map(|finding| &mut finding.text);
    let marks = story.marks.iter_mut().filter(|mark| mark.kind != MarkKind::Up).map(|mark| &mut mark.text);
    for text in texts.chain(marks) {
        for (id, member) in &ids {
            if text.contains(id) {
                *text = text.replace(id, &format!("member {member}"));
            }
        }
    }
    for finding in &mut story.findings {
        finding.members = named_members(&finding.text);
    }
}

/// Returns the time at which the trace records the failure `text`, or the end of the trace if it has no such entry.
fn failed_at(trace: &[Traced], text: &str) -> Micros {
    for traced in trace {
        if let Event::Fault { text: fault, .. } = &traced.event
            && fault.strip_prefix("FAILURE: ") == Some(text)
        {
            return traced.at;
        }
    }
    trace.last().map_or(0, |traced| traced.at)
}

/// Returns each number `N` that occurs as `member N` in `text`.
fn named_members(text: &str) -> Vec<u32> {
    text.split("member ").skip(1).filter_map(leading_number).collect()
}

fn leading_number(text: &str) -> Option<u32> {
    let digits = text.split(|c: char| !c.is_ascii_digit()).next()?;
    digits.parse().ok()
}

/// The state that is kept while a run's trace is converted into the report's data.
#[derive(Default)]
struct TraceState {
    /// Maps each peer message's number in the trace to its index in `Story::messages`.
    positions: BTreeMap<u64, usize>,
    kinds: BTreeMap<String, usize>,
    members: BTreeSet<u32>,
    /// The plan's faults that have not yet appeared in the trace.
    due: Vec<Timed<Fault>>,
}

fn take_trace(story: &mut Story, trace: &[Traced], plan: &Plan) {
    let mut state = TraceState {
        due: plan.faults.clone(),
        members: (1..=plan.knobs.members).collect(),
        ..TraceState::default()
    };
    for traced in trace {
        take_event(story, &mut state, traced, plan.calm_from);
    }
    let mut kinds: Vec<(String, usize)> = state.kinds.into_iter().collect();
    kinds.sort_by_key(|(_, position)| *position);
    story.kinds = kinds.into_iter().map(|(kind, _)| kind).collect();
    story.members = state.members.into_iter().collect();
}

fn take_event(story: &mut Story, state: &mut TraceState, traced: &Traced, calm_from: Micros) {
    let at = traced.at;
    let mut mark = |member: u32, kind, term, text: &str| {
        if member > 0 {
            state.members.insert(member);
        }
        story.marks.push(Mark { at, member, kind, term, text: text.to_owned() });
    };
    match &traced.event {
        Event::Start { member } => mark(*member, MarkKind::Start, 0, "starts"),
        Event::Up { member, id } => mark(*member, MarkKind::Up, 0, &format!("serves, as {id}")),
        Event::Exit { member, why } => mark(*member, MarkKind::Exit, 0, &format!("ends by itself: {why}")),
        Event::Crash { member, how } => mark(*member, MarkKind::Crash, 0, describe_crash(how)),
        Event::Lead { member, term, leads: true } => {
            mark(*member, MarkKind::Lead, *term, &format!("leads term {term}"));
        }
        Event::Lead { member, term, leads: false } => {
            mark(*member, MarkKind::Follow, *term, &format!("follows in term {term}"));
        }
        Event::Fault { member, text } => match text.strip_prefix("FAILURE: ") {
            Some(failure) => mark(*member, MarkKind::Failure, 0, failure),
            None => take_fault(story, state, at, *member, text, calm_from),
        },
        Event::Send { number, from, to, kind, term, detail } => {
            let known = state.kinds.len();
            let kind = *state.kinds.entry(kind.clone()).or_insert(known);
            state.positions.insert(*number, story.messages.len());
            story.messages.push(Message {
                number: *number,
                from: *from,
                to: *to,
                kind,
                term: *term,
                detail: detail.clone(),
                sent: at,
                ..Message::default()
            });
        }
        Event::Deliver { number } => {
            if let Some(position) = state.positions.get(number) {
                story.messages[*position].arrived.push(at);
            }
        }
        Event::Lose { number } => {
            if let Some(position) = state.positions.get(number) {
                story.messages[*position].lost = Some(at);
            }
        }
        Event::Applied { member, index, term, hash } => {
            story.applied.push(Applied(at, *member, *index, *term, format!("{hash:016x}")));
        }
        Event::Phase { name } => story.phases.push((at, name.clone())),
        // Calls and watches are taken from the history instead.
        Event::Call { .. } | Event::Return { .. } | Event::Watch { .. } => {}
    }
}

fn describe_crash(how: &str) -> &'static str {
    if how == "Power" { "loses its power: what was not synced may be gone" } else { "is killed" }
}

/// Adds a fault that begins at `at` to the report. The trace has only its description `text`, so its duration is looked
/// up in the plan.
fn take_fault(
    story: &mut Story,
    state: &mut TraceState,
    at: Micros,
    member: u32,
    text: &str,
    calm_from: Micros,
) {
    let begun = state.due.iter().position(|due| due.at <= at && format!("{:?}", due.what) == text);
    let Some(position) = begun else { return };
    let fault = state.due.remove(position).what;
    let to = (at + fault.span()).min(calm_from.max(at));
    let name = fault.name().to_owned();
    story.faults.push(Band { from: at, to, member, name, text: text.to_owned() });
}

/// Returns the number and display name of each client that made a call or had a watch. The simulator's own clients get
/// descriptive names.
fn clients(story: &Story) -> Vec<(u32, String)> {
    let calls = story.calls.iter().map(|call| call.client);
    let all: BTreeSet<u32> = calls.chain(story.watches.iter().map(|watch| watch.client)).collect();
    all.into_iter().map(|client| (client, client_name(client))).collect()
}

fn client_name(client: u32) -> String {
    match client {
        0 => "witness".to_owned(),
        900 => "prober".to_owned(),
        Op::OPERATOR => "operator".to_owned(),
        client => format!("client {client}"),
    }
}

/// Returns the time range that the report initially shows: from the earliest call involved in the first violation to
/// that violation, with a margin on both sides.
fn initial_time_range(story: &Story) -> (Micros, Micros) {
    let Some(finding) = story.findings.first() else {
        return (0, story.end.min(WINDOW_MAX));
    };
    let calls = story.calls.iter().filter(|call| finding.calls.contains(&call.id));
    let begin = calls.map(|call| call.from).min().unwrap_or(finding.at).min(finding.at);
    let width = (finding.at - begin).clamp(WINDOW_MIN, WINDOW_MAX);
    let end = finding.at + width / 4;
    ((finding.at.saturating_sub(width)).saturating_sub(width / 4), end.max(WINDOW_MIN))
}

/// Drops events until the report has at most `events_max`: first heartbeats, then other messages, then applied batches.
/// Of each kind, those farthest from the initial window are dropped first.
fn limit_events(story: &mut Story, events_max: usize) {
    let (from, to) = story.window;
    let distance = |at: Micros| if at < from { from - at } else { at.saturating_sub(to) };
    let heard: usize = story.watches.iter().map(|watch| watch.heard.len()).sum();
    let mut excess = (story.messages.len() + story.applied.len() + heard).saturating_sub(events_max);

    let is_heartbeat: Vec<bool> = story.kinds.iter().map(|kind| kind.starts_with("Heartbeat")).collect();
    for heartbeats in [true, false] {
        let mut distances: Vec<Micros> = story
            .messages
            .iter()
            .filter(|message| is_heartbeat[message.kind] == heartbeats)
            .map(|message| distance(message.sent))
            .collect();
        distances.sort_unstable_by(|a, b| b.cmp(a));
        if excess == 0 || distances.is_empty() {
            continue;
        }
        let limit = distances[excess.min(distances.len()) - 1];
        let before = story.messages.len();
        story
            .messages
            .retain(|message| is_heartbeat[message.kind] != heartbeats || distance(message.sent) < limit);
        let dropped = before - story.messages.len();
        excess = excess.saturating_sub(dropped);
        let what = if heartbeats { "heartbeats and their answers" } else { "other messages" };
        let behind = limit as f64 / 1e6;
        story.left_out.push(format!(
            "{dropped} {what}, from {behind:.1} s away from the first window on, are left out to keep this page small."
        ));
    }
    if excess > 0 {
        let before = story.applied.len();
        let mut distances: Vec<Micros> = story.applied.iter().map(|Applied(at, ..)| distance(*at)).collect();
        distances.sort_unstable_by(|a, b| b.cmp(a));
        if let Some(limit) = distances.get(excess.min(distances.len()).saturating_sub(1)).copied() {
            story.applied.retain(|Applied(at, ..)| distance(*at) < limit);
        }
        story.left_out.push(format!("{} applied batches are left out too.", before - story.applied.len()));
    }
}
