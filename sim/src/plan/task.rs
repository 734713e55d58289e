//! The faults and client activities of a scenario that a [`Plan`](super::Plan) has no place for, since its types are
//! released and exhaustive. They happen in the fault phase, beside the plan's own.

use serde::{Deserialize, Serialize};

use super::Who;
use crate::base::units::Micros;

/// A fault or a client's activity. Each ends by itself, so any of them can be removed from a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "task", rename_all = "snake_case")]
pub(crate) enum Task {
    /// For `span`, some peer links of a member fail in both directions. If `holds` is set, their messages arrive
    /// afterwards, and otherwise they are lost.
    FailLinks { who: Who, to: Peers, holds: bool, span: Micros },
    /// For `span`, some connections over which a member relays calls are reset between a request and its response.
    ResetRelayConnections { who: Who, span: Micros },
    /// An operator gives a member a second peer URL at which nothing listens, and withdraws it while the member is down
    /// for about `down`.
    ListSparePeerUrl { who: Who, down: Micros },
    /// For `span`, a client that has one endpoint writes a key and reads it back, one call at a time. It gives up on
    /// some calls early.
    StayAtEndpoint { who: Who, span: Micros, is_go_client: bool },
    /// A client cancels the only watch of a stream, and closes its sending side, as jetcd does.
    CloseWatch { who: Who },
    /// A client waits for a lock that is never released, and gives up after `timeout`.
    AbandonLock { who: Who, timeout: Micros },
    /// A client waits for a lock or an election that is released after `held_for`, which may outlast its token.
    AwaitLock { who: Who, held_for: Micros, is_election: bool },
    /// For `span`, a client uses a token at one member, with pauses that are shorter or longer than its TTL.
    UseToken { who: Who, span: Micros },
    /// For `span`, a client keeps a long lease without renewing it, and asks for its remaining TTL.
    AgeLease { span: Micros },
    /// A client is granted a short lease, and then all members are paused for `span`, as when a laptop sleeps.
    PauseAll { span: Micros },
    /// An operator requests changes of the membership or the leader that no cluster may accept.
    RequestInvalidChanges,
    /// An operator asks a member to add a voter and to remove itself, if voters that are down make that unsafe.
    EndangerQuorum { who: Who },
    /// A follower forwards an operation that only a later version knows to the leader.
    ForwardUnknownOperation,
}

/// The peers at the other end of the links that [`Task::FailLinks`] affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Peers {
    Leader,
    Followers,
    All,
}
