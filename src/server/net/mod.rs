//! Sockets, TLS and HTTP connections, shared by the client port and the peer port.
//!
//! [`Tls`] opens outgoing connections, and a listener accepts incoming ones with [`Secure`]. Both return a [`Stream`],
//! with or without TLS. A [`Pool`] keeps gRPC connections to several servers, and an `HttpConnection` is a single
//! HTTP/1.1 connection. Both honour the proxy environment variables.
//!
//! Under madsim, `simulated` replaces the sockets, TLS and proxies. The HTTP/1.1 and HTTP/2 code above them is the same
//! as in production.

#[cfg(not(madsim))]
mod accept;
#[cfg(not(madsim))]
mod certificates;
#[cfg(not(madsim))]
#[cfg_attr(fuzzing, allow(dead_code))]
mod client_certificates;
#[cfg(all(feature = "cli", not(madsim)))]
pub(crate) mod diagnose;
#[cfg(not(madsim))]
mod endpoint;
#[cfg(not(madsim))]
mod explain;
#[cfg(not(madsim))]
mod file_checks;
#[cfg(not(madsim))]
mod greeting;
#[cfg(not(madsim))]
mod held_handshake;
pub(crate) mod host;
pub(crate) mod http2;
mod http_client;
pub(crate) mod lookups;
pub(crate) mod origin;
#[doc(hidden)]
#[cfg(not(madsim))]
pub mod pki;
#[cfg(not(madsim))]
mod pool;
#[cfg(not(madsim))]
mod proxy;
mod refusals;
#[cfg(not(madsim))]
mod reload;
pub(crate) mod requests;
#[cfg(not(madsim))]
pub(crate) mod resolver;
pub mod responses;
#[cfg(not(madsim))]
mod self_signed;
#[cfg(not(madsim))]
mod server_name;
#[cfg(madsim)]
pub(crate) mod simulated;
#[cfg(not(madsim))]
mod source;
#[cfg(not(madsim))]
mod stream;
#[cfg_attr(madsim, path = "simulated/tasks.rs")]
pub(crate) mod tasks;
pub mod timed_io;
#[cfg(not(madsim))]
mod tls;
#[cfg(not(any(madsim, fuzzing)))]
mod tls_report;
#[cfg(not(madsim))]
mod trust;
#[cfg(not(madsim))]
mod tunnel;
mod turn;

pub(crate) use http_client::{HttpConnection, Route, send_once};
#[doc(hidden)]
pub use http2::filter::inbound::repair_authority;
pub(crate) use refusals::RejectionLog;
#[cfg(madsim)]
pub(crate) use simulated::{InUse, Proxy, request_error, without_tls};
#[cfg(madsim)]
pub use simulated::{Listener, Secure, Socket, Stream, Tls};
#[cfg(all(feature = "cli", not(madsim)))]
pub(crate) use stream::{DialError, listen_at};

#[cfg(not(madsim))]
pub use self::{
    accept::Secure,
    certificates::{FileError, without_name},
    endpoint::Security,
    explain::{explained, explanation},
    pool::{Picked, Pool, Reach, is_transport, is_unsent, without_scheme},
    self_signed::self_signed,
    stream::{Listener, Socket, Stream},
    tls::Tls,
};
#[cfg(not(madsim))]
pub(crate) use self::{
    client_certificates::InUse,
    explain::{TlsFailure, request_error},
    proxy::{Malformed, Proxy},
    stream::without_tls,
};
#[cfg(not(any(madsim, fuzzing)))]
pub(crate) use self::{client_certificates::Validity, explain::TlsCause, tls_report::LoadedCertificates};
pub use crate::deprecated::net::*;
