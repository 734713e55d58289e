//! What a sick member asks its stand-in, to serve a client itself.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::{auth::Who, types::Revision};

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

/// The user of a simple token according to another member: each member has its own tokens, which expire unless they are used there.
/// It counts only at the same authorization revision, since a change of users may have revoked the token.
#[derive(Clone, Debug)]
pub(crate) struct TokenUser(pub Arc<Who>);

impl TokenUser {
    pub fn at(&self, auth_revision: Option<u64>) -> Option<Who> {
        (auth_revision == Some(self.0.revision)).then(|| Who::clone(&self.0))
    }
}
