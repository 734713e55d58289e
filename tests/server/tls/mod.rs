//! TLS with clients and with peers, on the shipped binary, with certificates that are made here.

mod auto;
mod clients;
mod go_verdicts;
mod peers;
mod reload;
mod tokens;
