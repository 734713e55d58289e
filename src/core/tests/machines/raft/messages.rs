//! Feeds hand-written messages to a single Raft instance, to test cases that are hard to produce in a cluster. They
//! include unusual messages that a correct leader may send, and messages that no correct member sends.

use kontiki_core::{
    membership::{Change, ChangeKind, ChangeStep, Configuration, Transition},
    raft::{
        Body, Dropped, Entry, HardState, Input, LogId, Message, Payload, Raft, RaftOptions, ReadId, Ready,
        Restored, RoleKind, Snapshot, SnapshotMeta, StepError,
    },
    types::{Index, NodeId, Term},
};

pub fn id(term: u64, index: u64) -> LogId {
    LogId { term: Term(term), index: Index(index) }
}

pub fn entry(term: u64, index: u64) -> Entry {
    Entry { term: Term(term), index: Index(index), payload: Payload::Empty }
}

/// Returns member 1 of the voters 1, 2 and 3, as a follower in term 2. Its log has entries of term 2 at indices 2 to 4,
/// and its commit index is 2.
pub fn follower() -> Raft {
    follower_with(|_| {})
}

pub fn follower_with(change: impl FnOnce(&mut RaftOptions)) -> Raft {
    let mut config = RaftOptions::new(NodeId(1), 0);
    change(&mut config);
    Raft::new(config, follower_state()).expect("sound")
}

/// Returns the state on disk from which [`follower`] starts.
pub fn follower_state() -> Restored {
    let mut restored = Restored::default();
    restored.snapshot.last = id(1, 1);
    restored.config = Configuration::of_voters([1, 2, 3].map(NodeId));
    restored.applied = Index(1);
    restored.hard = HardState { term: Term(2), vote: None, commit: Index(2) };
    restored.entries = vec![entry(2, 2), entry(2, 3), entry(2, 4)];
    restored
}

pub fn receive(raft: &mut Raft, term: u64, body: Body) -> Result<Vec<Body>, StepError> {
    receive_from(2, raft, term, body)
}

pub fn receive_from(from: u64, raft: &mut Raft, term: u64, body: Body) -> Result<Vec<Body>, StepError> {
    raft.step(Input::Receive(Message { from: NodeId(from), to: NodeId(1), term: Term(term), body }))?;
    Ok(settle(raft))
}

/// Processes all pending `Ready`s of `raft`, acknowledging each write at once, and returns the bodies of the messages
/// that it sends.
pub fn settle(raft: &mut Raft) -> Vec<Body> {
    let mut said = Vec::new();
    while let Some(Ready { messages, persist, .. }) = raft.poll_ready() {
        assert!(said.len() < 1000, "it does not come to rest");
        said.extend(messages.into_iter().map(|message| message.body));
        if let Some(id) = persist {
            raft.step(Input::Persisted(id)).expect("it was asked for");
        }
    }
    said
}

/// Returns member 1 of the voters 1, 2 and 3, as the leader of term 3. Its first entry of that term, at index 5, is
/// committed, and index 4 is applied.
pub fn leader() -> Raft {
    leader_with(|_| {})
}

pub fn leader_with(change: impl FnOnce(&mut RaftOptions)) -> Raft {
    let mut raft = follower_with(change);
    raft.step(Input::Campaign).expect("taken");
    let yes = |pre| Body::VoteReply { pre, granted: true };
    receive(&mut raft, 3, yes(true)).expect("taken");
    receive(&mut raft, 3, yes(false)).expect("taken");
    receive(&mut raft, 3, Body::AppendAccepted { matched: Index(5) }).expect("taken");
    raft.step(Input::Applied(Index(4))).expect("handed out");
    assert_eq!((raft.role(), raft.commit()), (RoleKind::Leader, Index(5)));
    raft
}

pub fn append(prev: LogId, entries: Vec<Entry>, commit: u64) -> Body {
    Body::Append { prev, entries, commit: Index(commit) }
}

/// The append has commit index 4, but only proves that the logs match up to index 3. The follower must not commit its
/// own entry 4, which may differ from the leader's, nor truncate it. These are the planted bugs R09 and R05 of
/// `sim/zoo`.
#[test]
fn append_commits_only_entries_known_to_match_the_leader() {
    let mut raft = follower();
    let said = receive(&mut raft, 3, append(id(2, 2), vec![entry(2, 3)], 4));
    assert_eq!(said, Ok(vec![Body::AppendAccepted { matched: Index(3) }]));
    assert_eq!((raft.commit(), raft.last()), (Index(3), id(2, 4)));
    let said = receive(&mut raft, 3, append(id(2, 3), Vec::new(), 4));
    assert_eq!(said, Ok(vec![Body::AppendAccepted { matched: Index(3) }]));
    assert_eq!((raft.commit(), raft.last()), (Index(3), id(2, 4)));
}

/// A follower commits only entries that are known to match the leader's, even if the leader fails to limit a
/// heartbeat's commit index to them (the planted bug R10 of `sim/zoo`).
#[test]
fn heartbeat_commits_only_entries_known_to_match_the_leader() {
    let mut raft = follower();
    let beat = |commit| Body::Heartbeat { commit: Index(commit), context: Default::default(), state: None };
    receive(&mut raft, 3, beat(4)).expect("taken");
    assert_eq!(raft.commit(), Index(2));
    receive(&mut raft, 3, append(id(2, 4), vec![entry(3, 5)], 2)).expect("taken");
    receive(&mut raft, 3, beat(9)).expect("taken");
    assert_eq!(raft.commit(), Index(5));
}

#[test]
fn malformed_messages_are_rejected_and_change_no_state() {
    let nonsense = [
        (0, append(id(2, 2), Vec::new(), 2)),
        (u64::MAX, append(id(2, 2), Vec::new(), 2)),
        (3, append(id(2, u64::MAX), vec![entry(2, 0)], 2)),
        (3, append(id(2, 2), vec![entry(2, 4)], 2)),
        (3, append(id(2, 2), vec![entry(1, 3)], 2)),
        (3, append(id(2, 2), vec![entry(4, 3)], 2)),
        (3, Body::Snapshot(Snapshot::default())),
        (3, Body::AppendAccepted { matched: Index(u64::MAX) }),
        (3, Body::ReadIndexReply { index: Index(u64::MAX), context: Default::default() }),
        (0, Body::TimeoutNow),
    ];
    for (term, body) in nonsense {
        let mut raft = follower();
        let refused = receive(&mut raft, term, body.clone());
        assert!(matches!(refused, Err(StepError::Malformed { .. })), "{body:?} gave {refused:?}");
        assert_eq!((raft.term(), raft.commit(), raft.last()), (Term(2), Index(2), id(2, 4)));
    }
}

/// Raft rejects a message with a term or index above `u64::MAX / 4`, which no cluster can reach, or with a term more
/// than 2^32 ahead of its own. Values at these limits are accepted.
#[test]
fn out_of_range_terms_and_indices_are_rejected() {
    const MAX: u64 = u64::MAX / 4;
    const AHEAD: u64 = 1 << 32;
    let snapshot = |last| {
        let meta = SnapshotMeta { last, config: follower().configuration().clone() };
        Body::Snapshot(Snapshot { meta, data: Default::default() })
    };
    let accepted = |index| Body::AppendAccepted { matched: Index(index) };
    for (at_most, term, body) in [
        (true, 2 + AHEAD, append(id(2, 4), Vec::new(), 2)),
        (false, 3 + AHEAD, append(id(2, 4), Vec::new(), 2)),
        (false, MAX + 1, append(id(2, 4), Vec::new(), 2)),
        (true, 3, append(id(2, MAX), Vec::new(), 2)),
        (false, 3, append(id(2, MAX + 1), Vec::new(), 2)),
        (true, 3, snapshot(id(3, MAX))),
        (false, 3, snapshot(id(3, MAX + 1))),
        (false, 3, snapshot(id(4, 9))),
        (false, 3, snapshot(id(0, 0))),
        (true, 3, accepted(MAX)),
        (false, 3, accepted(MAX + 1)),
    ] {
        let taken = receive(&mut follower(), term, body.clone());
        assert_eq!(taken.is_ok(), at_most, "{body:?} in term {term} gave {taken:?}");
    }
}

/// A follower that knows the leader of a term rejects appends from any other member in that term.
#[test]
fn append_from_a_second_leader_in_the_same_term_is_rejected() {
    let mut raft = follower();
    receive(&mut raft, 3, append(id(2, 4), Vec::new(), 2)).expect("taken");
    let body = append(id(2, 4), Vec::new(), 4);
    let second = Message { from: NodeId(3), to: NodeId(1), term: Term(3), body };
    assert!(matches!(raft.step(Input::Receive(second)), Err(StepError::Malformed { from: NodeId(3), .. })));
    assert_eq!(raft.commit(), Index(2));
}

/// A vote reply counts only for the request that it answers. A reply to a pre-vote neither grants nor denies a real
/// vote, and is valid for one term only.
#[test]
fn vote_replies_count_only_for_the_matching_request() {
    let reply = |pre, granted| Body::VoteReply { pre, granted };
    let asking = || {
        let mut raft = follower();
        raft.step(Input::Campaign).expect("taken");
        assert_eq!((raft.role(), raft.term()), (RoleKind::PreCandidate, Term(2)));
        raft
    };
    for (pre, granted, term, becomes) in [
        (true, true, 3, RoleKind::Leader),
        (true, false, 2, RoleKind::Follower),
        // Late replies to a failed campaign in term 2, and to the pre-vote before it.
        (false, true, 2, RoleKind::PreCandidate),
        (false, false, 2, RoleKind::PreCandidate),
        (true, true, 2, RoleKind::PreCandidate),
    ] {
        let mut raft = asking();
        for from in [2, 3] {
            let _ = receive_from(from, &mut raft, term, reply(pre, granted));
        }
        if raft.role() == RoleKind::Candidate {
            receive(&mut raft, 3, reply(true, true)).expect("taken");
            assert_eq!(raft.role(), RoleKind::Candidate, "a pre-vote counts as a vote");
            receive(&mut raft, 3, reply(false, true)).expect("taken");
        }
        assert_eq!(raft.role(), becomes, "after pre={pre} granted={granted} term={term}");
    }
}

/// A follower that has received a snapshot must not campaign until the snapshot is both durable and installed, because
/// only then does it know its configuration.
#[test]
fn follower_does_not_campaign_while_installing_a_snapshot() {
    let meta = SnapshotMeta { last: id(3, 9), config: follower().configuration().clone() };
    let snapshot = Body::Snapshot(Snapshot { meta, data: Default::default() });
    for installed_first in [true, false] {
        let mut raft = follower();
        let message = Message { from: NodeId(2), to: NodeId(1), term: Term(3), body: snapshot.clone() };
        raft.step(Input::Receive(message)).expect("taken");
        let id = raft.poll_ready().and_then(|ready| ready.persist).expect("it is written");
        let mut steps = [Input::Applied(Index(9)), Input::Persisted(id)];
        if !installed_first {
            steps.reverse();
        }
        for step in steps {
            raft.step(Input::Campaign).expect("taken");
            assert_eq!(raft.role(), RoleKind::Follower);
            raft.step(step).expect("in order");
        }
        raft.step(Input::Campaign).expect("taken");
        assert_eq!(raft.role(), RoleKind::PreCandidate);
    }
}

/// A follower forwards a proposal to the leader even if it came from the leader, which may have been elected after it
/// sent the proposal.
#[test]
fn follower_forwards_proposals_to_the_leader() {
    let mut raft = follower();
    receive(&mut raft, 3, append(id(2, 4), Vec::new(), 2)).expect("taken");
    let proposal = Body::Propose { payloads: vec![Payload::Empty] };
    for from in [2, 3] {
        assert_eq!(receive_from(from, &mut raft, 0, proposal.clone()), Ok(vec![proposal.clone()]));
    }
}

/// A heartbeat reply confirms a read only if its context names the (term, counter) of a read index round that this
/// leader started.
#[test]
fn heartbeat_reply_for_an_unknown_round_confirms_no_read() {
    let mut raft = leader();
    raft.step(Input::Read(ReadId(1))).expect("taken");
    let asked = |body: &Body| match body {
        Body::Heartbeat { context, .. } => Some(context.clone()),
        _ => None,
    };
    let own = settle(&mut raft).iter().find_map(asked).expect("a round is opened");
    let mut other_term = own.to_vec();
    let mut other_round = own.to_vec();
    other_term[7] -= 1;
    other_round[15] += 1;
    for (context, confirms) in
        [(other_term.into(), false), (other_round.into(), false), (Default::default(), false), (own, true)]
    {
        let body = Body::HeartbeatReply { context, state: None };
        let message = Message { from: NodeId(2), to: NodeId(1), term: Term(3), body };
        raft.step(Input::Receive(message)).expect("taken");
        let reads = raft.poll_ready().map_or(Vec::new(), |ready| ready.reads);
        assert_eq!(!reads.is_empty(), confirms);
    }
}

/// The leader rejects a built snapshot that is older than the start of its log, or newer than its commit index.
#[test]
fn leader_rejects_stale_uncommitted_or_unneeded_built_snapshots() {
    let mut raft = leader();
    raft.step(Input::Compact(Index(4))).expect("applied");
    let built = |term, index| Input::SnapshotBuilt {
        to: NodeId(3),
        snapshot: Snapshot {
            meta: SnapshotMeta { last: id(term, index), config: follower().configuration().clone() },
            data: Default::default(),
        },
    };
    assert!(matches!(raft.step(built(2, 3)), Err(StepError::OutOfOrder(_))));
    assert!(matches!(raft.step(built(3, 6)), Err(StepError::OutOfOrder(_))));
    // The log continues from these snapshots, but no follower needs one.
    assert_eq!(raft.step(built(2, 4)), Err(StepError::SnapshotUnwanted));
    assert_eq!(raft.step(built(3, 5)), Err(StepError::SnapshotUnwanted));
}

/// A leadership transfer request without a term is accepted in any term. If the request has a term, Raft's usual term
/// rules apply.
#[test]
fn transfer_request_is_accepted_without_a_term_or_in_the_current_term() {
    let wish = Body::TransferLeader { target: NodeId(2) };
    for (term, transferee, role) in [
        (0, Some(NodeId(2)), RoleKind::Leader),
        (2, None, RoleKind::Leader),
        (3, Some(NodeId(2)), RoleKind::Leader),
        (4, None, RoleKind::Follower),
    ] {
        let mut raft = leader();
        assert!(raft.configuration().is_voter(NodeId(2)));
        let _ = receive(&mut raft, term, wish.clone());
        assert_eq!((raft.transferee(), raft.role()), (transferee, role), "with term {term}");
    }
}

/// After hearing from the leader, a follower ignores vote requests for one election timeout and no longer (Raft thesis,
/// section 4.2.3).
#[test]
fn follower_ignores_candidates_for_one_timeout_after_leader_contact() {
    for (ticks, answers) in [(9, false), (10, true)] {
        let mut raft = follower();
        receive(&mut raft, 3, append(id(2, 4), Vec::new(), 2)).expect("taken");
        for _ in 0..ticks {
            raft.step(Input::Tick).expect("taken");
        }
        assert_eq!((raft.role(), raft.leader()), (RoleKind::Follower, Some(NodeId(2))));
        let vote = Body::Vote { pre: true, last: id(3, 9), transfer: false };
        let said = receive_from(3, &mut raft, 4, vote).expect("taken");
        assert_eq!(!said.is_empty(), answers, "after {ticks} ticks: {said:?}");
    }
}

/// A follower resets its election timer when it grants a vote, but not when it denies one (Raft paper, section 5.2).
#[test]
fn denied_vote_does_not_reset_the_election_timer() {
    for (last, campaigns) in [(id(2, 3), true), (id(2, 4), false)] {
        let mut raft = follower();
        let mut campaigned = false;
        for term in 3..7 {
            let vote = Body::Vote { pre: false, last, transfer: false };
            receive(&mut raft, term, vote).expect("taken");
            for _ in 0..5 {
                raft.step(Input::Tick).expect("taken");
                campaigned |= raft.role() != RoleKind::Follower;
            }
        }
        assert_eq!(campaigned, campaigns, "asked with {last:?}");
    }
}

/// If one disk write covers two appends, the follower sends only the later acknowledgement, which implies the earlier
/// one.
#[test]
fn appends_in_one_disk_write_get_one_acknowledgement() {
    let mut raft = follower();
    for (prev, next) in [(id(2, 4), entry(3, 5)), (id(3, 5), entry(3, 6))] {
        let body = append(prev, vec![next], 2);
        let message = Message { from: NodeId(2), to: NodeId(1), term: Term(3), body };
        raft.step(Input::Receive(message)).expect("taken");
    }
    assert_eq!(settle(&mut raft), vec![Body::AppendAccepted { matched: Index(6) }]);
}

#[test]
fn log_byte_count_tracks_appends_truncation_and_compaction() {
    let change = |steps: usize, context: &'static [u8]| {
        let step = ChangeStep { kind: ChangeKind::AddVoter, node: NodeId(4) };
        let context = context.into();
        match steps {
            1 => Payload::Change(Change::Single { id: 1, step, context }),
            _ => Payload::Change(Change::Joint {
                transition: Transition::Auto,
                steps: vec![step; steps],
                context,
            }),
        }
    };
    assert_eq!(change(1, b"abcde").size(), change(1, b"").size() + 5);
    assert_eq!(change(2, b"abcde").size(), 2 * change(1, b"").size() + 5);
    let empty = entry(1, 1).size();
    let five = Payload::Command(b"abcde".as_slice().into());
    let mut raft = follower();
    assert_eq!(raft.log_bytes(), 3 * empty);
    let mut entries = vec![entry(3, 4), entry(3, 5)];
    entries[1].payload = five;
    receive(&mut raft, 3, append(id(2, 3), entries, 4)).expect("taken");
    assert_eq!(raft.log_bytes(), 4 * empty + 5);
    raft.step(Input::Applied(Index(4))).expect("handed out");
    raft.step(Input::Compact(Index(3))).expect("applied");
    assert_eq!(raft.log_bytes(), 2 * empty + 5);
}

/// Entries that a later leader has overwritten do not count toward `uncommitted_bytes_max`.
#[test]
fn overwritten_entries_do_not_count_toward_the_uncommitted_limit() {
    let mut raft = follower_with(|config| config.uncommitted_bytes_max = 40);
    receive(&mut raft, 3, append(id(2, 2), vec![entry(3, 3)], 3)).expect("taken");
    assert_eq!((raft.last(), raft.commit()), (id(3, 3), Index(3)));
    raft.step(Input::Campaign).expect("taken");
    for pre in [true, false] {
        receive(&mut raft, 4, Body::VoteReply { pre, granted: true }).expect("taken");
    }
    receive(&mut raft, 4, Body::AppendAccepted { matched: Index(4) }).expect("taken");
    assert_eq!((raft.role(), raft.commit()), (RoleKind::Leader, Index(4)));
    let propose = |raft: &mut Raft| raft.step(Input::Propose(vec![Payload::Command(vec![0; 10].into())]));
    // With nothing uncommitted, a proposal of any size is accepted. Then 34 uncommitted bytes plus 10 exceed the limit.
    assert_eq!(propose(&mut raft), Ok(()));
    assert_eq!(propose(&mut raft), Err(StepError::ProposalDropped(Dropped::Overload)));
}

/// The leader fills an append up to `append_bytes_max`, and sends the remaining entries in the next one.
#[test]
fn appends_are_filled_up_to_the_byte_limit() {
    let mut raft = leader_with(|config| config.append_bytes_max = 2 * 25);
    receive(&mut raft, 3, Body::AppendAccepted { matched: Index(5) }).expect("taken");
    let one = || Payload::Command(b"a".as_slice().into());
    raft.step(Input::Propose(vec![one(), one(), one()])).expect("taken");
    let counts: Vec<usize> = settle(&mut raft)
        .iter()
        .filter_map(|body| if let Body::Append { entries, .. } = body { Some(entries.len()) } else { None })
        .collect();
    // Both appends go to member 2. Member 3 has not responded to the first probe yet.
    assert_eq!(counts, [2, 1]);
}

/// `Input::Applied` must name an index that Raft has handed out for application, and must not go backwards. Repeating
/// the last index is harmless.
#[test]
fn applied_index_must_not_decrease_or_exceed_the_commit_index() {
    let mut raft = leader();
    for (index, taken) in [(4, true), (3, false), (6, false), (5, true), (5, true), (4, false)] {
        assert_eq!(raft.step(Input::Applied(Index(index))).is_ok(), taken, "{index}");
    }
}

/// A leader steps down when a single disk write is pending for more than `persist_ticks_max`. The ticks count from the
/// start of that write, not from the start of the member.
#[test]
fn leader_steps_down_when_one_disk_write_takes_too_long() {
    let mut raft = leader_with(|config| (config.check_quorum, config.persist_ticks_max) = (false, 5));
    let tick =
        |raft: &mut Raft, ticks: usize| (0..ticks).for_each(|_| raft.step(Input::Tick).expect("taken"));
    tick(&mut raft, 20);
    settle(&mut raft);
    raft.step(Input::Propose(vec![Payload::Empty])).expect("taken");
    assert!(raft.poll_ready().is_some_and(|ready| ready.persist.is_some()));
    receive(&mut raft, 3, Body::AppendAccepted { matched: Index(6) }).expect("taken");
    tick(&mut raft, 5);
    assert_eq!(raft.role(), RoleKind::Leader);
    tick(&mut raft, 1);
    assert_eq!(raft.role(), RoleKind::Follower);
}

/// Returns the context of the first `ReadIndex` request among the sent messages `said`, if there is one.
fn read_index_context(said: &[Body]) -> Option<bytes::Bytes> {
    said.iter()
        .find_map(|body| if let Body::ReadIndex { context } = body { Some(context.clone()) } else { None })
}

/// Advances a follower by five ticks and delivers a heartbeat from the leader, so that the follower is due to resend a
/// pending `ReadIndex` request.
fn wait_until_resend_is_due(raft: &mut Raft) {
    for _ in 0..5 {
        raft.step(Input::Tick).expect("taken");
    }
    let beat = Body::Heartbeat { commit: Index(2), context: Default::default(), state: None };
    let message = Message { from: NodeId(2), to: NodeId(1), term: Term(3), body: beat };
    raft.step(Input::Receive(message)).expect("taken");
}

/// A follower accepts a reply to any of its last 16 unanswered `ReadIndex` requests. When it forgets an older request,
/// that request's reads move to the next one.
#[test]
fn follower_accepts_replies_to_its_last_16_read_index_requests() {
    for (asked, of, counts) in [(16, 0, true), (17, 0, false), (17, 1, true)] {
        let mut raft = follower();
        receive(&mut raft, 3, append(id(2, 4), Vec::new(), 2)).expect("taken");
        raft.step(Input::Read(ReadId(1))).expect("taken");
        let mut questions = Vec::new();
        while questions.len() < asked {
            questions.push(read_index_context(&settle(&mut raft)).expect("a question is due"));
            wait_until_resend_is_due(&mut raft);
        }
        let body = Body::ReadIndexReply { index: Index(2), context: questions[of].clone() };
        let message = Message { from: NodeId(2), to: NodeId(1), term: Term(3), body };
        raft.step(Input::Receive(message)).expect("taken");
        let reads = raft.poll_ready().map_or(Vec::new(), |ready| ready.reads);
        assert_eq!(reads == [(ReadId(1), Index(2))], counts, "{asked} questions, the answer to {of}");
    }
}

/// A `ReadIndexReply` that arrives just when the request is due to be resent completes the read, so nothing is resent.
#[test]
fn read_index_request_is_not_resent_after_a_late_reply() {
    let mut raft = follower();
    receive(&mut raft, 3, append(id(2, 4), Vec::new(), 2)).expect("taken");
    raft.step(Input::Read(ReadId(1))).expect("taken");
    let context = read_index_context(&settle(&mut raft)).expect("it is asked for");
    wait_until_resend_is_due(&mut raft);
    let said = receive(&mut raft, 3, Body::ReadIndexReply { index: Index(2), context }).expect("taken");
    assert_eq!(read_index_context(&said), None);
}

/// A follower does not install a snapshot at or below its commit index, nor one whose configuration does not include
/// the follower.
#[test]
fn snapshot_is_not_installed_if_stale_or_without_this_member() {
    let snapshot = |last, voters: [u64; 2]| {
        let meta = SnapshotMeta { last, config: Configuration::of_voters(voters.map(NodeId)) };
        Body::Snapshot(Snapshot { meta, data: Default::default() })
    };
    let mut raft = follower();
    settle(&mut raft);
    raft.step(Input::Applied(Index(2))).expect("handed out");
    raft.step(Input::Compact(Index(2))).expect("applied");
    for body in [snapshot(id(1, 1), [1, 2]), snapshot(id(3, 9), [2, 3])] {
        assert_eq!(receive(&mut raft, 3, body), Ok(vec![Body::AppendAccepted { matched: Index(2) }]));
        assert_eq!((raft.first_index(), raft.last()), (Index(3), id(2, 4)));
    }
    let said = receive(&mut raft, 3, snapshot(id(3, 9), [1, 2]));
    assert_eq!(said, Ok(vec![Body::AppendAccepted { matched: Index(9) }]));
    assert_eq!((raft.first_index(), raft.last()), (Index(10), id(3, 9)));
}
