//! Carries the judgements of a run's rules, and the needs that its scenario meets, in [`Verdict::counts`]. They have
//! prefixed keys there, like the exemptions, because `Verdict` is released and can't gain a field.

use super::Verdict;
use crate::{
    check::{
        judged::take_counts,
        rule_list::{Need, Rule},
    },
    clients::v2,
    cluster::simulated::SimCluster,
    drivers::host::Host,
    plan::{Plan, ScenarioOption},
};

/// The prefix of the key under which a rule's judgements are counted.
const JUDGED: &str = "judged: ";

/// The prefix of the key that is present if the scenario meets a need.
const NEED: &str = "need: ";

/// Returns whether `key` of [`Verdict::counts`] stands for a rule or a need, and not for an event or an exemption.
pub(crate) fn is_about_rules(key: &str) -> bool {
    key.starts_with(JUDGED) || key.starts_with(NEED)
}

/// Returns how often the run judged the rule with the name `rule`.
pub(crate) fn judgements(verdict: &Verdict, rule: &str) -> u64 {
    verdict.counts.get(&format!("{JUDGED}{rule}")).copied().unwrap_or(0)
}

/// Returns whether the run's scenario meets all needs of `rule`.
pub(crate) fn meets_needs(verdict: &Verdict, rule: &Rule) -> bool {
    rule.needs.iter().all(|need| verdict.counts.contains_key(&key_of(*need)))
}

fn key_of(need: Need) -> String {
    format!("{NEED}{need:?}")
}

/// Forgets the judgements of earlier runs on this thread.
pub(super) fn begin() {
    drop(take_counts());
}

/// Takes this thread's judgements, and returns them with the `needs` as entries for [`Verdict::counts`].
pub(super) fn take(needs: &[Need]) -> Vec<(String, u64)> {
    let mut entries: Vec<_> = needs.iter().map(|need| (key_of(*need), 1)).collect();
    for (rule, count) in take_counts() {
        if count > 0 {
            entries.push((format!("{JUDGED}{}", rule.name), count));
        }
    }
    entries
}

/// Returns the needs that the scenario of `cluster` meets. Nothing here may depend on what has happened in the run.
pub(super) fn needs_met<H: Host>(cluster: &SimCluster<H>, plan: &Plan) -> Vec<Need> {
    let settings = &plan.knobs;
    let is_backup_scenario = cluster.has(ScenarioOption::ArchiveLife);
    let has_history = !is_backup_scenario && !cluster.has(ScenarioOption::Disaster);
    // The other kinds of runs replace the plan's clients and faults, and ignore the options that add to them.
    let follows_plan = has_history && !cluster.has(ScenarioOption::FillingDisks);
    let all = [
        (Need::History, has_history),
        (Need::Peers, settings.members >= 2),
        (Need::Majority, settings.members >= 3),
        (Need::Auth, settings.auth),
        (Need::StrictReconfig, settings.strict_reconfig_check),
        (Need::PreVote, settings.pre_vote),
        (Need::Repair, cluster.integrity_options().repair),
        (Need::ExpiringTokens, settings.token_ttl > 0),
        (Need::Retention, settings.retention_ms > 0),
        (Need::LeaseCheckpoints, settings.has_frequent_lease_checkpoints()),
        (Need::SlowReads, settings.read > 0),
        (Need::ShippedLimits, !cluster.has(ScenarioOption::Knobs)),
        (Need::Relay, cluster.has(ScenarioOption::Relay)),
        (Need::Transport, cluster.has(ScenarioOption::Transport)),
        (Need::Audits, cluster.has(ScenarioOption::Audits)),
        (Need::GoClients, follows_plan && cluster.has(ScenarioOption::GoClients)),
        (Need::WholeApi, follows_plan && cluster.has(ScenarioOption::WholeApi)),
        (Need::Proxy, follows_plan && cluster.has(ScenarioOption::Proxy)),
        (Need::V2, follows_plan && v2::are_in(cluster, plan.seed)),
        (Need::Quotas, follows_plan && cluster.has(ScenarioOption::Quotas)),
        (Need::Bank, follows_plan && cluster.has(ScenarioOption::Bank)),
        (Need::Takeovers, follows_plan && cluster.has(ScenarioOption::Takeovers)),
        (Need::ForceNewCluster, follows_plan && cluster.has(ScenarioOption::ForceNewCluster)),
        (Need::PowerLossOnCopies, !cluster.has(ScenarioOption::Dense)),
        (Need::EveryPowerLoss, cluster.has(ScenarioOption::EveryPowerLoss)),
        (Need::Archive, is_backup_scenario || cluster.bucket().is_some()),
        (Need::EncryptedArchive, cluster.bucket().is_some_and(|bucket| bucket.is_encrypted)),
        (Need::BackupScenario, is_backup_scenario),
        (Need::Disaster, cluster.has(ScenarioOption::Disaster)),
        (Need::Overwrites, cluster.has(ScenarioOption::Overwrites)),
        (Need::FillingDisks, cluster.has(ScenarioOption::FillingDisks)),
        (Need::EventLoop, !cluster.host.has_wire()),
        (Need::Madsim, cluster.host.has_wire()),
    ];
    all.into_iter().filter(|(_, is_met)| *is_met).map(|(need, _)| need).collect()
}
