//! In whose name a proxy asks the cluster.

use tonic::{
    Request,
    metadata::{AsciiMetadataValue, MetadataMap},
};

/// What of a request's metadata says who asks, and on which terms.
const PASSED_ON: [&str; 3] = ["token", "authorization", "hasleader"];

/// A client, as far as it matters to the cluster: its token, and whether it wants a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller([Option<String>; PASSED_ON.len()]);

impl Caller {
    pub(super) fn of(metadata: &MetadataMap) -> Self {
        Self(PASSED_ON.map(|name| Some(metadata.get(name)?.to_str().ok()?.to_owned())))
    }

    /// The proxy itself, for a stream that is to end when its member has no leader.
    pub(super) fn requiring_leader() -> Self {
        Self([None, None, Some("true".into())])
    }

    pub(super) fn has_token(&self) -> bool {
        let [token, authorization, _] = &self.0;
        token.is_some() || authorization.is_some()
    }

    /// A request in its name.
    pub fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        for (name, value) in PASSED_ON.into_iter().zip(&self.0) {
            if let Some(value) = value.as_ref().and_then(|value| AsciiMetadataValue::try_from(value).ok()) {
                request.metadata_mut().insert(name, value);
            }
        }
        request
    }
}
