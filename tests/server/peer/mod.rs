//! Tests the peer transport and the HTTP endpoints of the client and peer ports over real loopback sockets, without a
//! full member behind them.

mod etcd;
mod http;
mod links;
mod node;
mod port;
