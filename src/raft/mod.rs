//! Raft as a pure state machine: inputs in, a [`Ready`] out, no clock, no disk, no network.
//!
//! ```text
//!   Tick, Receive, Propose, Read, ...          Persisted(id)      Applied(i), ApplyChange
//!          │                                        ▲                     ▲
//!          ▼                                        │                     │
//!     Raft::step ──► Raft::poll_ready ──► entries, hard, snapshot    committed entries
//!                            │             (disk, in the order           (applier)
//!                            ▼              of the Readys)
//!                 messages, reads: at once
//! ```
//!
//! ```
//! # use kontiki::raft::*;
//! # fn drive(raft: &mut Raft) -> Result<(), StepError> {
//! raft.step(Input::Tick)?;
//! while let Some(ready) = raft.poll_ready() {
//!     // Hand ready.messages to the network, ready.entries and ready.hard to the disk's queue,
//!     // ready.committed to the applier. None of them has to wait for another.
//!     if let Some(id) = ready.persist {
//!         // Whenever the disk is done, at once or much later:
//!         raft.step(Input::Persisted(id))?;
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Names are those of the Raft paper and of Ongaro's thesis; messages mean what they mean to etcd's raft 3.5.
//!
//! Invariants, beside those of the paper (figure 3):
//! - A promise is made only after it is durable. Votes given, appends accepted, and a candidate's requests wait
//!   inside until the write that they rest on is acknowledged; a leader's own log counts towards a commit only as
//!   far as it is durable. All that [`Ready::messages`] holds may be sent at once.
//! - An acknowledgement never vouches for entries that were overwritten after the write was handed out.
//! - A member applies only what is both committed and durable here. So its state machine never outruns its log, and the
//!   log can bring the state machine up to date after a crash.
//! - A commit index goes up only to where the log is known to be the leader's, and nothing at or below it is ever
//!   replaced; a message that would is [`StepError::Diverged`].
//! - A member whose disk does not answer does not campaign, but goes on following and answering. If it leads, it steps down
//!   only for a voter that is known to write much faster: where all disks are slow, an election makes nothing better.
//! - A change of the members counts from when it is applied, not from when it is in the log (below). It is applied, and
//!   others hear that it is committed, when a restart would know that, too. A member that was removed ends, so nobody
//!   could tell this one again.
//! - A read gets a commit index that the leader had after the read began, and a quorum confirms that it still led (below).
//!
//! # Why changes of the members are safe
//!
//! Let C0 be a configuration, C1 the one that the next committed change makes of it, and so on. `membership` takes care
//! that each quorum of a configuration meets each quorum of the next. A member counts by Cn when it has applied change n
//! and not change n + 1. These are the rules:
//!
//! 1. A leader proposes a change only after it has applied the one before and committed an entry of its term. So whoever
//!    has change n + 1 in its log knows that change n is committed: the append said so, and after a restart the member
//!    concludes it.
//! 2. Nobody campaigns while it knows of a committed change that it has not applied. So a candidate that counts by Cn may
//!    have change n + 1 in its log, but not change n + 2.
//! 3. A leader commits nothing behind a change that it has not applied. So the entries behind change n, up to and with
//!    change n + 1, are committed by quorums of Cn and by no others.
//! 4. A voter refuses a candidate whose log is older than its own. A member that votes no more, and holds no change that
//!    would give it a vote, asks only for what it knows to be committed.
//!
//! Whoever is elected by a quorum of Cn has every entry that was committed in an earlier term:
//!
//! - Up to change n: it has applied them.
//! - Behind change n, up to change n + 1: a quorum of Cn holds them, and meets the one that elects.
//! - Behind change n + 1, up to change n + 2: a quorum of Cn+1 holds them, and meets the one that elects, too.
//! - Behind change n + 2: then change n + 2 is committed, and by the line above the candidate would have it. By rule 2 it
//!   does not, so it is not elected.
//!
//! Where two quorums meet is a member that held the entry when it counted, and was asked for its vote later. If it still
//! votes, it refuses whoever lacks the entry. If it votes no more, it has applied the change that took its vote. By rule 3
//! all entries that its copy helped to commit are not behind that change. So it knows them to be committed, and refuses
//! whoever lacks them.
//!
//! The cluster goes on: to commit change n + 1 takes a quorum of Cn, as the election did. A leader applies the change as
//! soon as it is committed and durable here, whatever else waits, and then commits what lies behind it.
//!
//! # Why reads are linearizable
//!
//! The leader of term T has committed an entry of T, and takes its commit index after the read has begun. That index covers
//! all writes that were complete before the read, unless a later leader had been elected by then. None had, if each member of a
//! quorum is in no later term at some moment after the read has begun: terms never decrease, and one of these members would
//! have voted in the later election. There are two ways to know this of a follower:
//!
//! - It responds in term T to a heartbeat that was sent after the read began.
//! - It is the member that reads, and accepts the leader's reply. That reply has the term T, and a member drops all messages of
//!   earlier terms than its own. The reply names its request, so it is never taken for a later read.
//!
//! So a leader replies at once if it makes a quorum with the member that asks, as with three voters. A deposed leader may then
//! reply with a stale index, but only to a member that has entered a later term.
//! For its own reads, one follower's response is enough. It asks all, because it can't know which will be the first.
//!
//! - **Learners** count in no quorum. Their reads wait for a heartbeat, unless the leader is the only voter. So do all reads with
//!   four or more voters.
//! - **Changes of the members.** Both ways count by the configuration that the leader has applied, whatever the reader takes itself
//!   for. A quorum of Cn meets the one that elects the next leader, which counts by Cn-1, Cn or Cn+1. A joint configuration needs
//!   both of its majorities, and a leader that was removed does not count itself.
//! - **Members of etcd**, and of earlier releases, drop messages of earlier terms, too. One of etcd may forward another member's
//!   request. It keeps the sender, so the reply goes to the member that was counted.
//!
//! # Limits
//!
//! Everything that grows has a limit in [`RaftOptions`]. Left out: storing and encoding anything (`storage`, `wire`),
//! building and shipping snapshots' bodies, deciding when to compact (`node`), leases of the leader for reads.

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
