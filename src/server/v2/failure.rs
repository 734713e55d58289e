//! The error type of the v2 API's handlers, and its conversion into etcd's two JSON error formats: with an error code,
//! or with only a message.

use axum::body::Body;
use hyper::{Response, StatusCode};
use serde_json::json;

use super::json::{bare_response, response};
use crate::{
    error::Refusal,
    server::api::V2Error,
    v2::{self, ErrorCode},
};

pub(super) type Outcome = Result<Response<Body>, Failure>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// An error with one of the v2 API's error codes, sent as `{"errorCode":100,…}`.
    Coded(v2::Error),
    /// An error with an HTTP status and no v2 error code, sent as `{"message":"…"}`.
    Message(StatusCode, String),
    /// An internal error of the member (HTTP 500), with a description of its cause.
    Internal(String),
}

impl Failure {
    /// Creates an error with a v2 error code for a request that was rejected before it reached the store. Its store
    /// index is therefore 0.
    pub fn coded(code: ErrorCode, cause: impl Into<String>) -> Self {
        Self::Coded(v2::Error::new(code, cause, 0))
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::Message(StatusCode::BAD_REQUEST, message.into())
    }

    pub fn status(&self) -> StatusCode {
        match self {
            Self::Coded(error) => StatusCode::from_u16(error.status()).unwrap_or(StatusCode::BAD_REQUEST),
            Self::Message(status, _) => *status,
            Self::Internal(_) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// Converts this failure into an HTTP response. If `needs_code` is set, an internal error is sent with the code
    /// `RAFT_INTERNAL`, because clients of `/v2/keys` expect an error code.
    pub fn into_response(self, needs_code: bool) -> Response<Body> {
        let status = self.status();
        match self {
            Self::Coded(error) => {
                let mut response = response(status, &error);
                response.headers_mut().insert("x-etcd-index", error.index.into());
                response
            }
            Self::Message(_, message) => bare_response(status, &json!({"message": message})),
            Self::Internal(cause) if needs_code => {
                Self::coded(ErrorCode::RAFT_INTERNAL, cause).into_response(true)
            }
            Self::Internal(_) => bare_response(status, &json!({"message": "Internal Server Error"})),
        }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Internal(refusal.to_string())
    }
}

impl From<V2Error> for Failure {
    fn from(error: V2Error) -> Self {
        match error {
            V2Error::Store(error) => Self::Coded(error),
            V2Error::Refused(refusal) => refusal.into(),
        }
    }
}
