//! The thorough driver: the same world on madsim, with the shipped listeners and HTTP between all clients and members.
//!
//! madsim runs tasks in a drawn order, on virtual time. Disks, backends, clocks and the faults of links are those of `storm`.
//! `cluster/net/transport/wire` has the connections.

mod host;

pub use host::{MadsimHost, run};
