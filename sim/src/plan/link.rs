//! The parameters of a simulated network link: loss, delay, duplication and reordering. A plan has a [`Link`] for
//! normal operation and others for its network faults, and `cluster::net` applies them to each message.

use serde::{Deserialize, Serialize};

use crate::base::units::Micros;

/// How a simulated network link treats the messages that are sent over it in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Whether the link is cut, so that all messages sent over it are dropped.
    pub cut: bool,
    /// Whether the link holds messages back. They are delivered when this is cleared.
    #[serde(default)]
    pub held: bool,
    /// Whether snapshots are held back too while `held` is set.
    #[serde(default)]
    pub bulk: bool,
    /// The upper bound of the random extra delay with which held messages are delivered once they are released. It
    /// reorders them.
    #[serde(default)]
    pub spread: Micros,
    /// The chance in a million that a message is lost.
    pub loss: u32,
    /// The chance in a million that a message is delivered twice.
    pub twice: u32,
    /// The minimum and maximum latency of a message.
    pub delay: (Micros, Micros),
    /// The chance in a million that a message takes 2 to 100 times its normal latency.
    pub late: u32,
    /// The chance in a million that a message has an echo: a duplicate that arrives much later, after `echo_after`.
    #[serde(default)]
    pub echoes: u32,
    /// The minimum and maximum delay between the sending of a message and the arrival of its late duplicate (see
    /// `echoes`).
    #[serde(default)]
    pub echo_after: (Micros, Micros),
}

impl Default for Link {
    fn default() -> Self {
        Self {
            cut: false,
            held: false,
            bulk: false,
            spread: 0,
            loss: 0,
            twice: 0,
            delay: (100, 1_000),
            late: 0,
            echoes: 0,
            echo_after: (0, 0),
        }
    }
}
