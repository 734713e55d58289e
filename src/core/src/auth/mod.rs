//! Authorization: users, roles, and what each user may do. The state machine and the API both use this module, which
//! does no I/O of its own.
//!
//! ```
//! use std::sync::Arc;
//!
//! use kontiki_core::{
//!     auth::{Access, Action, AuthStore, Need, Password, Permission, Who},
//!     error::Refusal,
//!     lease::Book,
//!     table::Batch,
//!     types::{Index, KeyRange},
//! };
//!
//! let read_config = Permission { access: Access::Read, key: "config".into(), range_end: "".into() };
//! let actions = [
//!     Action::UserAdd { user: "root".into(), password: Password::default(), no_password: Some(true) },
//!     Action::UserGrantRole { user: "root".into(), role: "root".into() },
//!     Action::RoleAdd { role: "reader".into() },
//!     Action::RoleGrant { role: "reader".into(), permission: Some(read_config) },
//!     Action::UserAdd { user: "app".into(), password: Password::default(), no_password: Some(true) },
//!     Action::UserGrantRole { user: "app".into(), role: "reader".into() },
//!     Action::Enable,
//! ];
//! let mut store = Arc::new(AuthStore::default());
//! let mut batch = Batch::default();
//! let mut log_index = Index(0);
//! for action in &actions {
//!     log_index = log_index.next();
//!     AuthStore::act(&mut store, action, log_index, &mut batch)?;
//! }
//!
//! let app = Who { user: "app".into(), revision: store.revision() };
//! let config = KeyRange::single("config".into());
//! let leases = Book::default();
//! assert_eq!(store.permits(&app, &[Need::Read(config.clone())], &leases), Ok(()));
//! assert_eq!(store.permits(&app, &[Need::Write(config)], &leases), Err(Refusal::PermissionDenied));
//! # Ok::<(), Refusal>(())
//! ```
//!
//! - [`AuthStore`] is the replicated state: users, roles, whether authorization is enabled, and the authorization
//!   revision, which each change increases. Only committed entries change the store. It is persisted in the backend, in
//!   etcd's buckets and format.
//! - [`Need`] is one permission that a request requires. The `Need::of_…` functions list them for each request, nested
//!   transactions included, and [`AuthStore::permits`] checks them. Permissions are checked nowhere else. The state
//!   machine calls it when it applies an entry. The API calls it before a read, a watch, and any other request that
//!   bypasses the log.
//! - [`Tokens`] is local to one member. It maps the simple tokens that the member accepts to their users.
//!
//! ```text
//!   client ── token ──► Tokens ──► Who { user, revision } ──► entry's header ──┐
//!                                                                              ▼
//!   request ──► Need::of_… ─► [Write "a", WriteLeased 7, Read "a"] ──► AuthStore::permits ──► Ok, or why not
//! ```
//!
//! Invariants:
//!
//! - The result of [`AuthStore::permits`] depends on its arguments alone, so all members reject the same entries. An
//!   entry that was proposed at an older authorization revision is rejected, so nobody can use a permission that was
//!   revoked earlier in the log.
//! - A range is permitted only if every key that it can contain is permitted. That is also true of open-ended ranges.
//!   The permissions of one user are merged: `[a, c)` and `[c, e)` make `[a, e)`.
//! - Passwords are stored only as hashes (bcrypt), and `Debug` does not show them.
//!
//! Where etcd's versions differ, this module follows the late 3.5 releases. A grant for a range that can contain no key
//! is rejected. Puts and nested transactions inside a transaction need the same permissions as outside. An open-ended
//! watch needs permission for its whole range (GHSA-xg4h-6gfc-h4m8).
//!
//! Clients are authenticated elsewhere: the API reads tokens from the gRPC metadata, and a worker compares passwords.

mod action;
mod change;
#[doc(hidden)]
pub mod codec;
mod needs;
pub mod password;
mod spans;
mod store;
mod tokens;

pub use action::{Access, Action, Outcome, Password, Permission, Role, User};
pub use change::Session;
pub use needs::Need;
pub use spans::Spans;
pub use store::{AuthStore, Who};
pub use tokens::{Tokens, index_of};

pub use crate::deprecated::auth::*;
#[doc(hidden)]
pub use tokens::{uses_preceding_index, with_preceding_index};

/// The name of the root user and of the root role. The user must exist and have the role before authorization can be
/// enabled.
pub const ROOT: &str = "root";
