//! What a degraded member asks its relay target, to serve a client itself.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::{server::api::TokenUser, types::Revision};

pub(crate) trait Probe: Send + Sync {
    /// What the peer knows after a read barrier. None if it can't stand in.
    fn probe(self: Arc<Self>, token: Option<&str>) -> BoxFuture<'static, Option<Probed>>;
}

pub(crate) struct Probed {
    pub revision: Revision,
    /// None while authorization is off.
    pub auth_revision: Option<u64>,
    /// Of the probe's token, if that is valid.
    pub user: Option<TokenUser>,
}
