//! The madsim driver, which is the thorough one: it runs the simulated cluster on madsim, with the production listeners
//! and HTTP between all clients and members.
//!
//! madsim runs tasks in a random order from the seed, on virtual time. Disks, backends, clocks and link faults are the
//! same as with the event-loop driver. The connections are in `cluster/net/transport/wire`.

mod host;

pub use host::{MadsimHost, run};
