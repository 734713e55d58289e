//! The transport traits through which requests reach a relay target. Production and the madsim driver use the HTTP/2
//! implementation in `connections`. The simulator's event-loop driver has no sockets, and implements these traits
//! itself.

use std::{io, sync::Arc};

use futures_util::future::BoxFuture;
use tonic::body::Body;

use crate::types::NodeId;

/// Provides the links over which a degraded member forwards client requests to its peers.
pub trait RelayLinks: Send + Sync {
    /// Returns the link to `peer`, or `None` if that peer does not accept relayed requests.
    fn to(&self, peer: NodeId) -> Option<Arc<dyn RelayLink>>;

    /// Reports that this member has started (`true`) or stopped (`false`) relaying, for the metrics.
    fn set_active(&self, is_active: bool);
}

/// A link over which client requests are forwarded to one peer. The link proves to the peer that each request comes
/// from a cluster member.
pub trait RelayLink: Send + Sync {
    /// Sends `request`, whose URI is only a path, to the peer over `lane`. If the link breaks during the response, the
    /// response body fails. The error [`io::ErrorKind::NotConnected`] guarantees that nothing was sent.
    fn send(
        self: Arc<Self>,
        lane: Lane,
        request: http::Request<Body>,
    ) -> BoxFuture<'static, io::Result<http::Response<Body>>>;

    /// Chooses the lane, a connection to the peer, for the next call from the client connection with the id `client`. A
    /// client's lane may change while it has no call in flight.
    fn lane(&self, client: usize) -> Lane;

    /// Returns whether the link to the peer is encrypted with TLS.
    fn has_tls(&self) -> bool;
}

/// Selects which connection to the relay target carries a request. This matters because flow control and the target's
/// fair sharing both work per connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Lane {
    /// The connection reserved for health probes of the relay target.
    Probes,
    /// The connection for small calls whose responses are read immediately, so that no client's unread streams can
    /// block them.
    Urgent,
    /// One of the connections that carry clients' calls, by index.
    Client(usize),
}
