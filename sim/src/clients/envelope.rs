//! Sends a client's credentials in the alternative forms that a member accepts, such as `authorization: Bearer`, or
//! beside credentials that it must ignore. Clients use these forms in runs with [`ScenarioOption::EveryOption`].
//!
//! The history records the user whom the request must be attributed to, so the authorization oracles check each form.

use tonic::Request;

use super::client::{Client, ROOT};
use crate::{
    base::rng::mix,
    drivers::host::{Host, Proof, with_proof},
    plan::ScenarioOption,
};

const GATEWAY: (&str, &str) = ("grpcgateway-accept", "*/*");

impl<H: Host> Client<H> {
    /// Sometimes builds an empty gRPC request with an alternative form of credentials, which the member must treat as
    /// equivalent to `proof`. Returns `None` if the usual form is to be sent.
    pub(super) fn unusual_envelope(&self, proof: Option<&Proof>) -> Option<Request<()>> {
        if !self.cluster.has(ScenarioOption::EveryOption) || !self.cluster.knobs.auth {
            return None;
        }
        let root = Proof::Certificate(ROOT.to_owned());
        let form = mix(self.cluster.host.now() ^ u64::from(self.number)) % 12;
        match (proof, form) {
            (Some(Proof::Token(token)), 0) => with_metadata(None, ("authorization", token)),
            (Some(Proof::Token(token)), 1) => {
                with_metadata(None, ("authorization", &format!("Bearer {token}")))
            }
            (Some(Proof::Token(token)), 2) => with_metadata(Some(&root), ("token", token)),
            (Some(Proof::Token(_)), 3) => with_metadata(proof, ("authorization", "ignored")),
            (Some(Proof::Token(_)), 4) => with_metadata(proof, GATEWAY),
            // The certificate of the gRPC gateway must not authenticate the gateway's client.
            (None, 0..5) => with_metadata(Some(&root), GATEWAY),
            _ => None,
        }
    }
}

/// Builds an empty gRPC request with the credentials `proof` and one more metadata entry.
fn with_metadata(proof: Option<&Proof>, (key, value): (&'static str, &str)) -> Option<Request<()>> {
    let mut envelope = with_proof((), proof);
    envelope.metadata_mut().insert(key, value.parse().ok()?);
    Some(envelope)
}
