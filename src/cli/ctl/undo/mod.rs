//! Implements `ctl undo`, which shows how a range of keys differs from a past revision and restores it with ordinary
//! transactions. The old values come from the cluster's key history, a snapshot or a continuous backup.
//!
//! ```text
//!  history or backup ── pages ──┐
//!                               ├─ plan ──▶ spool ── confirmation ──▶ writer ── batches ──▶ cluster
//!  cluster, now ─────── pages ──┘    └────▶ report
//! ```
//!
//! Nothing is written until the whole plan has been computed, checked and confirmed. No state is kept between runs:
//! restored keys no longer differ, so the next run plans only what an interrupted one left undone. Without a revision,
//! the command lists deletions instead.

mod archived;
pub(super) mod batch;
pub(super) mod cluster;
mod command_line;
mod deletions;
mod history;
mod listing;
pub(super) mod plan;
mod preflight;
mod report;
mod source;
mod spool;
mod stored;
mod writer;

use std::io::IsTerminal as _;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use tokio::signal::unix::SignalKind;

use self::{
    cluster::{Cluster, Leases, Pages, read_failure},
    command_line::CommandLine,
    listing::Listing,
    plan::{Fate, Page, Pair, Policy, Totals},
    preflight::Preflight,
    report::{Report, format_key_count},
    source::{Backup, Source},
    spool::Spool,
    writer::Writer,
};
use super::{Context, Session, globals, kv, listen_for};
use crate::{
    cli::{
        fail::{Exit, Failure, Outcome},
        gnu_flags::Flags,
        output::{Format, Unsupported},
        prompt, time, words,
    },
    go,
    types::{KeyRange, LeaseId, RangeEnd, Revision},
};

pub async fn undo(mut context: Context) -> Outcome {
    let flags = &context.flags;
    let range = parse_range(flags)?;
    let policy = parse_policy(flags)?;
    check_mode(flags)?;
    let time = if flags.is_given("time") { Some(time::parse("time", flags.text("time"))?) } else { None };
    let program = std::env::args_os().next().map(words::text).unwrap_or_default();
    // This must precede `resolve`, which applies the `ETCDCTL_*` variables to the flags.
    let line = CommandLine::new(&program, flags);

    let (mut settings, printer) = globals::resolve(&mut context.flags, &[]).await?;
    let flags = &context.flags;
    if !matches!(printer.format(), Format::Simple | Format::Json) {
        return Err(Failure::new(Exit::BadFeature, Unsupported::format(flags.text("write-out")).0));
    }
    if flags.int("max-request-bytes") <= 0 {
        // The cluster has accepted these values before, so lift the client's default size limit.
        settings.bytes_max.0 = usize::MAX;
    }
    let report = Report {
        json: printer.format() == Format::Json,
        hex: flags.is_on("hex"),
        list_all: flags.is_on("list-all"),
        values: flags.is_on("show-values"),
    };

    let session = Session::connect(settings, printer).await?;
    let cluster = Cluster::reach(&session, &range).await?;
    let subject = describe_range(flags, &range, &report);
    let run = async {
        let mut revision = revision_flag(flags, "rev");
        let backup = Backup::open(flags, &cluster).await?;
        if let Some(time) = time
            && let Some(Backup::Archive(archived)) = &backup
        {
            revision = Some(archived.revision_at(time, cluster.revision).await?);
        }
        if let Some(revision) = revision {
            let undo = Undo {
                cluster: &cluster,
                flags,
                range: &range,
                subject: &subject,
                policy,
                report: &report,
                line,
            };
            return undo.go_back(revision, backup, &session.settings.endpoints).await;
        }
        let since = revision_flag(flags, "since");
        let listing = Listing { range: &range, subject: &subject, since, report: &report, line };
        listing.show(&cluster, backup).await
    };
    // Restoring an archive creates a temporary directory, which must be removed even after a signal.
    if flags.is_given("archive") { until_interrupted(run).await } else { run.await }
}

/// Runs `work`, but cancels it and fails on SIGINT or SIGTERM. After this call, those signals no longer terminate the
/// process.
pub(super) async fn until_interrupted(work: impl Future<Output = Outcome>) -> Outcome {
    let mut interrupt = listen_for(SignalKind::interrupt())?;
    let mut terminate = listen_for(SignalKind::terminate())?;
    tokio::select! {
        biased;
        outcome = work => return outcome,
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Err(Failure::new(Exit::Interrupted, "interrupted"))
}

/// Returns the revision in the flag `name`, or `None` if the flag was not given.
fn revision_flag(flags: &Flags, name: &str) -> Option<Revision> {
    if flags.is_given(name) { Some(Revision(flags.int(name))) } else { None }
}

fn parse_range(flags: &Flags) -> Result<KeyRange, Failure> {
    let (key, range_end) = kv::changed_range(flags, "undo")?;
    let range = KeyRange::from_wire(key, range_end);
    if range.start.is_empty() {
        return Err(Failure::args("the key is empty: for all keys, add --prefix"));
    }
    if range.is_empty() {
        return Err(Failure::args("the range is empty: range_end must be greater than the key"));
    }
    Ok(range)
}

fn parse_policy(flags: &Flags) -> Result<Policy, Failure> {
    let substitute = match flags.text("lost-lease") {
        "skip" => None,
        "detach" => Some(LeaseId(0)),
        text => {
            let Ok(id) = go::parse_int(text, 16) else {
                let id = go::quote(text.as_bytes());
                return Err(Failure::args(format!(
                    "--lost-lease {id} is invalid; expected skip, detach or a lease ID in hexadecimal"
                )));
            };
            Some(LeaseId(id))
        }
    };
    Ok(Policy { overwrite: flags.is_on("overwrite"), delete_new: flags.is_on("delete-new"), substitute })
}

fn check_mode(flags: &Flags) -> Outcome {
    for name in ["rev", "since"] {
        if flags.is_given(name) && flags.int(name) < 1 {
            return Err(Failure::args(format!("--{name} must be a revision, which is 1 or more")));
        }
    }
    for name in ["snapshot", "archive"] {
        if flags.is_given(name) && flags.text(name).is_empty() {
            return Err(Failure::args(format!("--{name} must not be empty")));
        }
    }

    let given = |name| flags.is_given(name);
    let has_target = given("rev") || given("time");
    let mistakes = [
        (flags.is_on("yes") && flags.is_on("dry-run"), "--yes and --dry-run exclude each other"),
        (
            flags.is_on("yes") && !has_target,
            "--yes needs --rev or --time: leave it out to list the deletions",
        ),
        (given("since") && has_target, "--since is for listing deletions, without --rev or --time"),
        (given("rev") && given("time"), "--rev and --time exclude each other"),
        (given("time") && !given("archive"), "--time needs --archive: only the continuous backup has times"),
        (given("snapshot") && given("archive"), "--snapshot and --archive exclude each other"),
        (given("timeline") && !given("archive"), "--timeline needs --archive"),
    ];
    for (is_made, text) in mistakes {
        if is_made {
            return Err(Failure::args(text));
        }
    }
    Ok(())
}

/// Describes `range` as a noun phrase for messages, such as `the prefix "/a"` or `all keys`.
fn describe_range(flags: &Flags, range: &KeyRange, report: &Report) -> String {
    let start = report.quote(&range.start);
    match &range.end {
        RangeEnd::Unbounded if flags.args[0].is_empty() => "all keys".into(),
        _ if flags.is_on("prefix") => format!("the prefix {start}"),
        RangeEnd::Single => format!("the key {start}"),
        RangeEnd::Before(end) => format!("the keys from {start} to before {}", report.quote(end)),
        RangeEnd::Unbounded => format!("the keys from {start} on"),
    }
}

/// Creates a progress bar from an `indicatif` template. The bar is shown only on a terminal.
fn progress_bar(template: &str) -> ProgressBar {
    ProgressBar::no_length()
        .with_style(ProgressStyle::with_template(template).expect("invalid progress bar template"))
}

/// Returns the failure for a plan that the cluster would reject for `reasons`.
fn refusal(reasons: &[String]) -> Failure {
    Failure::error(format!("the plan can't be completed, and nothing was changed.\n{}", reasons.join("\n")))
}

struct Undo<'a> {
    cluster: &'a Cluster,
    flags: &'a Flags,
    range: &'a KeyRange,
    subject: &'a str,
    policy: Policy,
    report: &'a Report,
    line: CommandLine,
}

impl Undo<'_> {
    async fn go_back(&self, revision: Revision, backup: Option<Backup>, endpoints: &[String]) -> Outcome {
        if let Some(lease) = self.policy.substitute
            && lease != LeaseId(0)
            && !self.cluster.is_alive(lease).await?
        {
            let text =
                format!("--lost-lease: lease {:016x} does not exist; `lease grant` makes one", lease.0);
            return Err(Failure::new(Exit::Error, text));
        }

        let mut source = Source::open(self.cluster, backup, self.range, revision).await?;
        let Self { subject, report, .. } = self;
        let now = self.cluster.revision;
        report.print_info(&format!(
            "Comparing {subject} at revision {revision}, from {}, with the cluster now, at revision {now}.\n",
            source.name
        ))?;
        let mut preflight = Preflight::new(self.cluster).await;
        let (totals, spool) = self.plan(&mut source, &mut preflight).await?;
        report.plan(&totals, &self.policy, revision, source.kind)?;
        let from_history = source.kind == "history";
        drop(source);

        if totals.of(Fate::Restore) == 0 {
            self.print_hint(&totals, revision, from_history).await?;
        }
        if totals.writes() == 0 {
            return report.print_info("Nothing to write.");
        }
        self.check(&preflight).await?;
        if self.flags.is_on("dry-run") {
            return report.print_info("Dry run: nothing was changed.");
        }

        let prompt = format!("Change {} at {}?", format_key_count(totals.writes(), ""), endpoints.join(","));
        self.confirm(&prompt).await?;
        self.write(spool, totals.writes(), &preflight).await
    }

    /// Fails if a quota or an alarm would stop the plan's writes partway. If the cluster would reject only individual
    /// keys, a dry run fails, but a real run warns and continues so that the other keys are restored.
    async fn check(&self, preflight: &Preflight) -> Outcome {
        let obstacles = preflight.obstacles(&self.line);
        if !obstacles.is_empty() {
            return Err(refusal(&obstacles));
        }
        if let Some(error) = &preflight.unlisted {
            diag!(
                "Warning: the plan is not checked against quotas by prefix, which only root can list ({error})."
            );
        }
        match &preflight.refused_keys(self.cluster).await[..] {
            [] => Ok(()),
            reasons if self.flags.is_on("dry-run") => Err(refusal(reasons)),
            reasons => {
                self.report.print_info(&format!("Not all of the plan can be written. {}", reasons.join(" ")))
            }
        }
    }

    /// Compares the past keys from `source` with the cluster's current keys, prints each difference, and counts it in
    /// `preflight`. Returns the plan's totals and the spooled writes.
    async fn plan(&self, source: &mut Source, preflight: &mut Preflight) -> Result<(Totals, Spool), Failure> {
        let mut pages = Pages::new(self.range, Revision(0));
        let mut then = Page::default();
        let mut now = Page::default();
        let mut totals = Totals::default();
        let mut spool = Spool::default();
        let mut leases = Leases::default();
        let bar = progress_bar("{human_pos} keys compared").with_finish(ProgressFinish::AndClear);
        while then.needs_refill() || now.needs_refill() {
            if then.needs_refill() {
                then = source.next(self.cluster).await?;
            }
            if now.needs_refill() {
                now = pages.next(self.cluster).await.map_err(read_failure)?;
            }

            let pairs = plan::join(&mut then, &mut now);
            let former_leases = pairs.iter().filter_map(Pair::former_lease).collect();
            leases.fetch_unknown(self.cluster, former_leases).await.map_err(read_failure)?;

            bar.inc(pairs.len() as u64);
            bar.suspend(|| -> Outcome {
                for pair in pairs {
                    let lost = pair.former_lease().is_some_and(|lease| leases.is_lost(lease));
                    let step = self.policy.decide(pair, lost);
                    totals.add(&step);
                    preflight.add(&step);
                    self.report.step(&step, &totals)?;
                    if let Some(write) = &step.write {
                        spool.push(write)?;
                    }
                }
                Ok(())
            })?;
        }
        Ok((totals, spool))
    }

    /// Prints a hint if `revision` is probably not the one that the user meant: it is the revision of a deletion
    /// itself, or the range had no keys then.
    async fn print_hint(&self, totals: &Totals, revision: Revision, from_history: bool) -> Outcome {
        let before = Revision(revision.0 - 1);
        if from_history
            && before.0 > 0
            && let Ok(Some(count)) = self.cluster.count(self.range, before).await
            && let Some(deleted @ 1..) = (count as u64).checked_sub(totals.then)
        {
            let deleted = format_key_count(deleted, "");
            self.report.print_info(&format!(
                "Revision {revision} itself deleted {deleted}. To undo that, use --rev={before}."
            ))
        } else if totals.then == 0 {
            let advice = match self.range.end {
                RangeEnd::Single => "Add --prefix for the keys that begin with it, or leave",
                RangeEnd::Before(_) | RangeEnd::Unbounded => "Leave",
            };
            self.report.print_info(&format!(
                "There was no such key at revision {revision}. {advice} out --rev to list the deletions."
            ))
        } else {
            Ok(())
        }
    }

    async fn confirm(&self, question: &str) -> Outcome {
        if self.flags.is_on("yes") {
            return Ok(());
        }
        if !std::io::stdin().is_terminal() {
            let text =
                "nothing was changed: there is no terminal to confirm the plan on, so add --yes or --dry-run";
            return Err(Failure::new(Exit::Error, text));
        }
        // Prompt on a blocking thread, so that the runtime keeps serving the connections.
        let question = question.to_owned();
        match tokio::task::spawn_blocking(move || prompt::confirm(&question)).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => {
                Err(Failure::new(Exit::Error, "the plan was not confirmed, and nothing was changed"))
            }
        }
    }

    async fn write(&self, spool: Spool, planned: u64, preflight: &Preflight) -> Outcome {
        let bar = progress_bar("{bar:40} {human_pos}/{human_len} keys {eta}");
        bar.set_length(planned);
        let mut writer = Writer::new(self.cluster, self.report, &bar, preflight, self.policy.substitute);
        let outcome = until_interrupted(writer.write_all(spool)).await;
        bar.finish_and_clear();
        self.report.written(&writer.written, planned)?;

        if let Err(failure) = outcome {
            let text =
                failure.text.as_ref().map(|why| format!("{why}. Run the same command again to continue"));
            return Err(Failure { text, ..failure });
        }
        match writer.written.missed() {
            0 => Ok(()),
            missed => {
                let text = format!(
                    "{missed} of {} not written: run the command again to see what differs",
                    format_key_count(planned, "planned ")
                );
                Err(Failure::new(Exit::Error, text))
            }
        }
    }
}
