//! The error type that marks an `io::Error` as coming from an archive store. Commands use it to choose a different exit
//! code for a store failure than for a local one.

use std::io;

/// The payload of every [`io::Error`] that a directory or bucket store returns. Callers check for it to distinguish a
/// store failure from an error on a local file.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
#[cfg_attr(not(feature = "object-store"), allow(dead_code))]
pub(crate) struct StoreError(String);

impl StoreError {
    #[cfg(feature = "object-store")]
    pub(super) fn io(kind: io::ErrorKind, text: String) -> io::Error {
        io::Error::new(kind, Self(text))
    }

    pub fn is_in(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.is::<Self>())
    }
}
