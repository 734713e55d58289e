//! The released public interface of `server::api`, implemented as adapters to the gRPC router and to `LocalMember`, the
//! private trait that the handlers use.
//!
//! The adapters are the only public way to call a member's `Handle` directly. The server itself does not use them.

mod calls;
mod grpc;
mod member_adapters;
mod member_api;
mod services;
mod stages;
mod timer;

pub use calls::Api;
pub use grpc::Grpc;
pub use member_api::MemberApi;
pub use stages::{passed, traced};
pub use timer::Timer;

#[cfg(feature = "internals")]
pub(crate) use calls::Destination;
