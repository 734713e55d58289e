//! Who may reach what: listeners, tokens between members, the log of failed logins, and the modes of files. Real etcd
//! judges each of them in the ignored tests.
#![cfg(not(madsim))]
#![allow(clippy::disallowed_methods, reason = "the operator's files")]

mod forwarding;
mod listeners;
mod logins;
mod modes;
mod routes;
mod support;
#[path = "../tls/support.rs"]
mod tls;
mod tokens;
