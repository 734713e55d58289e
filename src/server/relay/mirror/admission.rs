//! Holds back a new watch until this member may create it. The watch must not start before a revision that the member
//! has relayed to a client, and must not be authorized by stale users and roles.
//!
//! A member that has reached its floor admits each watch at once. A degraded member asks its relay target, because
//! waiting for the floor would take as long as the fault.

use std::sync::Arc;

use crate::{
    error::Refusal,
    server::{
        api::AdmitWatch,
        member::probe::Probe as _,
        relay::{
            condition::{Conditions, Delay},
            floor::Floor,
        },
    },
    types::Revision,
};

/// Returns the function for which each create request of one stream waits.
pub(super) fn admit_watches(conditions: Conditions, floor: Arc<Floor>) -> AdmitWatch {
    Box::new(move |start| Box::pin(admit(start, conditions.clone(), Arc::clone(&floor))))
}

/// Waits until a watch from revision `start` may be created. Returns the relay target's revision if it was requested,
/// and otherwise 0.
async fn admit(start: Revision, mut conditions: Conditions, floor: Arc<Floor>) -> Result<Revision, Refusal> {
    let condition = conditions.borrow().clone();
    let starts_now = start == Revision(0);
    let mut target_revision = Revision(0);

    if let Some(target) = condition.target {
        let doubts_users = condition.delay >= Delay::Blocked || !floor.is_reached();
        let probed = if starts_now || doubts_users { target.probe(None).await } else { None };
        let mut target_auth_revision = None;
        if let Some(probed) = &probed {
            target_revision = probed.revision;
            target_auth_revision = probed.auth_revision;
        }

        if doubts_users && target_auth_revision != floor.member.auth_revision() {
            // A client that can log in opens a new stream, which is relayed. Any other has to wait.
            if condition.relays_logins {
                return Err(Refusal::Timeout);
            }
            let has_stopped =
                conditions.wait_for(|condition| condition.delay < Delay::Blocked).await.is_err();
            if has_stopped {
                return Err(Refusal::Stopped);
            }
        } else if probed.is_some() {
            // The local users and roles are current, and the target's revision determines where the watch starts.
            return Ok(target_revision);
        }
    }

    if starts_now {
        floor.catch_up().await?;
    } else {
        floor.catch_up_users().await?;
    }
    Ok(target_revision)
}
