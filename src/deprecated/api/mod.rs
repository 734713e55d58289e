//! The released public interface of `server::api`, implemented as adapters to the gRPC router and to `LocalMember`, the
//! private trait that the handlers use.
//!
//! The adapters have no deprecation warning, because they are the only public way to call a member's `Handle` directly.

mod calls;
mod grpc;
mod member_adapters;
mod member_api;
mod services;
mod stages;
mod timer;

pub use calls::Api;
pub use grpc::Grpc;
pub use member_api::{MemberApi, MemberApi as Member};
pub use stages::{passed, traced};
pub use timer::Timer;

kontiki_core::aliases! {
    Charge = server::api::Reservation;
    ChargedChunks = server::api::ReservedChunks;
    KvHash = mvcc::Hash;
    Limits = server::settings::Limits;
}

impl crate::server::api::Reservation {
    /// The old name of [`Self::unmetered`].
    #[deprecated = "use `unmetered`"]
    pub fn of_little() -> Self {
        Self::unmetered()
    }
}

#[cfg(feature = "internals")]
pub(crate) use calls::Destination;
