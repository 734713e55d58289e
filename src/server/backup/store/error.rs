//! The errors of a store.

use std::io;

/// The content of each [`io::Error`] of a store, by which it is told from an error of a local file.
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
