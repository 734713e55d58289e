//! The errors that the v2 store and its HTTP API return to clients, with etcd's codes, messages, HTTP statuses and JSON
//! form.

use serde::{Deserialize, Serialize};

/// The numeric `errorCode` of a v2 API error. A client may receive a code that has no constant here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ErrorCode(pub u16);

macro_rules! error_codes {
    ($($name:ident, $code:literal, $status:literal, $message:literal;)*) => {
        impl ErrorCode {
            $(#[doc = $message] pub const $name: Self = Self($code);)*

            fn http_status(self) -> u16 {
                match self.0 {
                    $($code => $status,)*
                    _ => 400,
                }
            }

            fn message(self) -> &'static str {
                match self.0 {
                    $($code => $message,)*
                    _ => "",
                }
            }
        }
    };
}

error_codes! {
    KEY_NOT_FOUND, 100, 404, "Key not found";
    TEST_FAILED, 101, 412, "Compare failed";
    NOT_FILE, 102, 403, "Not a file";
    NOT_DIR, 104, 400, "Not a directory";
    NODE_EXIST, 105, 412, "Key already exists";
    ROOT_READ_ONLY, 107, 400, "Root is read only";
    DIR_NOT_EMPTY, 108, 403, "Directory not empty";
    UNAUTHORIZED, 110, 401, "The request requires user authentication";
    PREV_VALUE_REQUIRED, 201, 400, "PrevValue is Required in POST form";
    TTL_NAN, 202, 400, "The given TTL in POST form is not a number";
    INDEX_NAN, 203, 400, "The given index in POST form is not a number";
    INVALID_FIELD, 209, 400, "Invalid field";
    INVALID_FORM, 210, 400, "Invalid POST form";
    REFRESH_VALUE, 211, 400, "Value provided on refresh";
    REFRESH_TTL_REQUIRED, 212, 400, "A TTL must be provided on refresh";
    RAFT_INTERNAL, 300, 500, "Raft Internal Error";
    LEADER_ELECT, 301, 500, "During Leader Election";
    WATCHER_CLEARED, 400, 400, "watcher is cleared due to etcd recovery";
    EVENT_INDEX_CLEARED, 401, 400, "The event in requested index is outdated and cleared";
}

/// The error response to a v2 API request. A failed request has changed no node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message} ({cause})")]
#[serde(default)]
#[non_exhaustive]
pub struct Error {
    /// etcd's numeric code for the kind of error.
    #[serde(rename = "errorCode")]
    pub code: ErrorCode,
    /// etcd's fixed message for the error code, such as "Key not found".
    pub message: String,
    /// The detail of the error, such as the affected path in the store or the comparison that failed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cause: String,
    /// The v2 store's index when the error occurred; 0 if the request did not reach the store.
    pub index: u64,
}

impl Error {
    /// Creates an error with etcd's standard message for `code`.
    pub fn new(code: ErrorCode, cause: impl Into<String>, index: u64) -> Self {
        Self { code, message: code.message().to_owned(), cause: cause.into(), index }
    }

    /// Returns the HTTP status code that etcd sends with this error.
    pub fn status(&self) -> u16 {
        self.code.http_status()
    }
}
