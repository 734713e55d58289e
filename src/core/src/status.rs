//! Converts a refusal into the gRPC status that etcd returns for it. Rust allows this impl only here or in tonic.

use tonic::{Code, Status};

use crate::error::Refusal;

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        Self::new(Code::from_i32(refusal.code() as i32), refusal.to_string())
    }
}
