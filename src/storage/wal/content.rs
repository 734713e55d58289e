//! Decodes the payload of a WAL record into an entry, hard state or snapshot id. It serves the WAL readers that need
//! only know whether decoding failed, and not why.

use prost::Message as _;

use super::frame::{Kind, Record};
use crate::{
    raft::{Entry, HardState, LogId},
    types::{Index, Term},
    wire::{raft::decode_entry, raftpb, walpb},
};

/// The decoded payload of a WAL record.
pub(super) enum Content {
    Entry(Entry),
    State(HardState),
    Snapshot(LogId),
    /// A CRC or metadata record, with which each WAL segment begins.
    Head,
}

impl Content {
    /// Decodes the payload of `record`, or returns `None` if it is invalid.
    pub fn decode(record: Record<'_>) -> Option<Self> {
        let data = record.data.unwrap_or_default();
        let content = match record.kind {
            Kind::Crc | Kind::Metadata => Self::Head,
            Kind::Entry => Self::Entry(decode_entry(data).ok()?),
            Kind::State => {
                let wire = raftpb::HardState::decode(data).ok()?;
                Self::State(HardState::try_from(wire).ok()?)
            }
            Kind::Snapshot => {
                let snapshot = walpb::Snapshot::decode(data).ok()?;
                Self::Snapshot(LogId { term: Term(snapshot.term), index: Index(snapshot.index) })
            }
        };
        Some(content)
    }
}
