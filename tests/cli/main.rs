//! Tests of the command-line tools, run as real processes: `ctl`, `utl`, and the commands that the guides show.
//!
//! Tests that need etcd, Go or root are ignored unless asked for: `make test-ignored`.
#![cfg(not(madsim))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "real processes, files and time")]

mod bench;
mod ctl2;
mod ctl_cli;
mod ctl_lock;
mod ctl_top;
mod ctl_trial;
mod ctl_undo;
mod guides;
mod recorded;
mod reverse_proxies;
mod typed_bytes;
mod utl;
