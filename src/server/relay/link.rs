//! How requests travel to a relay target. Production and the madsim driver use HTTP/2 (`connections`). The simulator's event loop
//! has no sockets, and implements these traits itself.

use std::{io, sync::Arc};

use futures_util::future::BoxFuture;
use tonic::body::Body;

use crate::types::NodeId;

/// The links over which a member can relay requests.
pub trait RelayLinks: Send + Sync {
    /// The link to a peer. None if that peer accepts no relayed requests.
    fn to(&self, peer: NodeId) -> Option<Arc<dyn RelayLink>>;

    /// The member has begun or ceased to relay.
    fn set_active(&self, is_active: bool);
}

/// The link to one peer. The peer learns from it that a request comes from a member.
pub trait RelayLink: Send + Sync {
    /// Sends a request that has only a path for its URI. If the link breaks during the response, its body fails.
    /// The error [`io::ErrorKind::NotConnected`] promises that nothing was sent.
    fn send(
        self: Arc<Self>,
        lane: Lane,
        request: http::Request<Body>,
    ) -> BoxFuture<'static, io::Result<http::Response<Body>>>;

    /// The lane for the next call of the client connection with this id. A client that has no call in flight may get another one.
    fn lane(&self, client: usize) -> Lane;

    /// Whether the link is encrypted.
    fn has_tls(&self) -> bool;
}

/// Which requests share a connection. Flow control and the relay target's fair shares go by connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Lane {
    /// The probes of the relay target.
    Probes,
    /// Small calls whose responses are read at once. No client's unread streams hold them up.
    Urgent,
    /// One of the connections for the calls of clients.
    Client(usize),
}
