//! Checks the tokens that clients send, and issues simple tokens in the form that the other members accept.

use sha2::{Digest as _, Sha256};

use crate::{
    auth::{self, Who},
    error::Refusal,
    runtime::{Clock, PeerNet, Runtime},
    server::{api::LocalMember as _, member::context::Handle},
};

impl<R: Runtime> Handle<R> {
    /// Returns the user of a token. An invalid one is logged.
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
            // A token of etcd names the entry before its own, which may be the next to be applied here.
            if who.is_some() || index < applied {
                return Ok(who);
            }
        }
        // The entry was committed before the client got the token, so the read barrier waits for it.
        tokio::select! {
            biased;
            confirmed = self.read_barrier() => confirmed.map(|()| self.look_up_token(token)),
            Some(who) = self.token_at_stand_in(token) => Ok(Some(who)),
        }
    }

    /// The user of a simple token that this member has.
    pub(crate) fn look_up_token(&self, token: &str) -> Option<Who> {
        let shared = &self.shared;
        // Read the revision first, then the user. If the token is valid now, it was valid at that revision too.
        let revision = shared.state().users().revision();
        let user = shared.sessions.user_of(token, shared.runtime.clock().now())?;
        Some(Who { user, revision })
    }

    /// Returns a new simple token in the form of etcd 3.5.3 and later if a member runs such a version. Otherwise it keeps
    /// its form, which is the only one that earlier versions of etcd and Kontiki 0.1.0 accept.
    pub(super) fn in_form_of_peers(&self, token: String) -> String {
        let view = self.shared.facts.view();
        let mut versions =
            view.roster.members().filter_map(|peer| self.shared.peers.capabilities(peer.id).etcd_version);
        if versions.any(auth::uses_preceding_index) {
            return auth::with_preceding_index(&token).unwrap_or(token);
        }
        token
    }
}

/// What etcd logs in place of a token: the first 12 hex digits of its SHA-256.
fn fingerprint(token: &str) -> String {
    Sha256::digest(token)[..6].iter().map(|byte| format!("{byte:02x}")).collect()
}
