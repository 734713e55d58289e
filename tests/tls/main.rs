//! TLS with clients and with peers, on the shipped binary, with certificates that are made here.
#![cfg(not(madsim))]
#![allow(clippy::disallowed_methods, reason = "the operator's files")]

mod auto;
mod clients;
#[path = "../discovery/dns.rs"]
mod dns;
mod go_verdicts;
mod peers;
mod support;
mod tokens;
