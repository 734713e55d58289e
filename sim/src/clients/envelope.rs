//! The other forms of a client's credentials, in a run with [`Extra::EveryOption`].
//!
//! The history has the user whom a form amounts to, so the oracles of authorization judge it.

use tonic::Request;

use super::client::{Client, ROOT};
use crate::{
    base::rng::mix,
    drivers::host::{Host, Proof, with_proof},
    plan::Extra,
};

const GATEWAY: (&str, &str) = ("grpcgateway-accept", "*/*");

impl<H: Host> Client<H> {
    /// A request that must count as one with `proof`. None for the usual form.
    pub(super) fn unusual_envelope(&self, proof: Option<&Proof>) -> Option<Request<()>> {
        if !self.world.has(Extra::EveryOption) || !self.world.knobs.auth {
            return None;
        }
        let root = Proof::Certificate(ROOT.to_owned());
        let with = |proof, (key, value): (&'static str, &str)| {
            let mut envelope = with_proof((), proof);
            envelope.metadata_mut().insert(key, value.parse().ok()?);
            Some(envelope)
        };
        match (proof, mix(self.world.host.now() ^ u64::from(self.number)) % 12) {
            (Some(Proof::Token(token)), 0) => with(None, ("authorization", token)),
            (Some(Proof::Token(token)), 1) => with(None, ("authorization", &format!("Bearer {token}"))),
            (Some(Proof::Token(token)), 2) => with(Some(&root), ("token", token)),
            (Some(Proof::Token(_)), 3) => with(proof, ("authorization", "ignored")),
            (Some(Proof::Token(_)), 4) => with(proof, GATEWAY),
            // A gateway's certificate is not that of its client.
            (None, 0..5) => with(Some(&root), GATEWAY),
            _ => None,
        }
    }
}
