//! Implements `ctl undo` without `--rev` or `--time`. It lists the deletions in a key range, from the cluster's history
//! or from a backup, and suggests the command that undoes the largest one.

use super::{
    cluster::Cluster,
    command_line::CommandLine,
    deletions::Deletions,
    history,
    report::Report,
    source::{Backup, USE_A_BACKUP},
};
use crate::{
    cli::fail::{Exit, Failure, Outcome},
    types::{KeyRange, RangeEnd, Revision},
};

/// How many of the latest revisions of the cluster or an archive are searched for deletions, unless `--since` is given.
/// A snapshot file is searched in full.
const SEARCHED_REVISIONS: i64 = 100_000;

pub struct Listing<'a> {
    pub range: &'a KeyRange,
    /// A description of the key range for messages, such as `the prefix "/a"`.
    pub subject: &'a str,
    pub since: Option<Revision>,
    pub report: &'a Report,
    pub line: CommandLine,
}

impl Listing<'_> {
    pub async fn show(&self, cluster: &Cluster, backup: Option<Backup>) -> Outcome {
        match backup {
            None => self.show_history(cluster).await,
            Some(Backup::Snapshot(stored)) => {
                let (oldest, end) = stored.revisions.clone().into_inner();
                let since = self.since.unwrap_or(oldest).clamp(oldest, end);
                let mut deletions = Deletions::new(since..=end);
                stored.find_deletions(self.range, since, &mut deletions)?;
                self.list(&deletions, &stored.name, Some(oldest))?;
                self.print_later_hint(end)
            }
            Some(Backup::Archive(archived)) => {
                let end = archived.end()?;
                let since = self.start(end);
                let deletions = archived.deletions(self.range, since).await?;
                // If the search began later than requested, the archive has nothing older.
                let start = *deletions.searched.start();
                let oldest = if start > since { Some(start) } else { None };
                self.list(&deletions, &archived.name, oldest)?;
                if end < cluster.revision {
                    self.print_later_hint(end)?;
                }
                if oldest.is_none() { self.print_earlier_hint(since) } else { Ok(()) }
            }
        }
    }

    async fn show_history(&self, cluster: &Cluster) -> Outcome {
        let since = self.start(cluster.revision);
        let search = history::search(cluster, self.range, since, cluster.revision).await?;
        if !search.complete {
            let text = "the server has not sent the whole history in time: connect to a member, not to a proxy, with a \
                        --command-timeout above 30s";
            if search.deletions.count == 0 {
                return Err(Failure::new(Exit::Error, text));
            }
            diag!("Warning: {text}.");
        }
        self.list(&search.deletions, "the cluster's history", search.compacted)?;
        let Some(compacted) = search.compacted else { return self.print_earlier_hint(since) };
        self.report.print_info(&format!(
            "\nThe history before revision {compacted} is compacted. For an older deletion, {USE_A_BACKUP}."
        ))
    }

    /// Returns the first revision to search in a history that ends at `end`: `--since` if given, otherwise
    /// `SEARCHED_REVISIONS` before `end`.
    fn start(&self, end: Revision) -> Revision {
        self.since.unwrap_or(Revision(end.0 - SEARCHED_REVISIONS)).min(end).max(Revision(1))
    }

    /// Prints how to search the revisions before `since`, if there are any.
    fn print_earlier_hint(&self, since: Revision) -> Outcome {
        if since.0 > 1 {
            self.report.print_info("\nTo search further back, use --since=REVISION.")
        } else {
            Ok(())
        }
    }

    /// Prints the command for keys that were deleted after the backup's last revision, `end`.
    fn print_later_hint(&self, end: Revision) -> Outcome {
        let command = self.line.with(&format!("--rev={end}"));
        self.report.print_info(&format!(
            "\nFor keys that were deleted after this backup ends, this shows the plan:\n  {command}"
        ))
    }

    /// Prints `deletions` and the command that undoes the largest one. `source` names the history or backup that was
    /// searched, and `oldest` is the first revision that it still contains, if known.
    fn list(&self, deletions: &Deletions, source: &str, oldest: Option<Revision>) -> Outcome {
        let Self { subject, report, .. } = self;
        let (from, to) = deletions.searched.clone().into_inner();
        let scope = format!("for {subject} in revisions {from} to {to} of {source}");
        let Some(largest) = deletions.largest() else {
            let advice = if self.range.end == RangeEnd::Single {
                " Add --prefix for the keys that begin with it."
            } else {
                ""
            };
            return report.print_info(&format!("No deletions {scope}.{advice}"));
        };
        let listed = deletions.list();
        if listed.len() as u64 == deletions.count {
            report.print_info(&format!("Deletions {scope}:\n"))?;
        } else {
            report.print_info(&format!(
                "The latest and the largest of {} deletions {scope}:\n",
                deletions.count
            ))?;
        }
        report.deletions(deletions)?;

        let revision = largest.revision;
        let before = Revision(largest.revision.0 - 1);
        if oldest.is_some_and(|oldest| before < oldest) {
            return report
                .print_info(&format!("\nThe largest needs revision {before}, which is not in {source}."));
        }
        let command = self.line.with(&format!("--rev={before}"));
        let later = if listed[0] == largest { "" } else { " and all later deletions in the range" };
        report.print_info(&format!(
            "\nThis shows the plan to undo revision {revision}{later}, and asks before it writes:\n  {command}"
        ))
    }
}
