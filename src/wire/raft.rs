//! Converts Kontiki's Raft types to and from etcd's protobuf encoding. The WAL, snapshots and the peer transport all
//! use it.
//!
//! Encoding never fails. Decoding takes bytes from a disk or a peer, and rejects what Raft can't work with: unknown
//! types, numbers so large that incrementing them could overflow, and entries that are not consecutive. An entry, hard
//! state or configuration change that etcd wrote is encoded to the same bytes again.
//!
//! The fields `vote` and `responses` of raft 3.6 are omitted, since only local messages use them. So is the empty
//! snapshot that etcd 3.5 writes into every message: both etcd and this module treat a missing snapshot as an empty
//! one.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;
use thiserror::Error;

use super::{raftpb, walpb};
use crate::{
    membership::{Change, ChangeKind, ChangeStep, ConfigError, Configuration, Transition},
    raft::{Body, Entry, HardState, LogId, Message, Payload, Snapshot, SnapshotMeta, StateHash},
    types::{Index, NodeId, Term},
};

/// The largest Raft term or index that decoding accepts, so that adding to one never overflows.
pub const NUMBER_MAX: u64 = 1 << 62;

/// The error from decoding a Raft message, entry or snapshot in etcd's protobuf encoding.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WireError {
    /// The bytes are not a valid protobuf message of the expected type.
    #[error("malformed: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// An enum field, such as the message type or entry type, has a value that Kontiki does not know.
    #[error("unknown {what} {value}")]
    Unknown {
        /// The name of the field with the unknown value, such as "entry type".
        what: &'static str,
        /// The unrecognized value on the wire.
        value: u64,
    },
    /// The message has a type that a member only sends to itself. etcd silently drops such a message from a peer.
    #[error("unexpected local message type {0}")]
    Local(u64),
    /// A term or index above [`NUMBER_MAX`].
    #[error("{what} {value} is out of range")]
    OutOfRange {
        /// Which kind of number is too large: "term" or "index".
        what: &'static str,
        /// The term or index that exceeds the limit.
        value: u64,
    },
    /// The entries of an append message are not consecutive, or do not start right after its previous index.
    #[error("found entry {found}, expected {expected}")]
    Gap {
        /// The index that the next entry should have had.
        expected: Index,
        /// The index that the entry actually had.
        found: Index,
    },
    /// The sets of voters and learners in a Raft configuration are inconsistent.
    #[error("invalid configuration: {0}")]
    Configuration(#[from] ConfigError),
    /// The message lacks the named part, without which it has no meaning.
    #[error("{0} is missing")]
    Missing(&'static str),
}

const ENTRY_NORMAL: u64 = raftpb::EntryType::EntryNormal as u64;
const ENTRY_CHANGE: u64 = raftpb::EntryType::EntryConfChange as u64;
const ENTRY_CHANGE_V2: u64 = raftpb::EntryType::EntryConfChangeV2 as u64;

/// Kontiki's own Raft message type for a proposal that only the leader of the message's term may accept. etcd and older
/// releases ignore it, whereas they would forward a `MsgProp` to a later leader.
const MSG_BOUND_PROP: u64 = 100;

/// The context that marks a vote request as part of a leadership transfer. The text is etcd's.
const CONTEXT_TRANSFER: &[u8] = b"CampaignTransfer";

fn decode_term(value: u64) -> Result<Term, WireError> {
    if value > NUMBER_MAX {
        return Err(WireError::OutOfRange { what: "term", value });
    }
    Ok(Term(value))
}

fn decode_index(value: u64) -> Result<Index, WireError> {
    if value > NUMBER_MAX {
        return Err(WireError::OutOfRange { what: "index", value });
    }
    Ok(Index(value))
}

/// Returns `None` for empty `bytes`, because etcd omits an empty protobuf bytes field.
fn non_empty(bytes: &Bytes) -> Option<Bytes> {
    if bytes.is_empty() { None } else { Some(bytes.clone()) }
}

/// Returns the `raftpb.Entry` that encodes `payload`, with 0 as its term and index.
fn payload_to_wire(payload: &Payload) -> raftpb::Entry {
    let (kind, data) = match payload {
        Payload::Empty => (ENTRY_NORMAL, None),
        Payload::Command(data) => (ENTRY_NORMAL, non_empty(data)),
        Payload::Change(change) => {
            let (kind, data) = encode_change(change);
            (kind, non_empty(&data))
        }
    };
    raftpb::Entry { r#type: kind, term: 0, index: 0, data }
}

fn payload_from_wire(kind: u64, data: Option<Bytes>) -> Result<Payload, WireError> {
    let data = data.unwrap_or_default();
    match kind {
        ENTRY_NORMAL if data.is_empty() => Ok(Payload::Empty),
        ENTRY_NORMAL => Ok(Payload::Command(data)),
        ENTRY_CHANGE | ENTRY_CHANGE_V2 => Ok(Payload::Change(decode_change(kind, data)?)),
        value => Err(WireError::Unknown { what: "entry type", value }),
    }
}

fn kind_to_wire(kind: ChangeKind) -> u64 {
    match kind {
        ChangeKind::AddVoter => 0,
        ChangeKind::Remove => 1,
        ChangeKind::Update => 2,
        ChangeKind::AddLearner => 3,
    }
}

fn step_from_wire(kind: u64, node: u64) -> Result<ChangeStep, WireError> {
    let kind = match kind {
        0 => ChangeKind::AddVoter,
        1 => ChangeKind::Remove,
        2 => ChangeKind::Update,
        3 => ChangeKind::AddLearner,
        value => return Err(WireError::Unknown { what: "change type", value }),
    };
    Ok(ChangeStep { kind, node: NodeId(node) })
}

/// Encodes a configuration change. Returns its entry type and data: 1 with a `ConfChange`, or 2 with a `ConfChangeV2`.
pub fn encode_change(change: &Change) -> (u64, Bytes) {
    match change {
        Change::Single { id, step, context } => {
            let wire = raftpb::ConfChange {
                id: *id,
                r#type: kind_to_wire(step.kind),
                node_id: step.node.0,
                context: non_empty(context),
            };
            (ENTRY_CHANGE, wire.encode_to_vec().into())
        }
        Change::Joint { transition, steps, context } => {
            let transition = match transition {
                Transition::Auto => 0,
                Transition::JointImplicit => 1,
                Transition::JointExplicit => 2,
            };
            let changes = steps.iter().map(|step| raftpb::ConfChangeSingle {
                r#type: kind_to_wire(step.kind),
                node_id: step.node.0,
            });
            let wire = raftpb::ConfChangeV2 {
                transition: Some(transition),
                changes: changes.collect(),
                context: non_empty(context),
            };
            (ENTRY_CHANGE_V2, wire.encode_to_vec().into())
        }
    }
}

/// Decodes the configuration change in an entry's `data`: a `ConfChange` if `entry_type` is 1, and otherwise a
/// `ConfChangeV2`.
pub fn decode_change(entry_type: u64, data: Bytes) -> Result<Change, WireError> {
    if entry_type == ENTRY_CHANGE {
        let wire = raftpb::ConfChange::decode(data)?;
        let step = step_from_wire(wire.r#type, wire.node_id)?;
        return Ok(Change::Single { id: wire.id, step, context: wire.context.unwrap_or_default() });
    }
    let wire = raftpb::ConfChangeV2::decode(data)?;
    let transition = match wire.transition.unwrap_or_default() {
        0 => Transition::Auto,
        1 => Transition::JointImplicit,
        2 => Transition::JointExplicit,
        value => return Err(WireError::Unknown { what: "transition", value }),
    };
    let steps = wire
        .changes
        .iter()
        .map(|step| step_from_wire(step.r#type, step.node_id))
        .collect::<Result<_, _>>()?;
    Ok(Change::Joint { transition, steps, context: wire.context.unwrap_or_default() })
}

impl From<&Entry> for raftpb::Entry {
    fn from(entry: &Entry) -> Self {
        Self { term: entry.term.0, index: entry.index.0, ..payload_to_wire(&entry.payload) }
    }
}

impl TryFrom<raftpb::Entry> for Entry {
    type Error = WireError;

    fn try_from(wire: raftpb::Entry) -> Result<Self, WireError> {
        Ok(Self {
            term: decode_term(wire.term)?,
            index: decode_index(wire.index)?,
            payload: payload_from_wire(wire.r#type, wire.data)?,
        })
    }
}

impl From<&HardState> for raftpb::HardState {
    fn from(hard: &HardState) -> Self {
        Self { term: hard.term.0, vote: hard.vote.unwrap_or_default().0, commit: hard.commit.0 }
    }
}

impl TryFrom<raftpb::HardState> for HardState {
    type Error = WireError;

    fn try_from(wire: raftpb::HardState) -> Result<Self, WireError> {
        let vote = if wire.vote == 0 { None } else { Some(NodeId(wire.vote)) };
        Ok(Self { term: decode_term(wire.term)?, vote, commit: decode_index(wire.commit)? })
    }
}

fn ids_to_wire(members: &BTreeSet<NodeId>) -> Vec<u64> {
    members.iter().map(|id| id.0).collect()
}

fn ids_from_wire(members: Vec<u64>) -> BTreeSet<NodeId> {
    members.into_iter().map(NodeId).collect()
}

impl From<&Configuration> for raftpb::ConfState {
    fn from(config: &Configuration) -> Self {
        Self {
            voters: ids_to_wire(config.incoming()),
            learners: ids_to_wire(config.learners()),
            voters_outgoing: ids_to_wire(config.outgoing()),
            learners_next: ids_to_wire(config.learners_next()),
            auto_leave: config.auto_leave(),
        }
    }
}

impl TryFrom<raftpb::ConfState> for Configuration {
    type Error = WireError;

    fn try_from(wire: raftpb::ConfState) -> Result<Self, WireError> {
        let voters = ids_from_wire(wire.voters);
        let outgoing = ids_from_wire(wire.voters_outgoing);
        let learners = ids_from_wire(wire.learners);
        let learners_next = ids_from_wire(wire.learners_next);
        Ok(Self::new(voters, outgoing, learners, learners_next, wire.auto_leave)?)
    }
}

impl From<&SnapshotMeta> for raftpb::SnapshotMetadata {
    fn from(meta: &SnapshotMeta) -> Self {
        Self { conf_state: (&meta.config).into(), index: meta.last.index.0, term: meta.last.term.0 }
    }
}

impl TryFrom<raftpb::SnapshotMetadata> for SnapshotMeta {
    type Error = WireError;

    fn try_from(wire: raftpb::SnapshotMetadata) -> Result<Self, WireError> {
        let last = LogId { term: decode_term(wire.term)?, index: decode_index(wire.index)? };
        Ok(Self { last, config: wire.conf_state.try_into()? })
    }
}

impl From<&Snapshot> for raftpb::Snapshot {
    fn from(snapshot: &Snapshot) -> Self {
        Self { data: non_empty(&snapshot.data), metadata: (&snapshot.meta).into() }
    }
}

impl TryFrom<raftpb::Snapshot> for Snapshot {
    type Error = WireError;

    fn try_from(wire: raftpb::Snapshot) -> Result<Self, WireError> {
        Ok(Self { meta: wire.metadata.try_into()?, data: wire.data.unwrap_or_default() })
    }
}

/// Builds the WAL record for a snapshot. As in etcd, the initial record at index 0 has no configuration.
impl From<&SnapshotMeta> for walpb::Snapshot {
    fn from(meta: &SnapshotMeta) -> Self {
        let is_initial = meta.last.index.0 == 0;
        let conf_state = if is_initial { None } else { Some(raftpb::ConfState::from(&meta.config)) };
        Self { index: meta.last.index.0, term: meta.last.term.0, conf_state }
    }
}

/// Reads a snapshot's WAL record. A record from etcd before 3.5 has no configuration, which is read as an empty one.
impl TryFrom<walpb::Snapshot> for SnapshotMeta {
    type Error = WireError;

    fn try_from(wire: walpb::Snapshot) -> Result<Self, WireError> {
        let last = LogId { term: decode_term(wire.term)?, index: decode_index(wire.index)? };
        Ok(Self { last, config: wire.conf_state.unwrap_or_default().try_into()? })
    }
}

/// Encodes an entry as a `raftpb.Entry`, the form used in the WAL and in the compact append frames of peer streams.
pub fn encode_entry(entry: &Entry) -> Vec<u8> {
    raftpb::Entry::from(entry).encode_to_vec()
}

/// Decodes a `raftpb.Entry`. If `bytes` is a `Bytes`, the entry's payload shares its buffer without copying.
pub fn decode_entry(bytes: impl bytes::Buf) -> Result<Entry, WireError> {
    raftpb::Entry::decode(bytes)?.try_into()
}

/// Encodes a Raft message as the `raftpb.Message` that peers exchange.
pub fn encode_message(message: &Message) -> Vec<u8> {
    raftpb::Message::from(message).encode_to_vec()
}

/// Decodes a message from a peer. The caller ignores [`WireError::Local`] and [`WireError::Unknown`]. Any other error
/// means that the peer is faulty.
pub fn decode_message(bytes: impl bytes::Buf) -> Result<Message, WireError> {
    raftpb::Message::decode(bytes)?.try_into()
}

impl From<&Message> for raftpb::Message {
    fn from(message: &Message) -> Self {
        let base = Self { to: message.to.0, from: message.from.0, term: message.term.0, ..Self::default() };
        body_to_wire(&message.body, base)
    }
}

/// Completes the protobuf message `wire`, which already has its sender, recipient and term, with the type and fields of
/// `body`.
fn body_to_wire(body: &Body, wire: raftpb::Message) -> raftpb::Message {
    use raftpb::MessageType as T;
    let proposal_type = if wire.term == 0 { T::MsgProp as u64 } else { MSG_BOUND_PROP };
    let with_type = |kind: T| raftpb::Message { r#type: kind as u64, ..wire };
    match body {
        Body::Propose { payloads } => {
            let entries = payloads.iter().map(payload_to_wire).collect();
            raftpb::Message { r#type: proposal_type, entries, ..with_type(T::MsgProp) }
        }
        Body::Append { prev, entries, commit } => raftpb::Message {
            log_term: prev.term.0,
            index: prev.index.0,
            entries: entries.iter().map(Into::into).collect(),
            commit: commit.0,
            ..with_type(T::MsgApp)
        },
        Body::AppendAccepted { matched } => raftpb::Message { index: matched.0, ..with_type(T::MsgAppResp) },
        Body::AppendRejected { prev, hint } => raftpb::Message {
            index: prev.0,
            reject: true,
            reject_hint: hint.index.0,
            log_term: hint.term.0,
            ..with_type(T::MsgAppResp)
        },
        Body::Vote { pre, last, transfer } => raftpb::Message {
            log_term: last.term.0,
            index: last.index.0,
            context: transfer.then(|| Bytes::from_static(CONTEXT_TRANSFER)),
            ..with_type(if *pre { T::MsgPreVote } else { T::MsgVote })
        },
        Body::VoteReply { pre, granted } => raftpb::Message {
            reject: !granted,
            ..with_type(if *pre { T::MsgPreVoteResp } else { T::MsgVoteResp })
        },
        Body::Snapshot(snapshot) => {
            raftpb::Message { snapshot: Some(snapshot.into()), ..with_type(T::MsgSnap) }
        }
        Body::Heartbeat { commit, context, state } => raftpb::Message {
            commit: commit.0,
            context: non_empty(context),
            state_index: state.map(|state| state.index.0),
            state_hash: state.map(|state| state.hash),
            ..with_type(T::MsgHeartbeat)
        },
        Body::HeartbeatReply { context, state } => raftpb::Message {
            context: non_empty(context),
            state_index: state.map(|state| state.index.0),
            state_hash: state.map(|state| state.hash),
            ..with_type(T::MsgHeartbeatResp)
        },
        Body::TransferLeader { target } => {
            raftpb::Message { from: target.0, ..with_type(T::MsgTransferLeader) }
        }
        Body::TimeoutNow => with_type(T::MsgTimeoutNow),
        Body::ReadIndex { context } => {
            raftpb::Message { entries: vec![context_entry(context)], ..with_type(T::MsgReadIndex) }
        }
        Body::ReadIndexReply { index, context } => raftpb::Message {
            index: index.0,
            entries: vec![context_entry(context)],
            ..with_type(T::MsgReadIndexResp)
        },
    }
}

/// Wraps a read-index request's `context` in an entry, which is how etcd's read-index requests and responses carry it.
fn context_entry(context: &Bytes) -> raftpb::Entry {
    raftpb::Entry { data: non_empty(context), ..Default::default() }
}

impl TryFrom<raftpb::Message> for Message {
    type Error = WireError;

    fn try_from(wire: raftpb::Message) -> Result<Self, WireError> {
        Ok(Self {
            from: NodeId(wire.from),
            to: NodeId(wire.to),
            term: decode_term(wire.term)?,
            body: body_from_wire(wire)?,
        })
    }
}

/// Converts the `type` field of a message. A proposal that is bound to a term counts as a `MsgProp`.
fn decode_message_type(value: u64) -> Result<raftpb::MessageType, WireError> {
    // raft 3.6 uses 19 to 22 for messages to and from its storage threads.
    if (19..=22).contains(&value) {
        return Err(WireError::Local(value));
    }
    if value == MSG_BOUND_PROP {
        return Ok(raftpb::MessageType::MsgProp);
    }
    if let Ok(number) = i32::try_from(value)
        && let Ok(kind) = raftpb::MessageType::try_from(number)
    {
        return Ok(kind);
    }
    Err(WireError::Unknown { what: "message type", value })
}

fn body_from_wire(wire: raftpb::Message) -> Result<Body, WireError> {
    use raftpb::MessageType as T;
    let kind = decode_message_type(wire.r#type)?;
    let at = LogId { term: decode_term(wire.log_term)?, index: decode_index(wire.index)? };
    match kind {
        T::MsgHup | T::MsgBeat | T::MsgUnreachable | T::MsgSnapStatus | T::MsgCheckQuorum => {
            Err(WireError::Local(wire.r#type))
        }
        T::MsgProp => {
            let payloads = wire.entries.into_iter().map(|entry| payload_from_wire(entry.r#type, entry.data));
            Ok(Body::Propose { payloads: payloads.collect::<Result<_, _>>()? })
        }
        T::MsgApp => {
            let entries = decode_consecutive(at.index, wire.entries)?;
            Ok(Body::Append { prev: at, entries, commit: decode_index(wire.commit)? })
        }
        T::MsgAppResp if wire.reject => {
            let hint = LogId { term: at.term, index: decode_index(wire.reject_hint)? };
            Ok(Body::AppendRejected { prev: at.index, hint })
        }
        T::MsgAppResp => Ok(Body::AppendAccepted { matched: at.index }),
        T::MsgVote | T::MsgPreVote => Ok(Body::Vote {
            pre: kind == T::MsgPreVote,
            last: at,
            transfer: wire.context.is_some_and(|context| context == CONTEXT_TRANSFER),
        }),
        T::MsgVoteResp | T::MsgPreVoteResp => {
            Ok(Body::VoteReply { pre: kind == T::MsgPreVoteResp, granted: !wire.reject })
        }
        T::MsgSnap => {
            let snapshot = wire.snapshot.ok_or(WireError::Missing("the snapshot"))?;
            // etcd 3.5 writes an empty snapshot in place of a missing one.
            if snapshot.metadata.index == 0 {
                return Err(WireError::Missing("the snapshot"));
            }
            Ok(Body::Snapshot(snapshot.try_into()?))
        }
        T::MsgHeartbeat => Ok(Body::Heartbeat {
            commit: decode_index(wire.commit)?,
            state: decode_state_hash(&wire)?,
            context: wire.context.unwrap_or_default(),
        }),
        T::MsgHeartbeatResp => Ok(Body::HeartbeatReply {
            state: decode_state_hash(&wire)?,
            context: wire.context.unwrap_or_default(),
        }),
        T::MsgTransferLeader => Ok(Body::TransferLeader { target: NodeId(wire.from) }),
        T::MsgTimeoutNow => Ok(Body::TimeoutNow),
        T::MsgReadIndex => Ok(Body::ReadIndex { context: context_of(wire.entries) }),
        T::MsgReadIndexResp => {
            Ok(Body::ReadIndexReply { index: at.index, context: context_of(wire.entries) })
        }
    }
}

/// Decodes the entries of an append message, checking that their indexes follow `prev` without a gap.
fn decode_consecutive(prev: Index, entries: Vec<raftpb::Entry>) -> Result<Vec<Entry>, WireError> {
    let mut expected = prev;
    let mut out = Vec::with_capacity(entries.len());
    for wire in entries {
        expected = expected.next();
        let entry = Entry::try_from(wire)?;
        if entry.index != expected {
            return Err(WireError::Gap { expected, found: entry.index });
        }
        out.push(entry);
    }
    Ok(out)
}

/// Unwraps the context of a read-index request or response from its entry; see [`context_entry`].
fn context_of(entries: Vec<raftpb::Entry>) -> Bytes {
    entries.into_iter().next().and_then(|entry| entry.data).unwrap_or_default()
}

fn decode_state_hash(wire: &raftpb::Message) -> Result<Option<StateHash>, WireError> {
    let Some(state_index) = wire.state_index else { return Ok(None) };
    let Some(hash) = wire.state_hash else { return Ok(None) };
    Ok(Some(StateHash { index: decode_index(state_index)?, hash }))
}

#[cfg(test)]
#[path = "raft_tests.rs"]
mod tests;
