//! Raft as a pure state machine: it accepts inputs and returns a [`Ready`], without a clock, a disk or a network.
//! `node` drives it, and `membership` supplies its configurations and quorums.
//!
//! A cluster of one member elects itself, and commits a command:
//!
//! ```
//! use kontiki_core::{
//!     membership::Configuration,
//!     raft::{Entry, HardState, Input, LogId, Payload, Raft, RaftOptions, Restored, SnapshotMeta, StepError},
//!     types::{Index, NodeId, Term},
//! };
//!
//! /// Steps `raft`, does the work that results, and returns the entries that are newly committed.
//! fn step(raft: &mut Raft, input: Input) -> Result<Vec<Entry>, StepError> {
//!     let mut committed = Vec::new();
//!     raft.step(input)?;
//!     while let Some(ready) = raft.poll_ready() {
//!         // A server sends `ready.messages` at once, and queues `ready.entries` and `ready.hard` for its disk.
//!         // It reports the write when the disk is done, which may be much later.
//!         if let Some(write_id) = ready.persist {
//!             raft.step(Input::Persisted(write_id))?;
//!         }
//!         if let Some(last) = ready.committed.last() {
//!             raft.step(Input::Applied(last.index))?;
//!         }
//!         committed.extend(ready.committed);
//!     }
//!     Ok(committed)
//! }
//!
//! let id = NodeId(1);
//! let voters = Configuration::of_voters([id]);
//!
//! // A new cluster begins with a snapshot that has its configuration.
//! let first = LogId { term: Term(1), index: Index(1) };
//! let restored = Restored {
//!     hard: HardState { term: first.term, vote: None, commit: first.index },
//!     snapshot: SnapshotMeta { last: first, config: voters.clone() },
//!     entries: Vec::new(),
//!     applied: first.index,
//!     config: voters,
//! };
//! let random_seed = 7;
//! let mut raft = Raft::new(RaftOptions::new(id, random_seed), restored)?;
//! step(&mut raft, Input::Campaign)?;
//!
//! let command = Payload::Command("hello".into());
//! let committed = step(&mut raft, Input::Propose(vec![command.clone()]))?;
//! assert_eq!(committed[0].payload, command);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! ```text
//!   Tick, Receive, Propose, Read, ...          Persisted(id)      Applied(i), ApplyChange
//!          │                                        ▲                     ▲
//!          ▼                                        │                     │
//!     Raft::step ──► Raft::poll_ready ──► entries, hard, snapshot    committed entries
//!                            │             (disk, in the order        (apply worker)
//!                            ▼              of the Readys)
//!                 messages, reads: at once
//! ```
//!
//! Names follow the Raft paper and Ongaro's thesis. Messages have the same meaning as in etcd's raft 3.5.
//!
//! Invariants, in addition to those of the paper (figure 3):
//! - A message that relies on stored state is sent only after that state is durable. Granted votes, accepted appends
//!   and a candidate's vote requests are held back until the write that they depend on is acknowledged. A leader's own
//!   log counts towards a commit only as far as it is durable. Everything in [`Ready::messages`] may be sent
//!   immediately.
//! - The acknowledgement of a write never counts for entries that were overwritten after the write was issued.
//! - A member applies only entries that are both committed and durable locally. So its state machine is never ahead of
//!   its log, and the log can bring the state machine up to date after a crash.
//! - The commit index advances only as far as the log is known to match the leader's, and no entry at or below it is
//!   ever replaced. A message that would replace one is ignored, and a leader that keeps sending such messages causes
//!   [`StepError::Diverged`].
//! - A member whose disk has stalled does not campaign, but keeps following and responding. If it is the leader, it
//!   steps down only for a voter that is known to write much faster, because an election does not help if all disks are
//!   slow.
//! - A configuration change takes effect when it is applied, not when it is appended (see below). A member applies the
//!   change, and tells others that it is committed, only once it would still know after a restart that the change is
//!   committed. A removed member exits, so there might be nobody left to tell it again.
//! - A read gets a commit index that the leader had after the read began, and a quorum confirms that it was still the
//!   leader (see below).
//!
//! # Why configuration changes are safe
//!
//! Let C0 be a configuration, C1 the result of the next committed change, and so on. `membership` ensures that every
//! quorum of a configuration intersects every quorum of the next. A member *uses* Cn when it has applied change n but
//! not change n + 1. These are the rules:
//!
//! 1. A leader proposes a change only after it has applied the previous change and committed an entry of its own term.
//!    So any member that has change n + 1 in its log knows that change n is committed: the append said so, and after a
//!    restart the member infers it from its log.
//! 2. No member campaigns while it knows of a committed change that it has not applied. So a candidate that uses Cn may
//!    have change n + 1 in its log, but not change n + 2.
//! 3. A leader commits no entry after a change that it has not applied. So the entries after change n, up to and
//!    including change n + 1, are committed by quorums of Cn and by no others.
//! 4. A voter rejects a candidate whose log is older than its own. A member that is no longer a voter, and whose log
//!    holds no change that would make it one, requires of a candidate only the entries that it knows to be committed.
//!
//! A candidate that is elected by a quorum of Cn has every entry that was committed in an earlier term:
//!
//! - Entries up to change n: it has applied them.
//! - Entries after change n, up to change n + 1: a quorum of Cn holds them, and intersects the electing quorum.
//! - Entries after change n + 1, up to change n + 2: a quorum of Cn+1 holds them, and also intersects the electing
//!   quorum.
//! - Entries after change n + 2: then change n + 2 is committed, and by the previous case the candidate would have it.
//!   By rule 2 it does not, so it is not elected.
//!
//! In each intersection is a member that held the entry when it was counted towards the commit, and was asked for its
//! vote later. If that member is still a voter, it rejects any candidate that lacks the entry. If it is no longer a
//! voter, it has applied the change that took its vote away. By rule 3, none of the entries that its copy helped to
//! commit comes after that change. So it knows them to be committed, and rejects any candidate that lacks them.
//!
//! The cluster also makes progress: committing change n + 1 takes a quorum of Cn, as the election did. A leader applies
//! the change as soon as it is committed and durable locally, whatever else is pending, and then commits the entries
//! after it.
//!
//! # Why reads are linearizable
//!
//! The leader of term T has committed an entry of T, and takes its commit index after the read has begun. That index
//! covers all writes that were complete before the read, unless a later leader had been elected by then. None had, if
//! each member of a quorum is in no later term at some moment after the read has begun: terms never decrease, and one
//! of these members would have voted in the later election. There are two ways to know this of a follower:
//!
//! - It responds in term T to a heartbeat that was sent after the read began.
//! - It is the member that reads, and accepts the leader's reply. That reply has the term T, and a member drops all
//!   messages of earlier terms than its own. The reply names its request, so it is never mistaken for the reply to a
//!   later read.
//!
//! So a leader replies immediately if it forms a quorum with the requesting member, as with three voters. A deposed
//! leader may then reply with a stale index, but only to a member that has entered a later term, which drops the reply.
//! For the leader's own reads, one follower's response is then enough. It sends heartbeats to all, because it can't
//! know which will respond first.
//!
//! - **Learners** count in no quorum. Their reads wait for a round of heartbeats, unless the leader is the only voter.
//!   So do all reads with four or more voters.
//! - **Configuration changes.** Both ways use the configuration that the leader has applied, whether or not the reader
//!   considers itself a voter. A quorum of Cn intersects the quorum that elects the next leader, which uses Cn-1, Cn or
//!   Cn+1. A joint configuration needs both of its majorities, and a leader that was removed does not count itself.
//! - **Members that run etcd**, or an earlier release, also drop messages of earlier terms. An etcd member may forward
//!   another member's request. It keeps the original sender, so the reply goes to the member that was counted.
//!
//! # Limits
//!
//! Everything that grows has a limit in [`RaftOptions`]. This module does not store or encode anything (see `storage`
//! and `wire`), build or send the bodies of snapshots, or decide when to compact (see `node`). It has no lease-based
//! reads.

mod api;
mod candidate;
mod check;
mod common;
mod core;
mod follower;
mod latency;
mod leader;
mod log;
mod message;
mod progress;
mod reads;
mod role;

pub use self::core::Raft;
pub use api::*;
pub use message::*;

pub use crate::deprecated::raft::*;
