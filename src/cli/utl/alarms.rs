//! Warns about the alarms that a new cluster inherits when it is created from old data, as in a restore.
//!
//! No alarm is dropped, even if its member no longer exists. etcdutl keeps them all, and all members restored from one
//! file must reject the same writes. A CORRUPT alarm may also concern the very data being restored.

use crate::{
    error::Fault,
    state::{AlarmKind, Alarms},
    table::Tables,
};

/// Prints a warning for each alarm stored in the backend `tables`, with the command that clears the alarm.
pub fn warn_of_alarms(tables: &impl Tables) -> Result<(), Fault> {
    for alarm in Alarms::load(tables)?.get(AlarmKind::None) {
        let name = alarm.kind.name();
        let advice = alarm.kind.advice();
        diag!("Warning: the data has the alarm {name} of member {}. {advice}.", alarm.member);
    }
    Ok(())
}
