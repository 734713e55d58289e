//! Why a member stops. Whichever part notices the reason reports it here.

use tokio::sync::mpsc;

use crate::error::Fault;

/// Why a member stopped.
#[derive(Debug)]
pub enum Exit {
    /// It was asked to stop.
    Stopped,
    /// It was removed from its cluster.
    Removed,
    /// A failure that stops the member, such as a disk error.
    Fault(Fault),
}

/// Reports why the member stops. Only the first report counts.
#[derive(Clone, Debug)]
pub(crate) struct Exits(mpsc::UnboundedSender<Exit>);

impl Exits {
    pub fn new() -> (Self, mpsc::UnboundedReceiver<Exit>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Self(sender), receiver)
    }

    pub fn report(&self, exit: Exit) {
        // Nobody receives this after the first report.
        let _ = self.0.send(exit);
    }

    /// Returns the value, or reports the fault and returns None.
    pub fn check<T>(&self, result: Result<T, Fault>) -> Option<T> {
        result.map_err(|fault| self.report(Exit::Fault(fault))).ok()
    }
}
