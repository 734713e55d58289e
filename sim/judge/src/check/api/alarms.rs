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
pub(super) fn unrelated(request: &pb::AlarmRequest, listed: &[pb::AlarmMember]) -> Option<String> {
    let related = |alarm: &pb::AlarmMember| match request.action() {
        _ if alarm.alarm() == AlarmType::None => false,
        AlarmAction::Get => request.alarm() == AlarmType::None || request.alarm == alarm.alarm,
        AlarmAction::Activate | AlarmAction::Deactivate => {
            (request.member_id, request.alarm) == (alarm.member_id, alarm.alarm)
        }
    };
    listed.iter().find(|alarm| !related(alarm)).map(|alarm| format!("it lists {alarm:?} for {request:?}"))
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
            (Call::Alarm(request), Outcome::Ok(Reply::Alarm(told))) => {
                let mut listed: Vec<_> =
                    told.alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm())).collect();
                listed.sort_unstable();
                listed != self.act(request)
            }
            (_, Outcome::Ok(Reply::Status(status))) => {
                let listed = status.errors.iter().filter(|error| error.contains("alarm:")).cloned();
                listed.collect::<BTreeSet<_>>()
                    != self.0.iter().map(|(member, kind)| text(*member, *kind)).collect()
            }
            (_, Outcome::Ok(_)) => self.blocks(call).is_some(),
            (_, Outcome::Refused { message, .. }) if [CORRUPT, NO_SPACE].contains(&message.as_str()) => {
                self.blocks(call) != Some(message)
            }
            (_, Outcome::Refused { .. } | Outcome::Unknown(_)) => false,
        };
        wrong.then(|| format!("api/alarm: the alarms are {:x?}, and {call:?} ends with {outcome:?}", self.0))
    }

    /// Applies an `Alarm` request to the model, and returns the (member id, alarm type) pairs that the response must
    /// list.
    fn act(&mut self, request: &pb::AlarmRequest) -> Vec<(u64, AlarmType)> {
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
    fn blocks(&self, call: &Call) -> Option<&'static str> {
        let writes = Writes::of(call);
        let grows = !writes.puts.is_empty() || matches!(call, Call::LeaseGrant(_));
        let changes = grows || !writes.is_empty() || matches!(call, Call::Compact(_) | Call::LeaseRevoke(_));
        let raised = |wanted| self.0.iter().any(|(_, kind)| *kind == wanted);
        if changes && raised(AlarmType::Corrupt) {
            return Some(CORRUPT);
        }
        (grows && raised(AlarmType::Nospace)).then_some(NO_SPACE)
    }

    /// Returns one deactivation request for each active alarm.
    pub fn disarming(&self) -> Vec<pb::AlarmRequest> {
        self.0.iter().map(|&(member_id, kind)| disarm_request(member_id, kind)).collect()
    }
}
