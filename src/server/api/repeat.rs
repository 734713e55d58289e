//! A read or write that waits on a stuck member ends with an error that has all that it takes to repeat it at the stand-in.
//! A write is never proposed twice: the stand-in looks its [receipt](crate::state::Receipts) up.

use bytes::Bytes;

/// How a write is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    /// It waits until this member has applied it.
    Only,
    /// It waits for that unless the member is stuck.
    First,
    /// Another member has proposed it, under this request id. The relay makes this an extension of the request.
    Repeat(u64),
}

/// The cause of a call's timeout.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the member is stuck")]
#[doc(hidden)]
pub struct Stuck {
    /// The call's request.
    pub(crate) message: Bytes,
    /// The request id of a write that was proposed.
    pub(crate) proposal: Option<u64>,
}
