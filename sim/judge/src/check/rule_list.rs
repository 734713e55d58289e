//! The list of all rules, each with what a run needs so that the rule could be judged in it.

/// A property of a run's scenario, without which some rules can't be judged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Need {
    /// The run has one cluster whose history and ledger the oracles check.
    History,
    /// The cluster has at least three members.
    Majority,
    /// The run has users and roles.
    Auth,
    /// Degraded members relay their clients' requests.
    Relay,
    /// Members have `--strict-reconfig-check`.
    StrictReconfig,
    /// The run has clients that identify as etcd's Go client.
    GoClients,
}

/// A rule that an oracle checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rule {
    /// The name with which the rule's violations begin.
    pub name: &'static str,
    /// What a run needs so that the rule could be judged in it.
    pub needs: &'static [Need],
}

const fn rule(name: &'static str, needs: &'static [Need]) -> Rule {
    Rule { name, needs }
}

use Need::*;

/// All rules, sorted by name.
pub const RULES: &[Rule] = &[
    rule("authz/unrevoked", &[History, Auth]),
    rule("endpoint/abandoned-write", &[History, Majority]),
    rule("endpoint/closed-watch", &[History]),
    rule("endpoint/failed-lock", &[History]),
    rule("endpoint/redirect", &[History, Majority, GoClients]),
    rule("endpoint/reflection", &[History, Majority, Relay]),
    rule("endpoint/write-order", &[History, Majority, Relay]),
    rule("repair/unnoticed", &[History, Majority]),
    rule("unsafe/quorum", &[History, StrictReconfig]),
    rule("unsafe/refused", &[History]),
];
