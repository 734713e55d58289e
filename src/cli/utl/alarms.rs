//! Warns of the alarms that a new cluster inherits with old data.
//!
//! No alarm is dropped, even if its member is gone. etcd's etcdutl keeps them all, and members that were restored from one
//! file must refuse the same writes. A CORRUPT alarm may also be about the very data that is restored.

use crate::{
    error::Fault,
    state::{AlarmKind, Alarms},
    table::Tables,
};

/// Prints a warning for each alarm in `tables`, with the command that clears the alarm.
pub fn warn_of_alarms(tables: &impl Tables) -> Result<(), Fault> {
    for alarm in Alarms::load(tables)?.get(AlarmKind::None) {
        let (name, advice) = (alarm.kind.name(), alarm.kind.advice());
        tell!("Warning: the data has the alarm {name} of member {}. {advice}.", alarm.member);
    }
    Ok(())
}
