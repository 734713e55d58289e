//! The cluster's active alarms (NOSPACE and CORRUPT), which are part of the replicated state. The state machine updates
//! them from alarm requests, persists them in etcd's format, and rejects writes while they are raised.

use std::collections::BTreeSet;

use super::{Alarm, AlarmAction, AlarmKind};
use crate::{
    error::Fault,
    table::{Batch, Scan, Table, Tables},
    types::NodeId,
    varint::{put_varint, take_varint},
};

/// The protobuf tags of the two varint fields of `AlarmMember`.
const MEMBER_TAG: u64 = 1 << 3;
const KIND_TAG: u64 = 2 << 3;

/// The set of active alarms. In the backend's alarm table, each is stored as a key without a value: etcd's protobuf
/// `AlarmMember` (member in field 1, alarm type in field 2).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alarms {
    active: BTreeSet<Alarm>,
}

impl Alarms {
    /// Loads the active alarms from the backend.
    pub fn load(tables: &impl Tables) -> Result<Self, Fault> {
        let mut active = BTreeSet::new();
        tables.scan(Table::Alarm, b"", None, &mut |key, _| match decode(key) {
            Some(StoredAlarm::Known(alarm)) => {
                active.insert(alarm);
                Ok(Scan::Continue)
            }
            Some(StoredAlarm::UnknownKind) => Ok(Scan::Continue),
            None => Err(Table::Alarm.unreadable(key, "invalid alarm")),
        })?;
        Ok(Self { active })
    }

    /// Returns whether an alarm of this kind is active for any member.
    pub fn any(&self, kind: AlarmKind) -> bool {
        self.active.iter().any(|alarm| alarm.kind == kind)
    }

    /// Returns the active alarms of one kind, or all of them for [`AlarmKind::None`].
    pub fn get(&self, kind: AlarmKind) -> Vec<Alarm> {
        self.active.iter().filter(|alarm| kind == AlarmKind::None || alarm.kind == kind).copied().collect()
    }

    /// Applies an alarm request, adding any backend writes to `batch`. Returns the alarms for the response (those
    /// listed, raised or cleared), and whether the set of active alarms changed.
    pub fn act(&mut self, action: AlarmAction, alarm: Alarm, batch: &mut Batch) -> (Vec<Alarm>, bool) {
        match action {
            AlarmAction::Get => (self.get(alarm.kind), false),
            AlarmAction::Activate if alarm.kind == AlarmKind::None => (Vec::new(), false),
            AlarmAction::Activate => {
                let raised = self.active.insert(alarm);
                if raised {
                    batch.put(Table::Alarm, encode(alarm), Vec::new());
                }
                (vec![alarm], raised)
            }
            AlarmAction::Deactivate => {
                let cleared = self.active.remove(&alarm);
                if !cleared {
                    return (Vec::new(), false);
                }
                batch.delete(Table::Alarm, encode(alarm));
                (vec![alarm], true)
            }
        }
    }
}

/// Encodes an alarm as its key in the alarm table. Asserts that the key decodes again, since startup fails on one that
/// does not.
fn encode(alarm: Alarm) -> Vec<u8> {
    let mut out = Vec::with_capacity(13);
    if alarm.member != NodeId(0) {
        put_varint(&mut out, MEMBER_TAG);
        put_varint(&mut out, alarm.member.0);
    }
    let kind: u64 = match alarm.kind {
        AlarmKind::None => 0,
        AlarmKind::NoSpace => 1,
        AlarmKind::Corrupt => 2,
    };
    if kind != 0 {
        put_varint(&mut out, KIND_TAG);
        put_varint(&mut out, kind);
    }
    assert!(decode(&out) == Some(StoredAlarm::Known(alarm)), "{alarm:?} does not decode to what was encoded");
    out
}

/// A well-formed key of the alarm table.
#[derive(Debug, PartialEq, Eq)]
enum StoredAlarm {
    Known(Alarm),
    /// The alarm's type is unknown. etcd stores any number that a client sends.
    UnknownKind,
}

/// Decodes a key of the alarm table. Returns `None` if the key is malformed.
fn decode(mut bytes: &[u8]) -> Option<StoredAlarm> {
    let mut member = NodeId(0);
    let mut kind = Some(AlarmKind::None);
    while !bytes.is_empty() {
        match take_varint(&mut bytes)? {
            MEMBER_TAG => member = NodeId(take_varint(&mut bytes)?),
            KIND_TAG => {
                kind = match take_varint(&mut bytes)? {
                    1 => Some(AlarmKind::NoSpace),
                    2 => Some(AlarmKind::Corrupt),
                    _ => None,
                }
            }
            _ => return None,
        }
    }
    match kind {
        Some(kind) => Some(StoredAlarm::Known(Alarm { member, kind })),
        None => Some(StoredAlarm::UnknownKind),
    }
}
