//! The rule `endpoint/redirect`, which is judged as each response leaves its member. A member that has no leader sends
//! the calls of etcd's Go client to its next endpoint, and no other calls. The oracle `linear` checks that such a call
//! has no effect.

use std::time::Duration;

use judge::judged;
use kontiki::error::Refusal;
use tonic::Status;

use crate::{
    check::{Exemption, api::responses::Served, kv::request::txn_is_serializable},
    history::{Call, Outcome},
};

/// The Go client attempts a call 100 times, and [`GO_CLIENT`](super::client::GO_CLIENT) names a timeout of a minute.
/// With shorter holds, a client that has only this endpoint would give up before its deadline.
const HOLD_MIN: Duration = Duration::from_millis(600);

fn needs_no_leader(call: &Call) -> bool {
    match call {
        Call::Range(range) => range.serializable,
        Call::Txn(txn) => txn_is_serializable(txn),
        _ => false,
    }
}

/// Describes what a member did wrong, if it redirected a call that it must not, or let one time out that it must
/// redirect. `held` is the time for which it had the call, and `error` its response.
pub(super) fn violation(
    call: &Call,
    is_go_client: bool,
    served: &Served,
    held: Duration,
    error: Option<&Status>,
) -> Option<String> {
    let message = error?.message();
    let name = call.name();

    if message == Outcome::REDIRECTED {
        judged!("endpoint/redirect");
        if !is_go_client {
            return Some(format!("has redirected a {name} of a client that would not retry it"));
        }
        if needs_no_leader(call) && !Exemption::BehindItsRelay.applies(served.may_be_relayed) {
            return Some(format!("has redirected a {name} that needs no leader"));
        }
        if held < HOLD_MIN {
            return Some(format!("has held a {name} for only {held:?}"));
        }
        return None;
    }

    let is_cut_off = served.before.leader.is_none() && !served.leader_changed;
    let is_redirectable =
        is_go_client && matches!(call, Call::Put(_) | Call::Range(_)) && !needs_no_leader(call);
    let has_timed_out =
        [Refusal::Timeout, Refusal::DeadlineExceeded].iter().any(|late| message == late.to_string());
    let is_due = is_redirectable && is_cut_off && has_timed_out;
    if is_due && !Exemption::RelayedCall.applies(served.may_be_relayed) {
        return Some(format!("had no leader, and has let a {name} of the Go client time out"));
    }
    None
}
