//! The server, mostly as a process: its flags, ports, API, TLS, proxies, and what it does with bad input.
#![cfg(not(madsim))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "these are processes and sockets")]

mod access;
mod api;
mod bad_input;
mod discovery;
mod embed;
mod flags;
mod managed;
mod observe;
mod peer;
mod proxy;
mod tls;
mod upkeep;

/// Runs `kontiki ctl` with a client's flags. Returns its output as one line, or its error.
async fn ctl(endpoints: &str, client: Vec<String>, line: &str) -> Result<String, String> {
    let patient = support::process::ctl(endpoints).line("--dial-timeout=30s --command-timeout=30s");
    patient.args(client).line(line).run().await.one_line()
}
