//! The checks that the state machine makes before it applies a command: whether an active alarm blocks it, and which
//! permissions it requires.

use super::{AlarmKind, Alarms, Command};
use crate::{
    auth::Need,
    error::Refusal,
    mvcc::{Op, TxnRequest},
};

/// Rejects a command that an active alarm blocks. CORRUPT blocks key-value requests, compactions, and lease grants and
/// revocations; NOSPACE blocks puts and lease grants.
pub(super) fn check_alarms(alarms: &Alarms, command: &Command) -> Result<(), Refusal> {
    // Whether a CORRUPT alarm blocks the command, and whether a NOSPACE alarm does.
    let (corrupt, no_space) = match command {
        Command::Put(_) | Command::LeaseGrant { .. } => (true, true),
        Command::Txn(request) => (true, has_put(request)),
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

/// Returns the permissions that a command requires when it is applied. Commands with an empty list are authorized
/// before they are proposed, if at all. This must match etcd, because an entry that etcd has applied must not be
/// rejected here.
#[doc(hidden)]
pub fn needs_of(command: &Command) -> Vec<Need> {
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
fn has_put(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).any(|op| match op {
        Op::Put(_) => true,
        Op::Txn(nested) => has_put(nested),
        Op::Range(_) | Op::Delete(_) | Op::Missing => false,
    })
}
