//! The server, mostly as a process: its flags, ports, API, TLS, proxies, and what it does with bad input.
#![cfg(not(madsim))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "these are processes and sockets")]

mod flags;
