//! Implements `ctl doctor`, which prints a cluster's problem list once, with an exit status for scripts.
//!
//! It examines all endpoints at once, and prints the list of the member that knows most. Each endpoint that has not
//! given the whole list follows, with the step that failed.

mod examine;

use std::fmt::Write as _;

use futures_util::future::join_all;
use serde_json::json;

use self::examine::{Examination, Obstacle, examine};
use super::{
    Context, globals,
    top::{json as top_json, text::escape},
};
use crate::{
    cli::{
        emit,
        fail::{Exit, Failure, Outcome},
        output::{Format, Unsupported},
    },
    wire::{
        etcdserverpb::ResponseHeader,
        kontikipb::{OverviewResponse, Problem, problem::Severity},
    },
};

pub async fn doctor(mut context: Context) -> Outcome {
    if !context.flags.args.is_empty() {
        return Err(Failure::args("doctor takes no arguments"));
    }
    let (settings, printer) = globals::resolve(&mut context.flags, &[]).await?;
    let flags = &context.flags;
    if !matches!(printer.format(), Format::Simple | Format::Table | Format::Json) {
        return Err(Failure::new(Exit::BadFeature, Unsupported::format(flags.text("write-out")).0));
    }
    let examinations =
        settings.endpoints.iter().map(|endpoint| examine(&settings, endpoint, flags.text("cert")));
    let diagnosis = Diagnosis::of(join_all(examinations).await);
    let output = if printer.format() == Format::Json { diagnosis.json() } else { diagnosis.text() };
    emit(output.into())?;
    match diagnosis.exit() {
        Exit::Success => Ok(()),
        exit => Err(Failure::silent(exit)),
    }
}

/// Returns whether the member that has sent `header` belongs to the cluster of `overview`.
fn is_of_cluster(header: &ResponseHeader, overview: &OverviewResponse) -> bool {
    let cluster_id = overview.header.as_ref().map(|header| header.cluster_id);
    let is_own = overview.header.as_ref().is_some_and(|own| own.member_id == header.member_id);
    // A forced member keeps the cluster's id.
    let is_listed = overview.members.iter().any(|member| member.id == header.member_id);
    cluster_id == Some(header.cluster_id) && (is_own || is_listed)
}

fn other_cluster(header: &ResponseHeader) -> Obstacle {
    Obstacle {
        step: "cluster",
        summary: format!(
            "The endpoints are not one cluster: this is member {:x} of cluster {:x}, which the listed cluster does not have. \
             Clients see different data at each.",
            header.member_id, header.cluster_id
        ),
        advice: "Unless --endpoints is wrong, members were restored or forced apart. Stop the clients, save a snapshot of each \
            part, and add the others as new members to the part that you keep.",
        is_unsupported: false,
    }
}

/// Appends one problem or obstacle to the text output, escaped for a terminal.
fn write_finding(text: &mut String, heading: &str, summary: &str, advice: &str) {
    let _ = writeln!(text, "{}: {}\n  {}", escape(heading), escape(summary), escape(advice));
}

/// The examinations of all endpoints.
struct Diagnosis {
    examinations: Vec<Examination>,
}

impl Diagnosis {
    /// Combines the `examinations`, and adds what only a comparison of the endpoints shows.
    fn of(examinations: Vec<Examination>) -> Self {
        let mut diagnosis = Self { examinations };
        let Some(best) = diagnosis.best_overview().cloned() else { return diagnosis };
        let mut running = Vec::new();
        for examination in &mut diagnosis.examinations {
            let header = examination.overview.as_ref().and_then(|overview| overview.header.as_ref());
            match header {
                Some(header) if is_of_cluster(header, &best) => running.push(header.member_id),
                Some(header) => examination.obstacle = Some(other_cluster(header)),
                // During a move from etcd, some members have no list, and the others' lists cover them.
                None => {
                    let is_unsupported =
                        examination.obstacle.as_ref().is_some_and(|obstacle| obstacle.is_unsupported);
                    if is_unsupported && !best.restricted {
                        examination.obstacle = None;
                    }
                }
            }
        }

        let overviews =
            diagnosis.examinations.iter_mut().filter_map(|examination| examination.overview.as_mut());
        for problem in overviews.flat_map(|overview| &mut overview.problems) {
            if problem.kind == "unreachable" && running.contains(&problem.member_id) {
                problem.advice =
                    "It runs, and responds at its client URL. Repair the network to its peer URL.".into();
            }
        }
        diagnosis
    }

    /// Returns the overview of the member that knows most: a whole list with the most members' reports.
    fn best_overview(&self) -> Option<&OverviewResponse> {
        // `max_by_key` returns the last of equals, so in reverse order the first endpoint wins a tie.
        let overviews =
            self.examinations.iter().rev().filter_map(|examination| examination.overview.as_ref());
        overviews.max_by_key(|overview| {
            let reports = overview.members.iter().filter(|member| member.report.is_some()).count();
            (!overview.restricted, reports, overview.leader_id != 0)
        })
    }

    fn problems(&self) -> &[Problem] {
        self.best_overview().map_or(&[], |overview| &overview.problems)
    }

    fn is_complete(&self) -> bool {
        self.best_overview().is_some_and(|overview| !overview.restricted)
    }

    fn exit(&self) -> Exit {
        let has_problem = self.problems().iter().any(|problem| problem.severity() > Severity::Notice);
        let has_obstacle = self.examinations.iter().any(|examination| examination.obstacle.is_some());
        if !self.is_complete() {
            Exit::BadConnection
        } else if has_problem || has_obstacle {
            Exit::Error
        } else {
            Exit::Success
        }
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for problem in self.problems() {
            let heading = format!("{} {}", problem.severity().as_str_name(), problem.kind);
            write_finding(&mut text, &heading, &problem.summary, &problem.advice);
        }
        for Examination { endpoint, obstacle, .. } in &self.examinations {
            if let Some(obstacle) = obstacle {
                let heading = format!("FAILED {} at {endpoint}", obstacle.step);
                write_finding(&mut text, &heading, &obstacle.summary, obstacle.advice);
            }
        }
        match self.best_overview() {
            Some(overview) if overview.restricted => text += "The list has only what needs no login.\n",
            Some(_) if text.is_empty() => text += "No problems found.\n",
            Some(_) | None => {}
        }
        text
    }

    fn json(&self) -> String {
        let endpoints = self.examinations.iter().map(|Examination { endpoint, overview, obstacle }| {
            let header = overview.as_ref().and_then(|overview| overview.header.as_ref());
            json!({
                "endpoint": endpoint,
                "member_id": header.and_then(|header| top_json::id(header.member_id)),
                "failed_step": obstacle.as_ref().map(|obstacle| obstacle.step),
                "summary": obstacle.as_ref().map(|obstacle| &obstacle.summary),
                "advice": obstacle.as_ref().map(|obstacle| obstacle.advice),
            })
        });
        top_json::line(&json!({
            "complete": self.is_complete(),
            "problems": self.problems().iter().map(top_json::problem).collect::<Vec<_>>(),
            "endpoints": endpoints.collect::<Vec<_>>(),
        }))
    }
}
