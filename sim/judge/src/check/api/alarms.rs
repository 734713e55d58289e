//! A model of etcd's NOSPACE and CORRUPT alarms, used to check `Alarm` and `Status` responses and which writes the
//! alarms block. It assumes that a single operator makes all alarm changes, one at a time.

use std::collections::BTreeSet;

use kontiki::wire::etcdserverpb::{self as pb, AlarmType, alarm_request::AlarmAction};

use crate::{
    check::kv::request::Writes,
    history::{Call, Outcome, Reply},
};

const CORRUPT: &str = "etcdserver: corrupt cluster";
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// Builds the request that deactivates the alarm `kind` of the member `member_id`.
pub fn disarm_request(member_id: u64, kind: AlarmType) -> pb::AlarmRequest {
    pb::AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm: kind.into() }
}

/// Formats an alarm as it appears in the `errors` of a `Status` response, which is Go's text form of an `AlarmMember`.
pub(crate) fn text(member: u64, kind: AlarmType) -> String {
    let member = if member == 0 { String::new() } else { format!("memberID:{member} ") };
    format!("{member}alarm:{} ", kind.as_str_name())
}

/// Returns a violation if an `Alarm` response lists an alarm that `request` does not refer to. This check does not
/// depend on which alarms are active.
pub(super) fn check_listed_alarms(request: &pb::AlarmRequest, listed: &[pb::AlarmMember]) -> Option<String> {
    for alarm in listed {
        let is_related = match request.action() {
            _ if alarm.alarm() == AlarmType::None => false,
            AlarmAction::Get => request.alarm() == AlarmType::None || request.alarm == alarm.alarm,
            AlarmAction::Activate | AlarmAction::Deactivate => {
                request.member_id == alarm.member_id && request.alarm == alarm.alarm
            }
        };
        if !is_related {
            return Some(format!("it lists {alarm:?} for {request:?}"));
        }
    }
    None
}

/// A model of the cluster's active alarms, as a set of (member id, alarm type).
#[derive(Clone, Debug, Default)]
pub struct Alarms(BTreeSet<(u64, AlarmType)>);

impl Alarms {
    /// Applies the next call to the alarm model, and returns a violation if `outcome` contradicts the model. The call
    /// must be known to have been served or rejected. A `Status` call must go to a member that has applied all earlier
    /// calls.
    pub fn step(&mut self, call: &Call, outcome: &Outcome) -> Option<String> {
        if !outcome.is_unknown() {
            crate::judged!("api/alarm");
        }
        let wrong = match (call, outcome) {
            (Call::Alarm(request), Outcome::Ok(Reply::Alarm(response))) => {
                let mut listed: Vec<_> =
                    response.alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm())).collect();
                listed.sort_unstable();
                listed != self.apply_request(request)
            }
            (_, Outcome::Ok(Reply::Status(status))) => {
                let listed = status.errors.iter().filter(|error| error.contains("alarm:")).cloned();
                let active: BTreeSet<_> = self.0.iter().map(|(member, kind)| text(*member, *kind)).collect();
                listed.collect::<BTreeSet<_>>() != active
            }
            (_, Outcome::Ok(_)) => self.blocking_error(call).is_some(),
            (_, Outcome::Refused { message, .. }) if [CORRUPT, NO_SPACE].contains(&message.as_str()) => {
                self.blocking_error(call) != Some(message)
            }
            (_, Outcome::Refused { .. } | Outcome::Unknown(_)) => false,
        };
        if wrong {
            return Some(format!(
                "api/alarm: the alarms are {:x?}, and {call:?} ends with {outcome:?}",
                self.0
            ));
        }
        None
    }

    /// Applies an `Alarm` request to the model, and returns the (member id, alarm type) pairs that the response must
    /// list.
    fn apply_request(&mut self, request: &pb::AlarmRequest) -> Vec<(u64, AlarmType)> {
        let alarm = (request.member_id, request.alarm());
        let any = request.alarm() == AlarmType::None;
        match request.action() {
            AlarmAction::Get => self.0.iter().filter(|(_, kind)| any || *kind == alarm.1).copied().collect(),
            AlarmAction::Activate if any => Vec::new(),
            AlarmAction::Activate => {
                self.0.insert(alarm);
                vec![alarm]
            }
            AlarmAction::Deactivate => self.0.take(&alarm).into_iter().collect(),
        }
    }

    /// Returns the error message that `call` must get if an active alarm blocks it. CORRUPT blocks all changes to keys
    /// and leases; NOSPACE blocks puts and lease grants.
    fn blocking_error(&self, call: &Call) -> Option<&'static str> {
        let writes = Writes::of(call);
        let grows = !writes.puts.is_empty() || matches!(call, Call::LeaseGrant(_));
        let changes = grows || !writes.is_empty() || matches!(call, Call::Compact(_) | Call::LeaseRevoke(_));
        if changes && self.is_active(AlarmType::Corrupt) {
            return Some(CORRUPT);
        }
        if grows && self.is_active(AlarmType::Nospace) {
            return Some(NO_SPACE);
        }
        None
    }

    /// Returns true if any member has an alarm of the type `wanted`.
    fn is_active(&self, wanted: AlarmType) -> bool {
        self.0.iter().any(|(_, kind)| *kind == wanted)
    }

    /// Returns one deactivation request for each active alarm.
    pub fn disarming(&self) -> Vec<pb::AlarmRequest> {
        self.0.iter().map(|&(member_id, kind)| disarm_request(member_id, kind)).collect()
    }
}
