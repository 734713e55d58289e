//! Prints the output of `ctl undo`: the keys that differ, the plan, the result and the list of deletions. The output is
//! either text for people or one JSON object per line.

use std::{collections::BTreeMap, fmt::Write as _};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Map, Value, json};

use super::{
    deletions::Deletions,
    plan::{Fate, Pair, Policy, Step, Totals, Write},
};
use crate::{
    cli::{emit, fail::Outcome},
    go,
    types::{KeyValue, LeaseId, Revision},
};

/// The maximum number of keys that the text output lists for each action or failure reason, unless `--list-all` is
/// given.
const LISTED_MAX: u64 = 20;

/// The reason why a planned write was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Missed {
    Conflict,
    LostLease,
    Refused,
}

impl Missed {
    /// Every reason for a missed write, with its name in the JSON output and its phrase in the final text summary.
    const ALL: [(Self, &str, &str); 3] = [
        (Self::Conflict, "conflict", "changed since the plan was made"),
        (Self::LostLease, "lost_lease", "whose lease has ended since the plan was made"),
        (Self::Refused, "refused", "that the cluster refused"),
    ];
}

/// The outcome of an undo plan's writes: how many were applied for each action, and how many were missed for each
/// reason.
#[derive(Debug, Default)]
pub struct Written {
    done: BTreeMap<Fate, u64>,
    missed: BTreeMap<Missed, u64>,
    /// The revision of the last successful transaction, if there was one.
    pub revision: Option<i64>,
}

impl Written {
    pub fn add(&mut self, write: &Write) {
        *self.done.entry(write.fate()).or_default() += 1;
    }

    /// Counts one write that was not applied for the reason `missed`, and returns the total for that reason so far.
    pub fn record_miss(&mut self, missed: Missed) -> u64 {
        let count = self.missed.entry(missed).or_default();
        *count += 1;
        *count
    }

    pub fn missed(&self) -> u64 {
        self.missed.values().sum()
    }

    pub fn total(&self) -> u64 {
        self.done.values().sum::<u64>() + self.missed()
    }
}

/// Formats a number of keys, such as `1 key` or `2 deleted keys`. `kind` is either empty or an adjective followed by a
/// space.
pub fn format_key_count(count: u64, kind: &str) -> String {
    format!("{count} {kind}key{}", if count == 1 { "" } else { "s" })
}

fn name(fate: Fate) -> &'static str {
    match fate {
        Fate::Restore => "restore",
        Fate::Revert => "revert",
        Fate::Delete => "delete",
        Fate::KeepChanged => "keep_changed",
        Fate::KeepNew => "keep_new",
        Fate::SkipLostLease => "skip_lost_lease",
        Fate::Same => "same",
    }
}

pub struct Report {
    pub json: bool,
    pub hex: bool,
    pub list_all: bool,
    pub values: bool,
}

impl Report {
    /// Prints an informational message. In JSON mode it goes to standard error, so that standard output contains only
    /// JSON.
    pub fn print_info(&self, text: &str) -> Outcome {
        if self.json {
            diag!("{}", text.trim());
            return Ok(());
        }
        emit(format!("{text}\n").into())
    }

    /// Formats a key or value so that it is safe to print on a terminal: as a quoted Go string, or as `\xNN` escapes
    /// with `--hex`.
    pub fn quote(&self, bytes: &[u8]) -> String {
        if self.hex { bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect() } else { go::quote(bytes) }
    }

    /// Returns whether the key that is number `count` of its kind is still listed.
    fn is_listed(&self, count: u64) -> bool {
        self.json || self.list_all || count <= LISTED_MAX
    }

    /// Prints the key of `step` and its planned action, unless the key is unchanged or the listing limit has been
    /// reached. `totals` must already include `step`.
    pub fn step(&self, step: &Step, totals: &Totals) -> Outcome {
        if step.fate == Fate::Same || !self.is_listed(totals.of(step.fate)) {
            return Ok(());
        }
        let sides = [("then", step.pair.then()), ("now", step.pair.now())];
        if self.json {
            let key = STANDARD.encode(step.pair.key());
            let action = name(step.fate);
            let mut line =
                json!({"type": "key", "key": key, "action": action, "lease_lost": step.lease_lost});
            for (side, kv) in sides {
                line[side] = kv.map_or(Value::Null, |kv| self.state(kv));
            }
            return print(&line);
        }
        let verb = name(step.fate).split('_').next().unwrap_or_default();
        let mut text =
            format!("  {verb:<7}  {}  {}\n", self.quote(step.pair.key()), describe_difference(step));
        if self.values {
            for (side, kv) in sides {
                if let Some(kv) = kv {
                    let _ = writeln!(text, "    {side:>11}: {}", self.quote(&kv.value));
                }
            }
        }
        emit(text.into())
    }

    fn state(&self, kv: &KeyValue) -> Value {
        let mut state = json!({
            "create_revision": kv.created.0, "mod_revision": kv.modified.0, "lease": kv.lease.0, "size": kv.value.len(),
        });
        if self.values {
            state["value"] = STANDARD.encode(&kv.value).into();
        }
        state
    }

    /// Prints the summary of a plan to go back to `revision`. `source` is where the old values come from: `history`,
    /// `snapshot` or `archive`.
    pub fn plan(&self, totals: &Totals, policy: &Policy, revision: Revision, source: &str) -> Outcome {
        if self.json {
            let counts: Map<_, _> =
                Fate::ALL.map(|fate| (name(fate).into(), totals.of(fate).into())).into_iter().collect();
            return print(&json!({"type": "plan", "revision": revision.0, "source": source, "keys": counts}));
        }

        let mut differing = 0;
        let mut unlisted = 0;
        for fate in Fate::ALL {
            if fate == Fate::Same {
                continue;
            }
            let count = totals.of(fate);
            differing += count;
            if !self.is_listed(count) {
                unlisted += count - LISTED_MAX;
            }
        }

        let mut text = String::new();
        if unlisted > 0 {
            let _ = writeln!(text, "  and {}; --list-all lists them", format_key_count(unlisted, "more "));
        }
        text.push_str(if differing > 0 { "\nPlan:\n" } else { "Plan:\n" });
        for fate in Fate::ALL.into_iter().filter(|fate| totals.of(*fate) > 0) {
            let _ = writeln!(text, "  {}", describe_action(fate, totals.of(fate), revision));
        }
        if totals.leased_keys > 0 {
            let _ = writeln!(
                text,
                "  attach {} to the same lease as then, which is alive",
                format_key_count(totals.leased_keys, "")
            );
        }
        if totals.substituted_lease_keys > 0
            && let Some(LeaseId(id)) = policy.substitute
        {
            let keys = format_key_count(totals.substituted_lease_keys, "");
            if id == 0 {
                let _ = writeln!(text, "  write {keys} whose lease is gone without a lease, never to expire");
            } else {
                let _ = writeln!(text, "  attach {keys} whose lease is gone to lease {id:016x}");
            }
        }

        let has_keys = Fate::ALL.into_iter().any(|fate| totals.of(fate) > 0);
        if has_keys { emit(text.into()) } else { Ok(()) }
    }

    /// Prints that `key` was not written, and why. `count` is the number of keys missed for this reason so far,
    /// including this one; the text output stops listing at `LISTED_MAX`.
    pub fn missed(&self, key: &[u8], missed: Missed, why: &str, count: u64) -> Outcome {
        if self.json {
            let reason = Missed::ALL.iter().find(|(one, ..)| *one == missed).map(|(_, name, _)| *name);
            print(
                &json!({"type": "not_written", "key": STANDARD.encode(key), "reason": reason, "detail": why}),
            )
        } else if self.is_listed(count) {
            emit(format!("  not written  {}  {why}\n", self.quote(key)).into())
        } else {
            Ok(())
        }
    }

    pub fn written(&self, written: &Written, planned: u64) -> Outcome {
        const ACTIONS: [(Fate, &str); 3] =
            [(Fate::Restore, "restored"), (Fate::Revert, "reverted"), (Fate::Delete, "deleted")];
        let done = ACTIONS.map(|(fate, name)| (name, written.done.get(&fate).copied().unwrap_or(0)));
        let missed = Missed::ALL
            .map(|(reason, name, text)| (name, text, written.missed.get(&reason).copied().unwrap_or(0)));
        let remaining = planned - written.total();

        if self.json {
            let mut counts = Map::new();
            for (name, count) in done {
                counts.insert(name.into(), count.into());
            }
            for (name, _, count) in missed {
                counts.insert(name.into(), count.into());
            }
            counts.insert("remaining".into(), remaining.into());
            return print(&json!({"type": "result", "revision": written.revision, "keys": counts}));
        }

        let mut phrases = Vec::new();
        for (name, count) in done {
            if count > 0 {
                phrases.push(format!("{name} {}", format_key_count(count, "")));
            }
        }
        let summary =
            if phrases.is_empty() { "no key is known to be written".to_owned() } else { phrases.join(", ") };
        let start = if remaining > 0 { "Stopped" } else { "Done" };
        let mut text = format!("{start}: {summary}.");
        if let Some(revision) = written.revision {
            let _ = write!(text, " The last write has revision {revision}.");
        }
        for (_, why, count) in missed {
            if count > 0 {
                let _ = write!(text, "\nNot written: {} {why}.", format_key_count(count, ""));
            }
        }
        self.print_info(&text)
    }

    pub fn deletions(&self, deletions: &Deletions) -> Outcome {
        if !self.json {
            emit(format!("  {:>10}  {:>8}  {:<17}  KEYS\n", "REVISION", "DELETED", "TO UNDO IT").into())?;
        }
        for deletion in deletions.list() {
            let revision = deletion.revision.0;
            let count = deletion.keys;
            if self.json {
                let [first, last] = [&deletion.first, &deletion.last].map(|key| STANDARD.encode(key));
                print(&json!({
                    "type": "deletion", "revision": revision, "undo_revision": revision - 1, "keys": count,
                    "first_key": first, "last_key": last,
                }))?;
                continue;
            }
            let flag = format!("--rev={}", revision - 1);
            let first = self.quote(&deletion.first);
            let last = if count > 1 { format!(" to {}", self.quote(&deletion.last)) } else { String::new() };
            emit(format!("  {revision:>10}  {count:>8}  {flag:<17}  {first}{last}\n").into())?;
        }
        Ok(())
    }
}

fn print(line: &Value) -> Outcome {
    emit((go::json(line) + "\n").into())
}

/// Describes how the key of `step` has changed since the past revision, for the text output.
fn describe_difference(step: &Step) -> String {
    let mut text = match &step.pair {
        Pair::Deleted { then } => format!("deleted; had {}", go::human_size(then.value.len() as u64)),
        Pair::Created { now } => format!("created at revision {}", now.created),
        Pair::Both { then, now } if then.value == now.value => {
            format!("same value, but its lease changed by revision {}", now.modified)
        }
        Pair::Both { then, now } if then.created == now.created => {
            format!("changed at revision {}", now.modified)
        }
        Pair::Both { now, .. } => format!("deleted, and written anew at revision {}", now.modified),
    };
    if let Some(LeaseId(id)) = step.pair.former_lease()
        && step.fate != Fate::KeepChanged
    {
        let _ = write!(text, "; lease {id:016x} is {}", if step.lease_lost { "gone" } else { "alive" });
    }
    text
}

/// Returns the line of the plan summary that says what the action `fate` does to `count` keys.
fn describe_action(fate: Fate, count: u64, revision: Revision) -> String {
    let plain = format_key_count(count, "");
    let since = format!("since revision {revision}");
    match fate {
        Fate::Restore => format!("restore {}", format_key_count(count, "deleted ")),
        Fate::Revert => format!("OVERWRITE {plain} written {since}"),
        Fate::Delete => format!("DELETE {plain} created {since}"),
        Fate::KeepChanged => format!("keep {plain} written {since} (--overwrite reverts such keys)"),
        Fate::KeepNew => format!("keep {plain} created {since} (--delete-new deletes such keys)"),
        Fate::SkipLostLease => {
            format!(
                "skip {plain} whose lease is gone (--lost-lease=detach or --lost-lease=ID writes such keys)"
            )
        }
        Fate::Same => format!("leave {plain} with the same value as at revision {revision}"),
    }
}
