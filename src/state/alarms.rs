//! The alarms that members have raised.

use std::collections::BTreeSet;

use super::{Alarm, AlarmAction, AlarmKind};
use crate::{
    error::Fault,
    table::{Batch, Scan, Table, Tables},
    types::NodeId,
    varint::{put_varint, take_varint},
};

/// All alarms. In the table, each is a key without a value: etcd's `AlarmMember` (member 1, alarm 2).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alarms {
    active: BTreeSet<Alarm>,
}

impl Alarms {
    /// Reads the alarms from the tables.
    pub fn load(tables: &impl Tables) -> Result<Self, Fault> {
        let mut active = BTreeSet::new();
        tables.scan(Table::Alarm, b"", None, &mut |key, _| match decode(key) {
            Some(alarm) => {
                active.extend(alarm);
                Ok(Scan::Continue)
            }
            None => Err(Table::Alarm.unreadable(key, "invalid alarm")),
        })?;
        Ok(Self { active })
    }

    /// Whether any member has raised one of this kind.
    pub fn any(&self, kind: AlarmKind) -> bool {
        self.active.iter().any(|alarm| alarm.kind == kind)
    }

    /// The alarms of a kind; all alarms for [`AlarmKind::None`].
    pub fn get(&self, kind: AlarmKind) -> Vec<Alarm> {
        self.active.iter().filter(|alarm| kind == AlarmKind::None || alarm.kind == kind).copied().collect()
    }

    /// Does the action. Returns the alarms that it concerned, and whether any was raised or removed.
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
                let gone = self.active.remove(&alarm);
                if gone {
                    batch.delete(Table::Alarm, encode(alarm));
                }
                (if gone { vec![alarm] } else { Vec::new() }, gone)
            }
        }
    }
}

/// The key of an alarm. A start must be able to read it.
fn encode(alarm: Alarm) -> Vec<u8> {
    let mut out = Vec::with_capacity(13);
    if alarm.member != NodeId(0) {
        out.push(1 << 3);
        put_varint(&mut out, alarm.member.0);
    }
    let kind: u64 = match alarm.kind {
        AlarmKind::None => 0,
        AlarmKind::NoSpace => 1,
        AlarmKind::Corrupt => 2,
    };
    if kind != 0 {
        out.push(2 << 3);
        put_varint(&mut out, kind);
    }
    assert!(decode(&out) == Some(Some(alarm)), "{alarm:?} does not decode to what was encoded");
    out
}

/// None if the key is no alarm. Some(None) for one whose type has no name: etcd stores any number that a client sends.
fn decode(mut bytes: &[u8]) -> Option<Option<Alarm>> {
    let (mut member, mut kind) = (NodeId(0), Some(AlarmKind::None));
    while !bytes.is_empty() {
        match take_varint(&mut bytes)? {
            8 => member = NodeId(take_varint(&mut bytes)?),
            16 => {
                kind = match take_varint(&mut bytes)? {
                    1 => Some(AlarmKind::NoSpace),
                    2 => Some(AlarmKind::Corrupt),
                    _ => None,
                }
            }
            _ => return None,
        }
    }
    Some(kind.map(|kind| Alarm { member, kind }))
}
