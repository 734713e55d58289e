//! Decodes and classifies a committed log entry for the state machine: an empty entry, a configuration change, a v3
//! request or a v2 request.

use bytes::Bytes;

use super::{Command, Request};
use crate::{
    error::Fault,
    membership::Change,
    raft::{Entry, Payload},
    types::Index,
    v2,
};

/// The decoded contents of a committed log entry, by the kind of work that the state machine must do for it.
pub(super) enum Task<'a> {
    Nothing,
    Change(&'a Change),
    Request(Request),
    V2(v2::Entry),
}

impl<'a> Task<'a> {
    pub fn of(entry: &'a Entry, decode: &dyn Fn(&Bytes) -> Result<Request, Fault>) -> Result<Self, Fault> {
        let bytes = match &entry.payload {
            Payload::Empty => return Ok(Self::Nothing),
            Payload::Change(change) => return Ok(Self::Change(change)),
            Payload::Command(bytes) => bytes,
        };

        let request = decode(bytes).map_err(|fault| at_entry(entry.index, fault))?;
        // `decode` turns a request of the v2 API into `Command::Nothing`.
        if matches!(request.command, Command::Nothing)
            && let Some(v2_entry) = v2::Entry::decode(bytes)
        {
            return Ok(Self::V2(v2_entry));
        }
        Ok(Self::Request(request))
    }

    /// Returns the encoded request of `entry` if it sets a member's attributes, the only kind of request that can carry
    /// a consistency check or a quota change.
    pub fn attributes_request<'e>(&self, entry: &'e Entry) -> Option<&'e [u8]> {
        let Self::Request(Request { command: Command::SetMemberAttributes { .. }, .. }) = self else {
            return None;
        };
        let Payload::Command(bytes) = &entry.payload else { return None };
        Some(bytes)
    }
}

/// Prefixes a corruption error's message with the index of the log entry that caused it. Other faults are returned
/// unchanged.
pub(super) fn at_entry(index: Index, fault: Fault) -> Fault {
    match fault {
        Fault::Corrupt(text) => Fault::Corrupt(format!("Raft entry {index}: {text}")),
        Fault::Io { .. } | Fault::Refused(_) => fault,
    }
}
