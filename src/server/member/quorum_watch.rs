//! A background task that logs leader changes with etcd's messages. While there is no leader, it also logs for how
//! long, and which voters are not connected, so that an operator can diagnose a lost quorum.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::context::Shared;
use crate::{
    membership::{Roster, majority},
    runtime::{Clock, PeerNet, Runtime},
    types::{NodeId, Term},
};

/// The maximum interval between two log warnings about a missing leader.
const LOG_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Logs leader changes and periods without a leader, until the member stops.
pub(super) async fn run<R: Runtime>(shared: Arc<Shared<R>>) {
    let clock = shared.runtime.clock();
    let mut leader = shared.facts.leader.subscribe();
    let mut known = None;
    let mut since = clock.now();
    let mut pause = shared.settings.limits.leaderless_max;
    // Whether the missing leader has been logged.
    let mut warned = false;
    let mut has_had_leader = false;
    loop {
        let current = *leader.borrow_and_update();
        if let Some(text) = leader_change_message(shared.me, known, current, shared.facts.term()) {
            if current == Some(shared.me) {
                tracing::info!("{} became leader at term {}", shared.me, shared.facts.term());
            }
            let view = shared.facts.view();
            let name = current.and_then(|id| Some(view.roster.member(id)?.name.as_str()));
            tracing::info!(leader = name, "{text}");
            let seconds = clock.now().since(since) / 1_000;
            if warned && current.is_some() {
                tracing::info!(seconds, "leader elected");
            }
            warned = false;
            since = clock.now();
            pause = shared.settings.limits.leaderless_max;
        }
        known = current;
        has_had_leader |= current.is_some();

        tokio::select! {
            biased;
            changed = leader.changed() => if changed.is_err() { return },
            () = clock.sleep(pause), if known.is_none() => {
                let view = shared.facts.view();
                let connected = connected_voters(&shared, &view.roster);
                if let Some(text) = leaderless_message(&view.roster, &connected) {
                    let seconds = clock.now().since(since) / 1_000;
                    // Members rarely start at the same moment. If the wait lasts, the problem list warns of it.
                    if has_had_leader {
                        tracing::warn!(seconds, "{text}");
                    } else {
                        tracing::info!(seconds, "{text}");
                    }
                    warned = true;
                }
                pause = (2 * pause).min(LOG_INTERVAL_MAX);
            }
        }
    }
}

/// Returns the voters that this member is connected to, itself included.
fn connected_voters<R: Runtime>(shared: &Shared<R>, roster: &Roster) -> BTreeSet<NodeId> {
    roster
        .voters()
        .map(|voter| voter.id)
        .filter(|id| *id == shared.me || shared.peers.active_since(*id).is_some())
        .collect()
}

/// Returns the log message that etcd's raft library prints for a leader change, or `None` if the leader has not
/// changed.
fn leader_change_message(
    me: NodeId,
    before: Option<NodeId>,
    now: Option<NodeId>,
    term: Term,
) -> Option<String> {
    match (before, now) {
        (None, Some(leader)) => Some(format!("raft.node: {me} elected leader {leader} at term {term}")),
        (Some(leader), None) => Some(format!("raft.node: {me} lost leader {leader} at term {term}")),
        (Some(before), Some(now)) if before != now => {
            Some(format!("raft.node: {me} changed leader from {before} to {now} at term {term}"))
        }
        (Some(_), Some(_)) | (None, None) => None,
    }
}

/// Returns the log message that explains why there is no leader. Returns `None` if this member knows no voters yet.
fn leaderless_message(roster: &Roster, connected: &BTreeSet<NodeId>) -> Option<String> {
    let voters = roster.voters().count();
    let quorum = majority(voters);
    if voters == 0 {
        return None;
    }
    let lost: Vec<String> = roster
        .voters()
        .filter(|member| !connected.contains(&member.id))
        .map(|member| format!("{} ({}, {})", member.name, member.id, member.peer_urls.join(" ")))
        .collect();
    Some(if connected.len() < quorum {
        format!(
            "no leader: no quorum. {} of {voters} voters are connected and {quorum} are needed; not \
             connected: {}",
            connected.len(),
            lost.join(", ")
        )
    } else {
        format!(
            "no leader: {} of {voters} voters are connected, and have not elected one yet",
            connected.len()
        )
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn leader_changes_are_logged_with_etcd_messages() {
        let [one, two] = [NodeId(0xa1), NodeId(0xb2)];
        let text = |before, now| leader_change_message(one, before, now, Term(7)).unwrap_or_default();
        assert_eq!(text(None, Some(two)), "raft.node: a1 elected leader b2 at term 7");
        assert_eq!(text(Some(two), None), "raft.node: a1 lost leader b2 at term 7");
        assert_eq!(text(Some(two), Some(one)), "raft.node: a1 changed leader from b2 to a1 at term 7");
        assert_eq!(text(Some(two), Some(two)), "");
    }

    #[test]
    fn disconnected_voters_are_named() {
        let cluster: BTreeMap<_, _> =
            (1..=3).map(|n| (format!("n{n}"), vec![format!("http://10.0.0.{n}:2380")])).collect();
        let roster = Roster::initial(&cluster, "token").expect("a cluster");
        let of = |names: &[&str]| {
            let ids = roster.members().filter(|m| names.contains(&m.name.as_str())).map(|m| m.id).collect();
            leaderless_message(&roster, &ids).expect("there are voters")
        };
        let text = of(&["n1"]);
        assert!(text.contains("1 of 3 voters are connected and 2 are needed; not connected: "), "{text}");
        assert!(text.contains("n2 (") && text.contains("http://10.0.0.3:2380"), "{text}");
        assert!(of(&["n1", "n2"]).contains("have not elected one yet"));
        assert_eq!(leaderless_message(&Roster::default(), &BTreeSet::new()), None);
    }
}
