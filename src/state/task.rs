//! What a log entry asks of the state machine.

use bytes::Bytes;

use super::{Command, Request};
use crate::{
    error::Fault,
    membership::Change,
    raft::{Entry, Payload},
    types::Index,
    v2,
};

/// What an entry asks for.
pub(super) enum Task<'a> {
    Nothing,
    Change(&'a Change),
    Request(Request),
    V2(v2::Entry),
}

impl<'a> Task<'a> {
    pub fn of(entry: &'a Entry, decode: &dyn Fn(&Bytes) -> Result<Request, Fault>) -> Result<Self, Fault> {
        Ok(match &entry.payload {
            Payload::Empty => Self::Nothing,
            Payload::Change(change) => Self::Change(change),
            Payload::Command(bytes) => {
                let request = decode(bytes).map_err(|fault| at(entry.index, fault))?;
                let v2 = matches!(request.command, Command::Nothing).then(|| v2::Entry::decode(bytes));
                v2.flatten().map_or(Self::Request(request), Self::V2)
            }
        })
    }

    /// The request of `entry`, if it is of the kind that may carry a check or a quota.
    pub fn announcement<'e>(&self, entry: &'e Entry) -> Option<&'e [u8]> {
        match (self, &entry.payload) {
            (
                Self::Request(Request { command: Command::SetMemberAttributes { .. }, .. }),
                Payload::Command(bytes),
            ) => Some(bytes),
            _ => None,
        }
    }
}

/// Names the entry at which a fault has come.
pub(super) fn at(index: Index, fault: Fault) -> Fault {
    match fault {
        Fault::Corrupt(text) => Fault::Corrupt(format!("Raft entry {index}: {text}")),
        Fault::Io { .. } | Fault::Refused(_) => fault,
    }
}
