//! What the alarms allow, and which permissions a command needs.

use super::{AlarmKind, Alarms, Command};
use crate::{
    auth::Need,
    error::Refusal,
    mvcc::{Op, TxnRequest},
};

/// Whether the alarms allow a command.
pub(super) fn check_alarms(alarms: &Alarms, command: &Command) -> Result<(), Refusal> {
    // Whether the command is refused while members' data differ, and whether it is refused while space is short.
    let (corrupt, no_space) = match command {
        Command::Put(_) | Command::LeaseGrant { .. } => (true, true),
        Command::Txn(request) => (true, puts(request)),
        Command::Range(_) | Command::Delete(_) | Command::Compact { .. } | Command::LeaseRevoke { .. } => {
            (true, false)
        }
        Command::LeaseCheckpoint(_)
        | Command::Alarm { .. }
        | Command::SetClusterVersion(_)
        | Command::SetMemberAttributes { .. }
        | Command::SetDowngrade { .. }
        | Command::Auth(_)
        | Command::Nothing => (false, false),
    };
    if corrupt && alarms.any(AlarmKind::Corrupt) {
        return Err(Refusal::Corrupt);
    }
    if no_space && alarms.any(AlarmKind::NoSpace) {
        return Err(Refusal::NoSpace);
    }
    Ok(())
}

/// The permissions that a command needs. For a command without any, they are checked before the proposal, if at all.
/// That is as in etcd: an entry that etcd has applied must not be refused here.
pub(crate) fn needs_of(command: &Command) -> Vec<Need> {
    match command {
        Command::Range(request) => Need::of_range(request),
        Command::Put(request) => Need::of_put(request),
        Command::Delete(request) => Need::of_delete(request),
        Command::Txn(request) => Need::of_txn(request),
        Command::LeaseRevoke { id } => vec![Need::WriteLeased(*id)],
        Command::Auth(action) => Need::of_action(action),
        Command::Compact { .. }
        | Command::LeaseGrant { .. }
        | Command::LeaseCheckpoint(_)
        | Command::Alarm { .. }
        | Command::SetClusterVersion(_)
        | Command::SetMemberAttributes { .. }
        | Command::SetDowngrade { .. }
        | Command::Nothing => Vec::new(),
    }
}

/// Whether a transaction has a put in either branch, or in one nested there.
fn puts(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).any(|op| match op {
        Op::Put(_) => true,
        Op::Txn(nested) => puts(nested),
        Op::Range(_) | Op::Delete(_) | Op::Missing => false,
    })
}
