//! The interface through which a degraded member queries its relay target, the healthy peer that it forwards requests
//! to. The member uses the peer's revision and token information to serve a client itself. `server::relay` implements
//! the trait.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::{server::api::TokenUser, types::Revision};

pub(crate) trait Probe: Send + Sync {
    /// Asks the relay target for its revisions after a read barrier, and for the user of `token`. Returns `None` if the
    /// peer does not respond in time, or can't act as a relay target.
    fn probe(self: Arc<Self>, token: Option<&str>) -> BoxFuture<'static, Option<Probed>>;
}

pub(crate) struct Probed {
    pub revision: Revision,
    /// The relay target's auth revision, or `None` while auth is disabled.
    pub auth_revision: Option<u64>,
    /// The user that the probe's auth token belongs to, if the relay target accepts that token.
    pub user: Option<TokenUser>,
}
