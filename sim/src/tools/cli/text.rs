//! The text output that the `sim` subcommands share: failure summaries, tables of counts, and the lines of a trace.

use super::source::program;
use crate::{
    cluster::probe::{Event, Traced},
    run::Verdict,
};

/// The maximum number of violations that are printed for one failing run.
const SHOWN_MAX: usize = 5;

/// Prints the violations of a failing seed, and the commands to debug it. `again` holds the options that those commands
/// need after the seed.
pub fn failure(seed: u64, again: &str, verdict: &Verdict) {
    failed(&format!("seed {seed}"), &format!("{seed}{again}"), verdict);
}

/// Prints the violations of the failing run `name`, and the commands to debug it. `source` holds the command-line
/// arguments that select its plan.
pub fn failed(name: &str, source: &str, verdict: &Verdict) {
    println!("{name} fails:");
    for violation in verdict.violations.iter().take(SHOWN_MAX) {
        println!("  {violation}");
    }
    if verdict.violations.len() > SHOWN_MAX {
        println!("  and {} more", verdict.violations.len() - SHOWN_MAX);
    }
    println!("  replay: {} replay {source}", program());
    what_next(source);
}

/// Prints the `shrink` and `report` commands for the failing run that the arguments `source` select.
pub fn what_next(source: &str) {
    println!("  shrink: {} shrink {source}", program());
    println!("  report: {} report {source}", program());
}

/// Prints a titled table with one line for each (label, count) row.
pub fn table(title: &str, rows: impl Iterator<Item = (String, u64)>) {
    println!("{title}:");
    for (what, count) in rows {
        println!("  {count:>10}  {what}");
    }
}

/// Returns whether `replay` prints this trace event. `only` restricts the output to one member, and `quiet` omits
/// messages between members.
pub fn is_shown(traced: &Traced, only: Option<u32>, quiet: bool) -> bool {
    match &traced.event {
        Event::Send { from, to, .. } => !quiet && only.is_none_or(|m| m == *from || m == *to),
        Event::Deliver { .. } | Event::Lose { .. } => !quiet && only.is_none(),
        Event::Start { member }
        | Event::Up { member, .. }
        | Event::Exit { member, .. }
        | Event::Crash { member, .. }
        | Event::Applied { member, .. }
        | Event::Lead { member, .. }
        | Event::Call { member, .. } => only.is_none_or(|m| m == *member),
        Event::Fault { member, .. } => only.is_none_or(|m| m == *member || *member == 0),
        Event::Return { .. } | Event::Watch { .. } | Event::Phase { .. } => only.is_none(),
    }
}

/// Formats a trace event as one line of text, beginning with its virtual time in seconds.
pub fn line(traced: &Traced) -> String {
    let at = format!("{:>6}.{:06}", traced.at / 1_000_000, traced.at % 1_000_000);
    let what = match &traced.event {
        Event::Start { member } => format!("m{member} starts"),
        Event::Up { member, id } => format!("m{member} is up as {id}"),
        Event::Exit { member, why } => format!("m{member} ends: {why}"),
        Event::Crash { member, how } => format!("m{member} crashes: {how}"),
        Event::Fault { member: 0, text } => format!("fault {text}"),
        Event::Fault { member, text } => format!("m{member} fault {text}"),
        Event::Send { number, from, to, kind, term, detail } => {
            format!("m{from} -> m{to} #{number} {kind} term {term} {detail}")
        }
        Event::Deliver { number } => format!("#{number} arrives"),
        Event::Lose { number } => format!("#{number} is lost"),
        Event::Applied { member, index, term, hash } => {
            format!("m{member} applied {term}/{index} state {hash:016x}")
        }
        Event::Lead { member, term, leads: true } => format!("m{member} leads term {term}"),
        Event::Lead { member, term, leads: false } => format!("m{member} follows in term {term}"),
        Event::Call { op, client, member, text } => format!("c{client} -> m{member} call {op} {text}"),
        Event::Return { op, text } => format!("call {op} ends: {text}"),
        Event::Watch { client, text } => format!("c{client} watch {text}"),
        Event::Phase { name } => format!("=== {}", phase_title(name)),
    };
    format!("{at} {what}")
}

/// Returns the words that the docs use for the phase that a trace calls `name`.
fn phase_title(name: &str) -> &str {
    match name {
        "storm" => "fault phase",
        "calm" => "liveness phase",
        "judged" => "liveness checks",
        other => other,
    }
}
