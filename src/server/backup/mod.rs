//! The backups that a running member writes without an operator's request: the continuous backup to an archive, and the
//! periodic backup at `member/snap/db`.
//!
//! | part | what it does |
//! |---|---|
//! | `archiver` | writes the continuous backup, whose format is in [`crate::archive`] |
//! | `encryption` | compresses and encrypts backups |
//! | `store` | keeps that archive in a directory or a bucket |
//! | `snap_db` | refreshes a backup at `member/snap/db` |

mod archiver;
#[cfg(not(any(madsim, fuzzing)))]
pub(crate) mod encryption;
#[cfg(not(any(madsim, fuzzing)))]
mod metrics;
#[cfg(not(any(madsim, fuzzing)))]
pub(super) mod snap_db;
#[cfg(not(any(madsim, fuzzing)))]
pub(crate) mod store;

pub(crate) use archiver::{Archiver, feed::Feed};
