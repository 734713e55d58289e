//! Validates the auth tokens that clients send, both JWT and simple tokens. It also issues simple tokens in a form that
//! the other members accept, including those that run etcd.

use sha2::{Digest as _, Sha256};

use crate::{
    auth::{self, Who},
    error::Refusal,
    runtime::{Clock, PeerNet, Runtime},
    server::{api::LocalMember as _, member::context::Handle},
};

impl<R: Runtime> Handle<R> {
    /// Returns the user that an auth token belongs to. An invalid token is logged and rejected.
    pub(super) async fn check_token(&self, token: &str) -> Result<Who, Refusal> {
        let sessions = &self.shared.sessions;
        let who = match sessions.signer() {
            Some(signer) => {
                signer.verify(token, self.unix_seconds()).map(|(user, revision)| Who { user, revision })
            }
            None => self.check_simple_token(token).await?,
        };
        if who.is_none() && sessions.invalid_tokens.admit(self, None) {
            tracing::warn!(token_fingerprint = fingerprint(token), "invalid auth token");
        }
        who.ok_or(Refusal::InvalidAuthToken)
    }

    async fn check_simple_token(&self, token: &str) -> Result<Option<Who>, Refusal> {
        let Some(index) = auth::index_of(token) else { return Ok(None) };
        let applied = self.shared.facts.applied();
        if index <= applied {
            let who = self.look_up_token(token);
            // A token from etcd carries the index of the entry before its own, and its own may be the next to be
            // applied here.
            if who.is_some() || index < applied {
                return Ok(who);
            }
        }
        // The entry was committed before the client got the token, so the read barrier waits for it.
        tokio::select! {
            biased;
            confirmed = self.read_barrier() => confirmed.map(|()| self.look_up_token(token)),
            Some(who) = self.token_at_relay_target(token) => Ok(Some(who)),
        }
    }

    /// Returns the user of a simple token if this member already knows the token. It does not wait for unapplied
    /// entries.
    pub(crate) fn look_up_token(&self, token: &str) -> Option<Who> {
        let shared = &self.shared;
        // Read the revision first, then the user. If the token is valid now, it was valid at that revision too.
        let revision = shared.state().users().revision();
        let user = shared.sessions.user_of(token, shared.runtime.clock().now())?;
        Some(Who { user, revision })
    }

    /// Converts a newly issued simple token to the form of etcd 3.5.3 and later, if any member runs such a version.
    /// Otherwise returns it unchanged, because earlier versions of etcd and Kontiki 0.1.0 accept only that form.
    pub(super) fn token_for_peers(&self, token: String) -> String {
        let view = self.shared.facts.view();
        let mut versions =
            view.roster.members().filter_map(|peer| self.shared.peers.capabilities(peer.id).etcd_version);
        if versions.any(auth::uses_preceding_index) {
            return auth::with_preceding_index(&token).unwrap_or(token);
        }
        token
    }
}

/// Returns the fingerprint that etcd logs in place of an auth token: the first 12 hex digits of its SHA-256.
fn fingerprint(token: &str) -> String {
    Sha256::digest(token)[..6].iter().map(|byte| format!("{byte:02x}")).collect()
}
