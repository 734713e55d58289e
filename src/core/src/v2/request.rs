//! Defines a request to the v2 store, the equivalent of etcd's `etcdserverpb.Request`, and validates its path. The HTTP
//! API builds these requests, and writes carry them through the log.

use super::{
    AUTH, DEPTH_MAX, Error, ErrorCode, KEYS, Timestamp,
    path::{PATH_BYTES_MAX, clean, is_within},
};

/// The method of a v2 request. The request's conditions further select the kind of write, such as create or
/// compare-and-swap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Method {
    /// Reads a node, or watches it if the request has `wait` set. HTTP `HEAD` requests also use this method.
    #[default]
    Get,
    /// Sets, creates, updates or swaps a node.
    Put,
    /// Creates an in-order key in the directory at the path.
    Post,
    /// Deletes a node.
    Delete,
    /// Deletes the nodes that have expired at `time`. Only the leader proposes it.
    Sync,
}

/// A read, write or watch of the v2 store. Create one with [`Request::new`], then set the other fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Request {
    /// Whether the request reads, writes, deletes or expires nodes.
    pub method: Method,
    /// The path in the store, such as `/1/a`.
    pub path: String,
    /// The value to write.
    pub value: String,
    /// Whether the node to create or delete is a directory.
    pub dir: bool,
    /// The value that the key must have for a conditional write to succeed; empty for any value.
    pub prev_value: String,
    /// The modified index that the key must have for a conditional write to succeed; 0 for any index.
    pub prev_index: u64,
    /// Whether a put requires the node to exist (`Some(true)`) or not to exist (`Some(false)`); `None` for no
    /// condition.
    pub prev_exist: Option<bool>,
    /// When the written node expires; None for never.
    pub expiration: Option<Timestamp>,
    /// Whether a read waits for a change, which makes it a watch.
    pub wait: bool,
    /// The lowest event index that a watch accepts (`waitIndex`); 0 waits for the next change.
    pub since: u64,
    /// Whether a read, watch or delete covers all nodes below the path.
    pub recursive: bool,
    /// Whether a read lists a directory in key order.
    pub sorted: bool,
    /// Whether a read also lists hidden keys, whose names begin with `_`. etcd has no such field.
    pub hidden: bool,
    /// Whether a read must be linearizable.
    pub quorum: bool,
    /// The proposer's wall-clock time, which the member fills in. It determines the TTLs in a write's result, and which
    /// nodes a `Sync` expires.
    pub time: Timestamp,
    /// Whether a watch continues after its first event.
    pub stream: bool,
    /// Whether a write only refreshes the TTL, keeping the value and not notifying watchers.
    pub refresh: bool,
}

impl Request {
    /// Creates a request without a value, conditions or options.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), ..Self::default() }
    }

    /// Validates a client's request, and returns it with its path normalized. The length and depth limits don't apply
    /// to deletions, so that a path which etcd wrote beyond them can be deleted.
    #[doc(hidden)]
    pub fn validate(self) -> Result<Self, Error> {
        let path = clean(&self.path);
        if self.method == Method::Sync {
            return Err(invalid_field("only the leader expires keys"));
        }
        if !is_within(&path, KEYS) && !is_within(&path, AUTH) {
            return Err(invalid_field("the path leads out of the key space"));
        }

        let creates = matches!(self.method, Method::Put | Method::Post);
        if (creates || self.wait) && path.len() > PATH_BYTES_MAX {
            return Err(invalid_field(format!("the key is longer than {PATH_BYTES_MAX} bytes")));
        }
        if creates {
            // The leading `KEYS` or `AUTH` does not count, and a post creates its key one level below the path.
            let path_depth = path.matches('/').count() - 1;
            let key_depth = if self.method == Method::Post { path_depth + 1 } else { path_depth };
            if key_depth > DEPTH_MAX {
                return Err(invalid_field(format!("the key is more than {DEPTH_MAX} levels deep")));
            }
        }
        Ok(Self { path, ..self })
    }
}

/// Returns the error for a request that is rejected before it reaches the store.
fn invalid_field(cause: impl Into<String>) -> Error {
    Error::new(ErrorCode::INVALID_FIELD, cause, 0)
}
