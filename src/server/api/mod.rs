//! etcd's gRPC API: thin async handlers between tonic and a running member.
//!
//! A handler checks what can be checked without state, in etcd's order, turns the message into our own
//! types, calls the [`MemberApi`], and converts the response. Handlers make local decisions (admission, the quota
//! check, the memory budget), but none that replicas must agree on.
//!
//! ```text
//!   bytes ──tonic──► admit (learner, hasleader) ──► check (keys, sizes, duplicates) ──► MemberApi ──► message
//!                         └────────────── Refusal ──► status (error.rs, the only place) ◄──┘
//! ```
//!
//! Invariants:
//! - a refusal becomes a gRPC status in `error.rs` alone, with etcd's code and text;
//! - a handler reaches the member only through a [`client::Client`], which knows who asks, so that no request can
//!   bypass the checks of `auth`;
//! - stored key-values are copied into responses without being decoded;
//! - no lock is held across an await, and when a client drops its stream, the work for it ends.
//!
//! Left out: listeners (`ports`) and TLS (`net`).

mod admit;
mod asker;
mod auth;
mod budget;
pub(super) mod client;
mod cluster;
pub(super) mod convert;
#[cfg(not(madsim))]
mod detour;
#[cfg(not(madsim))]
mod direct;
#[cfg(not(madsim))]
mod edge;
mod election;
#[cfg(not(madsim))]
mod encode;
mod error;
#[cfg(not(madsim))]
mod health;
mod kv;
mod lease;
mod lock;
mod log_limit;
mod maintenance;
mod member;
#[cfg(not(madsim))]
mod meter;
#[cfg(not(madsim))]
mod mirror;
pub(crate) mod observe;
mod probe;
pub(crate) mod quota;
#[cfg(not(madsim))]
mod relayed_renewals;
mod repeat;
#[cfg(not(madsim))]
mod stall;
mod status;
#[cfg(not(madsim))]
mod upload;
mod v2;
mod v2v3;
pub(crate) mod version;
mod wait_queue;
mod watch;
mod watch_stream;

pub use asker::*;
pub use budget::Charge;
pub use client::CommonName;
#[cfg(not(madsim))]
pub use edge::*;
pub(crate) use log_limit::LogLimit;
pub use member::*;
#[cfg(not(madsim))]
pub use observe::spans::Spans;
pub use observe::{stages::*, timer::*};
pub(crate) use probe::{Probe, Probed, TokenUser};
pub(crate) use repeat::{Attempt, Stuck};
pub use status::*;
pub use v2::*;
pub(crate) use v2v3::V2OverV3;
pub(crate) use wait_queue::key_of;
pub use watch_stream::*;

pub use crate::deprecated::api::*;

use std::sync::Arc;

#[cfg(not(any(madsim, fuzzing)))]
pub(crate) use self::detour::{Condition, Conditions, Delay, Relay, StandIn};
#[cfg(not(madsim))]
pub(crate) use self::{
    detour::{Answering, Relayed},
    encode::PIECE_BYTES,
    stall::watch_for_stall,
    upload::{Reserved, Upload},
};
pub(crate) use budget::{Budget, Pace, Permit, Pool, Remainder, Source, StallTimer};

/// All of etcd's services, for one connection to a member.
#[derive(Clone, Debug)]
pub struct Api<M> {
    member: M,
    budget: Arc<Budget>,
    connection: Connection,
    failed_logins: Arc<LogLimit>,
    /// Has a receiver for each call that waits for a lock or an election, or still gives up its place.
    claims: tokio::sync::watch::Sender<()>,
    /// Whether responses pass `edge`, which reads the key-values that they lack, and repeats calls at a stand-in.
    has_edge: bool,
}

impl<M: MemberApi> Api<M> {
    /// The services of `member`.
    pub fn new(member: M) -> Self {
        let budget = Budget::new(member.limits().range_bytes_max);
        let failed_logins = LogLimit::new("failed logins");
        let claims = tokio::sync::watch::Sender::new(());
        Self { member, budget, connection: Connection::default(), failed_logins, claims, has_edge: false }
    }
}

impl<M: MemberApi> PerConnection for Api<M> {
    fn over(&self, connection: &Connection) -> Self {
        Self { connection: connection.clone(), ..self.clone() }
    }
}
