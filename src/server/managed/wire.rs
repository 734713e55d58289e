//! The JSON encoding of the probes and reports that managed members exchange over their peer ports. Unknown fields are
//! ignored, so that later releases can add fields.

use serde::{Deserialize, Serialize};

use crate::{
    membership::{
        MemberJson,
        managed::{Empty, List, LogReport, Managed, Probe, Report, Running},
    },
    types::{ClusterId, Index, NodeId, Term},
};

/// The maximum number of peer URLs that are accepted from the sender of a probe.
pub(super) const URLS_MAX: usize = 8;

#[derive(Serialize, Deserialize)]
struct ProbeJson {
    peer_urls: Vec<String>,
    id: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
enum ReportJson {
    Empty { name: String, list: List, id: u64, joins: Option<u64>, listened: bool, keeps_removed_data: bool },
    Running { cluster: u64, members: Vec<MemberJson>, established: bool, managed: Option<ManagedJson> },
}

#[derive(Serialize, Deserialize)]
struct ManagedJson {
    id: u64,
    list: List,
    leads: bool,
    dropped: Vec<u64>,
    caller_removed: bool,
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("failed to encode JSON")
}

pub(super) fn encode_probe(probe: Probe) -> Vec<u8> {
    encode(&ProbeJson { peer_urls: probe.peer_urls, id: probe.id.0 })
}

pub(super) fn decode_probe(bytes: &[u8]) -> Option<Probe> {
    let ProbeJson { peer_urls, id } = serde_json::from_slice(bytes).ok()?;
    if peer_urls.len() > URLS_MAX {
        return None;
    }
    Some(Probe { peer_urls, id: NodeId(id) })
}

pub(super) fn encode_report(report: Report) -> Vec<u8> {
    encode(&match report {
        Report::Empty(Empty { name, list, id, joins, listened, keeps_removed_data }) => ReportJson::Empty {
            name,
            list,
            id: id.0,
            joins: joins.map(|id| id.0),
            listened,
            keeps_removed_data,
        },
        Report::Running(Running { cluster, members, established, managed }) => ReportJson::Running {
            cluster: cluster.0,
            members: members.iter().map(Into::into).collect(),
            established,
            managed: managed.map(|Managed { id, list, leads, dropped, caller_removed }| {
                let dropped = dropped.into_iter().map(|id| id.0).collect();
                ManagedJson { id: id.0, list, leads, dropped, caller_removed }
            }),
        },
    })
}

pub(super) fn decode_report(bytes: &[u8]) -> Option<Report> {
    Some(match serde_json::from_slice(bytes).ok()? {
        ReportJson::Empty { name, list, id, joins, listened, keeps_removed_data } => {
            // A process never draws the id 0.
            if id == 0 {
                return None;
            }
            let id = NodeId(id);
            let joins = joins.map(ClusterId);
            Report::Empty(Empty { name, list, id, joins, listened, keeps_removed_data })
        }
        ReportJson::Running { cluster, members, established, managed } => Report::Running(Running {
            cluster: ClusterId(cluster),
            members: members.into_iter().map(Into::into).collect(),
            established,
            managed: managed.map(|ManagedJson { id, list, leads, dropped, caller_removed }| {
                let dropped = dropped.into_iter().map(NodeId).collect();
                Managed { id: NodeId(id), list, leads, dropped, caller_removed }
            }),
        }),
    })
}

#[derive(Serialize, Deserialize)]
struct LogJson {
    term: u64,
    index: u64,
    is_forcing: bool,
}

pub(super) fn encode_last_entry(log: Option<LogReport>) -> Vec<u8> {
    encode(&log.map(|LogReport { last: (Term(term), Index(index)), is_forcing, .. }| LogJson {
        term,
        index,
        is_forcing,
    }))
}

pub(super) fn decode_last_entry(bytes: &[u8]) -> Option<LogReport> {
    let LogJson { term, index, is_forcing } = serde_json::from_slice(bytes).ok()?;
    Some(LogReport::new((Term(term), Index(index)), is_forcing))
}
