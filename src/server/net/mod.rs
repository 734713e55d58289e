//! Connections, for the client port and the peer port alike.
//!
//! [`Tls`] opens connections to others, and a listener accepts connections with [`Secure`]. Both return a
//! [`Stream`], plain or with TLS. A [`Pool`] keeps gRPC's connections to several servers, and an
//! `HttpConnection` is one for HTTP/1.1. These two go through the proxies that the environment names.

mod accept;
pub mod answers;
mod certificates;
mod endpoint;
mod explain;
pub(crate) mod gate;
mod greeting;
pub(crate) mod host;
pub(crate) mod http2;
mod http_client;
pub(crate) mod limits;
pub(crate) mod origin;
#[doc(hidden)]
pub mod pki;
mod pool;
mod proxy;
mod reload;
pub(crate) mod requests;
pub(crate) mod resolver;
mod self_signed;
mod source;
mod stream;
pub mod timed_io;
mod tls;
mod trust;
mod tunnel;

pub(crate) use accept::Refusals;
pub use accept::Secure;
pub use certificates::{FileError, without_name};
pub use endpoint::Security;
pub(crate) use explain::TlsFailure;
pub use explain::{explained, explanation};
pub(crate) use http_client::{HttpConnection, Route, send_once};
#[doc(hidden)]
pub use http2::filter::inbound::repair_authority;
pub use pool::{Picked, Pool, Reach, is_transport, is_unsent, without_scheme};
pub(crate) use proxy::{Malformed, Proxy};
pub use self_signed::self_signed;
#[cfg(feature = "cli")]
pub(crate) use stream::{DialError, listen_at};
pub use stream::{Listener, Socket, Stream};
pub use tls::Tls;
