//! Serves etcd's gRPC API: takes an HTTP/2 request to a running member, and encodes the response. Production and the
//! simulator both enter at the router.
//!
//! ```text
//!   request ─▶ router ─▶ relay ─▶ row of `methods` ─▶ receive ─▶ handler ─▶ Client ─▶ member
//!              (context)    │                         (budget)      │
//!                           └─▶ another member                      └─▶ encode ─▶ response
//! ```
//!
//! Ranges, puts, watches and all other methods of etcd's API bypass tonic's server. The router looks the method up in
//! the `methods` table, `receive` decodes the request, and `encode` writes the response; tonic supplies only types such
//! as `Status`, and a stream decoder. Kontiki's own `kontikipb` services do run behind tonic's generated servers.
//! `embed::sim` receives its calls through `madsim-tonic`'s simulated server, and passes them on to the router.
//!
//! A handler runs the stateless checks in etcd's order, converts the message to Kontiki's own types, calls the member,
//! and converts the response. Handlers make local decisions (admission, the quota check, the memory budget), but none
//! that replicas must agree on.
//!
//! Invariants:
//! - all state of a request is in its `RequestContext`, which is passed as an argument;
//! - a `Refusal` becomes a gRPC status only in `error.rs`, with etcd's code and text;
//! - a handler reaches the member only through a `Client`, which identifies the caller, so that no request can bypass
//!   the checks of `auth`;
//! - stored key-values are copied into responses without being decoded;
//! - no lock is held across an await, and when a client drops its stream, the work for that stream is cancelled.
//!
//! Listeners are in `ports`, and TLS is in `net`.

mod auth;
mod budget;
pub(crate) mod call;
pub(crate) mod client;
mod cluster;
mod context;
pub(super) mod convert;
mod election;
mod encode;
mod error;
mod health;
mod kv;
pub(super) mod lease;
mod lock;
mod log_limit;
mod maintenance;
mod member;
mod meter;
mod methods;
pub(crate) mod observe;
mod queue_keys;
pub(crate) mod quota;
mod receive;
pub(crate) mod redirect;
mod requester;
mod router;
mod services;
mod stall;
mod status;
mod stream_end;
mod upload;
mod v2;
mod v2v3;
pub(crate) mod version;
mod wait_queue;
pub(super) mod watch;
mod watch_requests;
mod watch_stream;
mod watch_table;
mod when_woken;

pub use budget::Reservation;
pub(crate) use budget::{Budget, DeferredValues, Pace, Permit, Pool, Reserved, Source, StallTimer};
pub use context::CommonName;
pub(crate) use context::{Progress, Relayed, RequestContext, TokenUser, token};
pub(crate) use encode::CHUNK_BYTES;
pub(crate) use log_limit::LogLimit;
pub(crate) use member::LocalMember;
pub use member::{MembersReply, ReservedChunks, SnapshotBody, Work, WriteError};
pub(crate) use methods::{METHODS, Method, Needs, Relaying};
pub(crate) use observe::timer::RequestTimer;
pub use observe::{spans::Spans, stages::*};
pub(crate) use queue_keys::key_of;
pub(crate) use receive::{Messages, encoded_messages, response_messages};
pub use requester::*;
pub use router::ResponseFuture;
pub(crate) use router::{BodyMemory, GrpcRouter, Interceptor};
pub(crate) use services::Services;
pub(crate) use stall::watch_for_stall;
pub use status::*;
pub(crate) use upload::Upload;
pub use v2::*;
pub(crate) use v2v3::V2OverV3;
pub(crate) use watch_requests::{AdmitWatch, CheckedRequest};
pub use watch_stream::*;
pub(crate) use watch_table::{WatchTable, is_bookmark, revision_of};
pub(crate) use when_woken::WhenWoken;

pub use crate::{api_adapters::*, deprecated::api::*};
