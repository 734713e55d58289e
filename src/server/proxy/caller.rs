//! Captures a client's credentials from its gRPC metadata, so that the gRPC proxy can call the cluster on that client's
//! behalf.

use tonic::{
    Request,
    metadata::{AsciiMetadataValue, MetadataMap},
};

/// The gRPC metadata keys that the proxy copies from a client's request to its upstream request: the auth token (under
/// either name) and the require-leader flag.
const METADATA_KEYS: [&str; 3] = ["token", "authorization", "hasleader"];

/// The identity under which the proxy calls the cluster for a client: the client's auth token, and whether it requires
/// a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller([Option<String>; METADATA_KEYS.len()]);

impl Caller {
    pub(super) fn of(metadata: &MetadataMap) -> Self {
        Self(METADATA_KEYS.map(|name| {
            let value = metadata.get(name)?.to_str().ok()?;
            Some(value.to_owned())
        }))
    }

    /// Returns a caller without a token that requires a leader. The proxy uses it for its own streams that must fail
    /// when their member loses its leader.
    pub(super) fn requiring_leader() -> Self {
        Self([None, None, Some("true".into())])
    }

    pub(super) fn has_token(&self) -> bool {
        let [token, authorization, _] = &self.0;
        token.is_some() || authorization.is_some()
    }

    /// Wraps `message` in a gRPC request that carries this caller's token and require-leader flag.
    pub fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        for (name, value) in METADATA_KEYS.into_iter().zip(&self.0) {
            if let Some(value) = value
                && let Ok(value) = AsciiMetadataValue::try_from(value)
            {
                request.metadata_mut().insert(name, value);
            }
        }
        request
    }
}
