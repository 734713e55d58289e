//! The report that `ctl trial` prints at the end, as text or JSON: the hash comparison, the learner's join time and
//! lag, and each member's memory and CPU use. The `measure` module collects the values.

use std::time::Duration;

use serde::Serialize;

use crate::{
    cli::{
        fail::{Failure, Outcome},
        output::{Format, table},
    },
    go,
};

#[derive(Serialize)]
pub struct Report {
    /// The result of comparing the learner's KV hash with a voter's, or `None` if the comparison could not be made.
    pub hashes: Option<Hashes>,
    pub join_seconds: f64,
    /// The duration of the measurement in seconds, during which the learner applied `entries` log entries.
    pub seconds: f64,
    pub entries: u64,
    /// The increase in the Raft term since the learner started, as a count of elections.
    pub elections: u64,
    pub lag: Lag,
    pub members: Vec<Usage>,
}

#[derive(Serialize)]
pub struct Hashes {
    pub agree: bool,
    pub revision: i64,
    pub member: String,
    pub member_hash: u32,
    pub learner_hash: u32,
}

#[derive(Serialize)]
pub struct Lag {
    median_ms: u128,
    max_ms: u128,
}

impl Lag {
    /// Computes the median and maximum of the learner's lag `samples`. Panics if there are none.
    pub fn of(mut samples: Vec<Duration>) -> Self {
        samples.sort();
        Self {
            median_ms: samples[samples.len() / 2].as_millis(),
            max_ms: samples[samples.len() - 1].as_millis(),
        }
    }
}

#[derive(Serialize)]
pub struct Usage {
    name: String,
    role: &'static str,
    resident_bytes: Option<u64>,
    /// The member's average CPU use during the measurement, in percent of one core. It is `None` if the member
    /// restarted or served no metrics.
    cpu_percent: Option<f64>,
}

impl Usage {
    /// Computes a member's memory and CPU use from two scrapes of its Prometheus metrics, `before` and `after`, taken
    /// `seconds` apart.
    pub fn of(name: &str, role: &'static str, before: &str, after: &str, seconds: f64) -> Self {
        let growth = |metric| Some(parse_metric(after, metric)? - parse_metric(before, metric)?);
        let restarted = growth("process_start_time_seconds").is_some_and(|later| later > 1.0);
        let cpu_seconds = if restarted { None } else { growth("process_cpu_seconds_total") };
        Self {
            name: name.into(),
            role,
            resident_bytes: parse_metric(after, "process_resident_memory_bytes").map(|bytes| bytes as u64),
            cpu_percent: cpu_seconds.map(|used| 100.0 * used / seconds),
        }
    }

    fn row(&self) -> [String; 4] {
        let memory = self.resident_bytes.map_or("-".into(), go::human_size);
        let cpu = self.cpu_percent.map_or("-".into(), |percent| format!("{percent:.1}%"));
        [self.name.clone(), self.role.into(), memory, cpu]
    }
}

fn parse_metric(page: &str, metric: &str) -> Option<f64> {
    page.lines().find_map(|line| line.strip_prefix(metric)?.strip_prefix(' ')?.parse().ok())
}

impl Report {
    pub fn text(&self, format: Format) -> String {
        if format == Format::Json {
            return go::json(self) + "\n";
        }
        let Self { join_seconds, seconds, entries, elections, lag: Lag { median_ms, max_ms }, .. } = self;
        let hashes = match &self.hashes {
            None => "not compared".into(),
            Some(Hashes { agree, revision, member, member_hash, learner_hash }) => {
                let verdict = if *agree { "agree" } else { "DIFFER" };
                format!(
                    "{verdict} at revision {revision}: {member} has {member_hash}, the learner {learner_hash}"
                )
            }
        };
        let table =
            table::draw(["MEMBER", "ROLE", "RESIDENT MEMORY", "CPU"], self.members.iter().map(Usage::row));
        format!(
            "Hashes:    {hashes}\n\
             Join:      {join_seconds:.1}s\n\
             Load:      {entries} entries in {seconds:.0}s\n\
             Lag:       median {median_ms}ms, worst {max_ms}ms\n\
             Elections: {elections}\n\
             {table}\
             The voters also serve clients, and etcd's memory includes the mapped pages of its database.\n"
        )
    }

    pub fn verdict(&self) -> Outcome {
        match self.hashes {
            Some(Hashes { agree: true, .. }) => Ok(()),
            Some(_) => Err(Failure::error(
                "the hashes differ: do not move this cluster. If its members agree with each other (endpoint hashkv \
                 --cluster --rev N), please report this as a bug of Kontiki",
            )),
            None => Err(Failure::error("the hashes were not compared: run the trial again")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_use_is_omitted_after_a_restart_or_without_metrics() {
        let page = |start, cpu| {
            format!(
                "process_start_time_seconds {start}\nprocess_cpu_seconds_total {cpu}\nprocess_resident_memory_bytes 2e+07\n"
            )
        };
        let row = |after: &str| Usage::of("m", "leader", &page(100, 1.5), after, 10.0).row()[2..].join(", ");
        assert_eq!(row(&page(100, 2.0)), "20 MB, 5.0%");
        assert_eq!(row(&page(105, 2.0)), "20 MB, -");
        assert_eq!(row("404 page not found"), "-, -");
    }
}
