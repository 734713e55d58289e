//! The table "rules" of `sim run`, which shows how often each rule was really judged.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{
    check::rule_list::RULES,
    run::{Verdict, judged},
};

/// The totals of one rule over all seeds.
#[derive(Debug, Default, Serialize)]
struct Row {
    /// The number of seeds in which the rule was judged.
    seeds: u64,
    /// The number of seeds in which the rule could have been judged.
    could: u64,
    /// The number of judgements in all seeds.
    judged: u64,
}

/// The totals of all rules, by the rule's name.
#[derive(Debug, Default, Serialize)]
pub(super) struct RuleTotals(BTreeMap<&'static str, Row>);

impl RuleTotals {
    /// Adds the judgements of one seed, and removes them from `verdict`, so that they are not listed as events.
    pub fn take_from(&mut self, verdict: &mut Verdict) {
        for rule in RULES {
            let judgements = judged::judgements(verdict, rule.name);
            let row = self.0.entry(rule.name).or_default();
            row.judged += judgements;
            if judgements > 0 {
                row.seeds += 1;
            }
            // A run can outgrow its scenario, as when a member joins a cluster of one.
            if judgements > 0 || judged::meets_needs(verdict, rule) {
                row.could += 1;
            }
        }
        verdict.counts.retain(|key, _| !judged::is_about_rules(key));
    }

    /// Prints a line for each rule that some seed could judge.
    pub fn print(&self) {
        println!("rules:");
        println!("  {:>10}  {:>10}  {:>10}  rule", "seeds", "could", "judgements");
        for (name, Row { seeds, could, judged }) in &self.0 {
            if *could > 0 {
                println!("  {seeds:>10}  {could:>10}  {judged:>10}  {name}");
            }
        }
    }
}
