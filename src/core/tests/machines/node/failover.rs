//! Tests which pre-vote requests a node ignores after its leader's process has exited.

use kontiki_core::{
    node::{Effect, Event},
    raft::{Body, LogId, Message, Payload},
    types::{Index, NodeId, Term},
};

use super::departure::{OWN_ID, follower};

/// Returns a node's responses to a pre-vote request for `term`, from a member with a shorter log. The node's leader of
/// term 2 has just exited.
fn responses_to_worse_candidate(term: Term) -> Vec<Body> {
    let mut node = follower(Payload::Empty);
    let heartbeat = Body::Heartbeat { commit: Index(1), context: Default::default(), state: None };
    node.step(Event::Message(Message { from: NodeId(2), to: OWN_ID, term: Term(2), body: heartbeat }));
    node.leader_gone();

    let request = Body::Vote { pre: true, last: LogId { term: Term(1), index: Index(1) }, transfer: false };
    node.step(Event::Message(Message { from: NodeId(3), to: OWN_ID, term, body: request }));

    let mut sent = Vec::new();
    for effect in node.poll() {
        if let Effect::Send(messages) = effect {
            sent.extend(messages.into_iter().map(|message| message.body));
        }
    }
    sent.retain(|body| matches!(body, Body::VoteReply { .. }));
    sent
}

#[test]
fn worse_pre_candidate_is_ignored_unless_it_must_learn_the_current_term() {
    assert_eq!(responses_to_worse_candidate(Term(3)), []);
    assert_eq!(responses_to_worse_candidate(Term(2)), [Body::VoteReply { pre: true, granted: false }]);
}
