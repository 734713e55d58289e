//! How a member learns the identity of its history (`node::HistoryId`), and stops when its peers have another.
//!
//! | the member | takes the identity from |
//! |---|---|
//! | applies the first command after a bootstrap or restore, or still has a bootstrap's in its WAL | that command |
//! | began with a snapshot, or has passed that command under etcd or an earlier release | a peer whose state continues its own |
//! | has the lowest id, and all other members say that they have no identity | a random number |
//!
//! So the log has no entry for it, and members that run etcd need not know of it.
//!
//! **Only one identity is drawn.** A member responds after a linearizable read, so it knows each change of the members that
//! the caller knew. And a member takes an identity only if the members are still those that it has asked. So a response
//! without an identity is not overtaken by one from a member that the caller did not ask.

use std::time::Duration;

use futures_util::future::join_all;

use super::{
    calls::{Call, QUICK, Response},
    context::Shared,
    exit::Exit,
    handle::Handle,
    history_file::{self, Known},
};
use crate::{
    error::{Fault, OTHER_HISTORY_ADVICE, Refusal},
    membership::Member,
    node::{Condition, HistoryId, Origin, Past, Relation, Request, Standoff},
    raft::{Entry, Payload},
    runtime::{Clock, Entropy, PeerNet, Runtime},
    sync::lock,
    types::NodeId,
};

/// The first pause between two rounds of requests, and the longest.
const PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(15));

/// Asks the peers after each start, until all have responded and the identity is known.
pub(super) async fn learn<R: Runtime>(handle: Handle<R>) {
    let mut pause = PAUSE.0;
    loop {
        handle.ready().await;
        if handle.shared.exits.check(ask_peers(&handle).await) != Some(false) {
            return;
        }
        handle.shared.runtime.clock().sleep(pause).await;
        pause = (2 * pause).min(PAUSE.1);
    }
}

/// Returns whether there is nothing more to learn.
async fn ask_peers<R: Runtime>(handle: &Handle<R>) -> Result<bool, Fault> {
    let shared = &*handle.shared;
    let own = shared.past_of(shared.me);
    let ids = || shared.facts.view().roster.members().map(|member| member.id).collect::<Vec<_>>();
    let members = ids();
    let ask = async |id: NodeId| {
        shared.peers.active_since(id).filter(|_| shared.peers.answers_calls(id))?;
        match handle.call(id, Call::History, QUICK).await {
            Ok(Response::History(present)) => Some(present),
            Ok(_) | Err(_) => None,
        }
    };
    let responses = join_all(members.iter().copied().filter(|id| *id != shared.me).map(ask)).await;
    for present in responses.iter().flatten() {
        if let Relation::Other(evidence) = own.relation_to(present) {
            shared.stop_in(Condition::OtherHistory, &other_history(&evidence));
            return Ok(true);
        }
    }
    let is_complete = responses.iter().all(Option::is_some);
    let all = responses.iter().flatten().chain([&own]);
    let id = match all.filter_map(|past| past.history).max_by_key(|id| id.forks) {
        Some(id) => id,
        None if is_complete
            && members.iter().min() == Some(&shared.me)
            && shared.catch_up().await.is_ok() =>
        {
            HistoryId::new(Origin(shared.runtime.entropy().next_u64()))
        }
        None => return Ok(false),
    };
    let mut known = lock(&shared.history);
    if ids() != members {
        return Ok(false);
    }
    if known.id() != Some(id) {
        shared.set_history(&mut known, id)?;
    }
    Ok(is_complete)
}

/// The text with which a member of another history stops.
pub(super) fn other_history(evidence: &str) -> String {
    format!("this member has another history than its peers: {evidence}. {OTHER_HISTORY_ADVICE}")
}

impl<R: Runtime> Shared<R> {
    /// What this member's applied state says about `member`.
    pub(super) fn past_of(&self, member: NodeId) -> Past {
        let published = self.facts.view().roster.member(member).is_some_and(Member::has_published);
        Past { history: lock(&self.history).id(), applied: self.facts.applied().0, published }
    }

    /// Waits until all entries that are committed now are applied. The metrics of clients' reads don't count this.
    pub(super) async fn catch_up(&self) -> Result<(), Refusal> {
        self.ask(|waiter| Request::Read { waiter }).await.map(drop)
    }

    /// The member is about to take part with a log of its own. Until its first command, it shows the revision that it
    /// begins with. Not earlier: a peer that gave way to it could no longer refuse its admission.
    pub(super) fn show_beginning(&self) {
        if *lock(&self.history) == Known::Pending {
            self.peers.set_origin(Origin::at(self.current.get().store().revision()).0);
        }
    }

    /// The applier is about to apply these committed entries.
    pub(super) fn note_first_command(&self, entries: &[Entry]) -> Result<(), Fault> {
        let mut known = lock(&self.history);
        let first = entries.iter().find_map(|entry| match &entry.payload {
            Payload::Command(command) => Some(command),
            Payload::Empty | Payload::Change(_) => None,
        });
        let Some(command) = first.filter(|_| *known == Known::Pending) else { return Ok(()) };
        self.set_history(
            &mut known,
            HistoryId::of_first_command(self.current.get().store().revision(), command),
        )
    }

    /// The applier is about to install a snapshot in place of entries.
    pub(super) fn note_skipped_entries(&self) {
        let mut known = lock(&self.history);
        if *known == Known::Pending {
            *known = Known::Missed;
            self.peers.set_origin(Origin::default().0);
        }
    }

    fn set_history(&self, known: &mut Known, id: HistoryId) -> Result<(), Fault> {
        history_file::store(&self.runtime.disk(), &self.paths, Some(id))?;
        *known = Known::Id(id);
        self.peers.set_origin(id.origin.0);
        tracing::info!(history = %id, "learned the identity of the cluster's history");
        Ok(())
    }

    /// Stops the member if it must give way to the peers of another history. Returns whether it stops.
    pub(super) fn gives_way(&self) -> bool {
        let foreign = self.peers.foreign_peers();
        if foreign.is_empty() {
            return false;
        }
        let members = self.members_known();
        let voters: Vec<_> =
            members.iter().filter(|member| !member.learner).map(|member| member.id).collect();
        let ids: Vec<_> = foreign.iter().map(NodeId::to_string).collect();
        let text = other_history(&format!("either it or {} bootstrapped or restored again", ids.join(", ")));
        match Standoff::of(&voters, &foreign) {
            Standoff::Ignores => return false,
            Standoff::LacksQuorum => self.exits.report(Exit::Fault(Fault::Refused(text))),
            Standoff::Outnumbered => self.stop_in(Condition::OtherHistory, &text),
        }
        true
    }
}
