//! Managed membership: each member is given the list of members that the cluster should have (`--initial-cluster`), and
//! changes the membership to match. This module makes all decisions; `server::managed` probes the peers and carries the
//! decisions out.
//!
//! Each process has its own [`List`], which may be outdated. It probes other processes on their peer ports, and each
//! either sends a [`Report`] or is unreachable. No decision treats "unreachable" as "has no data".
//!
//! | who | decides by | to |
//! |---|---|---|
//! | a process without data | [`Newcomer::decide`] | bootstrap, request to be added, join, or wait |
//! | a running member | [`Reconciler::step`] | add a learner, remove a member, promote itself, or move its data aside |
//! | a member that is told to stop | [`Reconciler::leave`] | remove itself first, or just stop |
//!
//! # Why it is safe
//!
//! - **One cluster.** A process bootstraps only when every process that it knows of has reported that it has no data,
//!   or that it is bootstrapping the same cluster, which has never had a leader. It knows of the processes on its list,
//!   those on their lists, and those that probed it while it listened. One case is not covered: all processes on a list
//!   have lost their data, and no member outside that list reaches any of them.
//! - **No forgotten vote or acknowledgement.** Once a cluster has had a leader, a process without data joins with an id
//!   that it generated itself, so that no other data directory has voted or acknowledged entries under that id. It
//!   adopts an id that others chose only if that member has never started, and the server's admission checks that
//!   again.
//! - **No lost write.** Every change is a log entry, so a quorum that has all acknowledged writes commits it. Only the
//!   operator can force a new cluster. Data is moved aside only after its member's removal was committed.
//! - **No lost quorum.** A member joins as a learner, and promotes itself after a linearizable read has shown that it
//!   is up to date. Other members remove a voter only while it does not respond, which never lowers the share of voters
//!   that do. A voter removes itself only as it stops, and only if a quorum of the remaining voters responds.
//! - **Outdated lists.** A list that omits a member proves little, because the list may be older than the member. A
//!   list that had the member and *no longer* has it proves that the operator took the member off, because a pod's list
//!   is only ever replaced by a newer one. So each member records the ids that its lists have contained, and calls
//!   those that are gone *dropped*. Without that evidence, all listed members must agree for [`UNREACHABLE_MS`].
//! - **Late and repeated proposals.** Each change names a member id, and ids are never reused.

#[cfg(test)]
mod fixtures;
mod force;
mod newcomer;
mod reconciler;
mod report;

pub use force::LogReport;
#[doc(hidden)]
pub use force::{Contact, Survivor};
pub use newcomer::{Decision, LISTEN_MS, Newcomer};
#[doc(hidden)]
pub use reconciler::Verdict;
pub use reconciler::{Leave, Local, Reconciler, Step, UNREACHABLE_MS};
pub use report::{Empty, List, Managed, Probe, Report, Reports, Running, Urls, is_expected};
