//! The cluster's members and active alarms at one point in the log, decoded from backend rows. The ledger oracle
//! compares member lists, alarms and errors with it.

use std::collections::{BTreeMap, BTreeSet};

use kontiki::{
    table::Table,
    wire::etcdserverpb::{self as pb, AlarmType},
};
use prost::Message as _;
use serde::Deserialize;

use super::rows::Row;

#[derive(Clone, Debug, Default)]
pub(super) struct Cluster {
    pub members: BTreeMap<u64, pb::Member>,
    /// The active alarms, as (member id, alarm type).
    pub alarms: BTreeSet<(u64, AlarmType)>,
}

/// A backend row of the members table, in etcd's JSON format.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct MemberRow {
    name: String,
    #[serde(rename = "peerURLs")]
    peers: Option<Vec<String>>,
    #[serde(rename = "clientURLs")]
    clients: Option<Vec<String>>,
    is_learner: bool,
}

impl Cluster {
    /// Returns the members and alarms after applying `row`, a backend row of a member or an alarm. `None` if the row
    /// does not decode.
    pub fn after(&self, row: &Row) -> Option<Self> {
        let mut next = self.clone();
        if row.table == Table::Alarm {
            let alarm = pb::AlarmMember::decode(&row.key[..]).ok()?;
            let alarm = (alarm.member_id, alarm.alarm());
            if row.value.is_some() {
                next.alarms.insert(alarm);
            } else {
                next.alarms.remove(&alarm);
            }
            return Some(next);
        }
        let id = u64::from_str_radix(std::str::from_utf8(&row.key).ok()?, 16).ok()?;
        next.members.remove(&id);
        if let Some(value) = &row.value {
            let MemberRow { name, peers, clients, is_learner } = serde_json::from_slice(value).ok()?;
            let peer_ur_ls = peers.unwrap_or_default();
            let client_ur_ls = clients.unwrap_or_default();
            next.members.insert(id, pb::Member { id, name, peer_ur_ls, client_ur_ls, is_learner });
        }
        Some(next)
    }

    pub fn has_alarm(&self, wanted: AlarmType) -> bool {
        self.alarms.iter().any(|(_, kind)| *kind == wanted)
    }

    /// Returns true if a member whose id is not `except` has one of the peer URLs in `urls`.
    pub fn has_url(&self, urls: &[String], except: u64) -> bool {
        let others = self.members.values().filter(|member| member.id != except);
        others.flat_map(|member| &member.peer_ur_ls).any(|url| urls.contains(url))
    }
}
