//! Formats the results of the zoo of known bugs as the Markdown table in `sim/zoo/SCORE.md`, and parses its rows back,
//! so that a partial run can update the table.

use std::{collections::BTreeMap, fmt::Write};

use super::Catch;

/// The result of testing the simulator against one bug patch.
#[derive(Clone, Debug, PartialEq)]
pub enum End {
    /// The patched simulator was built and run. The `Catch` says whether it found the bug.
    Ran(Catch),
    /// The patch could not be parsed, applied, built or run. Holds the error message.
    Broken(String),
}

/// One row of the zoo's score table: a known bug, and whether the simulator caught it.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    /// The id of the bug's patch, or `control` for the run without a patch.
    pub id: String,
    /// How hard the bug is to find, from `T1` (easiest) to `T4`.
    pub tier: String,
    /// The name of the oracle that is expected to catch the bug.
    pub oracle: String,
    /// The result of running the simulator with this bug.
    pub end: End,
}

impl Row {
    /// Formats the row as one line of the Markdown score table.
    pub fn line(&self) -> String {
        let Self { id, tier, oracle, end } = self;
        match end {
            End::Ran(Catch { runs, cpu_seconds, failed: Some((seed, rules)) }) => {
                let rule = rules.first().map_or("", String::as_str);
                format!("| {id} | {tier} | caught | {runs} | {cpu_seconds:.1} | {rule} | {oracle} | {seed} |")
            }
            End::Ran(Catch { runs, cpu_seconds, failed: None }) => {
                format!("| {id} | {tier} | survived | {runs} | {cpu_seconds:.1} | | {oracle} | |")
            }
            End::Broken(why) => {
                let why = why.lines().next().unwrap_or_default().replace('|', "/");
                format!("| {id} | {tier} | error: {why} | | | | {oracle} | |")
            }
        }
    }

    /// Parses a line that [`Row::line`] produced. Returns `None` for any other line.
    pub fn parse(line: &str) -> Option<Self> {
        let cells: Vec<&str> =
            line.strip_prefix("| ")?.strip_suffix(" |")?.split('|').map(str::trim).collect();
        let [id, tier, how, runs, cpu, rule, oracle, seed] = cells[..] else { return None };
        let end = if let Some(why) = how.strip_prefix("error: ") {
            End::Broken(why.to_owned())
        } else {
            let failed = match how {
                "caught" => Some((seed.parse().ok()?, vec![rule.to_owned()])),
                "survived" => None,
                _ => return None,
            };
            End::Ran(Catch { runs: runs.parse().ok()?, cpu_seconds: cpu.parse().ok()?, failed })
        };
        Some(Self { id: id.into(), tier: tier.into(), oracle: oracle.into(), end })
    }

    fn cpu_if_caught(&self) -> Option<f64> {
        match &self.end {
            End::Ran(catch) if catch.failed.is_some() => Some(catch.cpu_seconds),
            End::Ran(_) | End::Broken(_) => None,
        }
    }
}

/// Formats the zoo's score as Markdown: the table of `rows` and the control run, the number of bugs caught per tier,
/// the median time to catch one, and the bugs that were not caught.
pub fn score(rows: &[Row], control: Option<&Row>) -> String {
    let mut text = String::from(
        "| Id | Tier | | Seeds | CPU s | Rule that fired | Oracle meant | Seed |\n| --- | --- | --- | ---: | ---: | --- | --- | ---: |\n",
    );
    for row in rows.iter().chain(control) {
        let _ = writeln!(text, "{}", row.line());
    }

    let mut tiers: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    let mut times = Vec::new();
    for row in rows {
        let (caught, all) = tiers.entry(&row.tier).or_default();
        *all += 1;
        if let Some(cpu) = row.cpu_if_caught() {
            *caught += 1;
            times.push(cpu);
        }
    }
    let _ = writeln!(text, "\nCaught: {} of {}", times.len(), rows.len());
    for (tier, (caught, all)) in tiers {
        let _ = writeln!(text, "- {tier}: {caught} of {all}");
    }

    times.sort_by(f64::total_cmp);
    if let Some(median) = times.get(times.len() / 2) {
        let _ = writeln!(text, "\nMedian time to catch: {median:.1} CPU seconds");
    }
    let survived: Vec<&str> =
        rows.iter().filter(|row| row.cpu_if_caught().is_none()).map(|row| row.id.as_str()).collect();
    if !survived.is_empty() {
        let _ = writeln!(text, "\nNot caught: {}", survived.join(", "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(id: &str, tier: &str, end: End) -> Row {
        Row { id: id.into(), tier: tier.into(), oracle: "raft".into(), end }
    }

    #[test]
    fn row_round_trips_through_its_table_line() {
        let ends = [
            End::Ran(Catch { runs: 3, cpu_seconds: 2.5, failed: Some((7, vec!["raft/quorum".into()])) }),
            End::Ran(Catch { runs: 99, cpu_seconds: 60.0, failed: None }),
            End::Broken("the patch does not apply: x".into()),
        ];
        for end in ends {
            let row = row("R01", "T1", end);
            assert_eq!(Row::parse(&row.line()), Some(row));
        }
        for other in
            ["", "| Id | Tier | | Seeds | CPU s | Rule that fired | Oracle meant | Seed |", "- T1: 1 of 2"]
        {
            assert_eq!(Row::parse(other), None, "{other:?}");
        }
    }

    #[test]
    fn a_score_counts_by_tier_and_names_survivors() {
        let caught = |cpu_seconds| {
            End::Ran(Catch { runs: 3, cpu_seconds, failed: Some((7, vec!["raft/quorum".into()])) })
        };
        let rows = [
            row("R01", "T1", caught(2.0)),
            row("R02", "T1", End::Ran(Catch { runs: 99, cpu_seconds: 60.0, failed: None })),
            row("R03", "T2", caught(8.0)),
            row("R04", "T2", caught(4.0)),
            row("R05", "T2", End::Broken("the patch does not apply: x".into())),
        ];
        let text = score(&rows, Some(&row("control", "–", End::Ran(Catch::default()))));
        for due in [
            "| R01 | T1 | caught | 3 | 2.0 | raft/quorum | raft | 7 |",
            "| R02 | T1 | survived | 99 | 60.0 | | raft | |",
            "| R05 | T2 | error: the patch does not apply: x |",
            "| control |",
            "Caught: 3 of 5",
            "- T1: 1 of 2",
            "- T2: 2 of 3",
            "Median time to catch: 4.0",
            "Not caught: R02, R05",
        ] {
            assert!(text.contains(due), "{due:?} is not in\n{text}");
        }
    }
}
