//! The printer for etcdctl's `fields` output format. It prints one `"Name" : value` line for each field, starting with
//! the response header, for use with `grep`.

use std::fmt::Write;

use super::{Format, Health, Printed, Printer, Reply, Unsupported, alarm_name, is_delete, kv};
use crate::{
    go,
    wire::{RawKeyValue, etcdserverpb as pb},
};

/// Prints the `fields` format.
pub struct Fields;

impl Printer for Fields {
    fn format(&self) -> Format {
        Format::Fields
    }

    fn print(&self, reply: &Reply) -> Result<Printed, Unsupported> {
        let mut out = String::new();
        match reply {
            Reply::Get { response, .. } => range(response, &mut out),
            Reply::Put(response) => put(response, &mut out),
            Reply::Del(response) => del(response, &mut out),
            Reply::Txn(response) => txn(response, &mut out),
            Reply::Watch(response) => watch(response, &mut out),
            Reply::Grant(r) => lease(&r.header, r.id, r.ttl, &mut out),
            Reply::KeepAlive(r) => lease(&r.header, r.id, r.ttl, &mut out),
            Reply::Revoke(_, response) => header(&response.header, &mut out),
            Reply::TimeToLive(response, _) => {
                lease(&response.header, response.id, response.ttl, &mut out);
                field("GrantedTTL", response.granted_ttl, &mut out);
                for key in &response.keys {
                    quoted("Key", key, &mut out);
                }
            }
            Reply::Leases(response) => {
                header(&response.header, &mut out);
                for lease in &response.leases {
                    field("ID", lease.id, &mut out);
                }
            }
            Reply::MemberList(response) => member_list(response, &mut out),
            Reply::Status(list) => {
                for (endpoint, response) in list {
                    status(endpoint, response, &mut out);
                }
            }
            Reply::Health(list) => {
                for result in list {
                    health(result, &mut out);
                }
            }
            Reply::HashKv(list) => {
                for (endpoint, response) in list {
                    hash(endpoint, response, &mut out);
                }
            }
            Reply::Alarms(response) => {
                // The reply of `alarm disarm` has no header. etcdctl crashes on that.
                if response.header.is_some() {
                    header(&response.header, &mut out);
                }
                for alarm in &response.alarms {
                    field("MemberID", alarm.member_id, &mut out);
                    field("AlarmType", alarm_name(alarm.alarm), &mut out);
                    out.push('\n');
                }
            }
            Reply::Changed(_, response) => header(response, &mut out),
            Reply::RoleGet(_, response) => role(response, &mut out),
            Reply::RoleList(response) => roles(response, &mut out),
            Reply::AuthStatus(_) | Reply::UserGet(..) | Reply::UserList(_) => {
                return Err(Unsupported::format("fields"));
            }
            Reply::MemberAdd(_)
            | Reply::MemberRemove(..)
            | Reply::MemberUpdate(..)
            | Reply::MemberPromote(..)
            | Reply::MoveLeader(..)
            | Reply::Downgrade(..) => return Err(Unsupported::format("fields")),
        }
        Ok(out.into())
    }
}

fn role(response: &pb::AuthRoleGetResponse, out: &mut String) {
    header(&response.header, out);
    for permission in &response.perm {
        // etcdctl prints a second space here.
        field("PermType", format!(" {}", access_name(permission.perm_type)), out);
        quoted("Key", &permission.key, out);
        quoted("RangeEnd", &permission.range_end, out);
    }
}

fn roles(response: &pb::AuthRoleListResponse, out: &mut String) {
    header(&response.header, out);
    let roles: String =
        response.roles.iter().map(|role| format!(" {}", go::quote(role.as_bytes()))).collect();
    let _ = writeln!(out, "\"Roles\" :{roles}");
}

fn access_name(number: i32) -> String {
    use crate::wire::authpb::permission::Type;
    match Type::try_from(number) {
        Ok(access) => access.as_str_name().into(),
        Err(_) => number.to_string(),
    }
}

fn field(name: &str, value: impl std::fmt::Display, out: &mut String) {
    let _ = writeln!(out, "\"{name}\" : {value}");
}

fn quoted(name: &str, value: &[u8], out: &mut String) {
    field(name, go::quote(value), out);
}

fn header(header: &Option<pb::ResponseHeader>, out: &mut String) {
    let header = header.unwrap_or_default();
    field("ClusterID", header.cluster_id, out);
    field("MemberID", header.member_id, out);
    field("Revision", header.revision, out);
    field("RaftTerm", header.raft_term, out);
}

fn key_value(prefix: &str, raw: &RawKeyValue, out: &mut String) {
    let kv = kv(raw);
    quoted(&format!("{prefix}Key"), &kv.key, out);
    field(&format!("{prefix}CreateRevision"), kv.created.0, out);
    field(&format!("{prefix}ModRevision"), kv.modified.0, out);
    field(&format!("{prefix}Version"), kv.version, out);
    quoted(&format!("{prefix}Value"), &kv.value, out);
    field(&format!("{prefix}Lease"), kv.lease.0, out);
}

fn range(response: &pb::RangeResponse, out: &mut String) {
    header(&response.header, out);
    for raw in &response.kvs {
        key_value("", raw, out);
    }
    field("More", response.more, out);
    field("Count", response.count, out);
}

fn put(response: &pb::PutResponse, out: &mut String) {
    header(&response.header, out);
    if let Some(raw) = &response.prev_kv {
        key_value("Prev", raw, out);
    }
}

fn del(response: &pb::DeleteRangeResponse, out: &mut String) {
    header(&response.header, out);
    field("Deleted", response.deleted, out);
    for raw in &response.prev_kvs {
        key_value("Prev", raw, out);
    }
}

fn txn(response: &pb::TxnResponse, out: &mut String) {
    use pb::response_op::Response;
    header(&response.header, out);
    field("Succeeded", response.succeeded, out);
    for op in &response.responses {
        match &op.response {
            Some(Response::ResponseRange(nested)) => range(nested, out),
            Some(Response::ResponsePut(nested)) => put(nested, out),
            Some(Response::ResponseDeleteRange(nested)) => del(nested, out),
            Some(Response::ResponseTxn(nested)) => txn(nested, out),
            None => {}
        }
    }
}

fn watch(response: &pb::WatchResponse, out: &mut String) {
    header(&response.header, out);
    for event in &response.events {
        field("Type", if is_delete(event) { "DELETE" } else { "PUT" }, out);
        if let Some(raw) = &event.prev_kv {
            key_value("Prev", raw, out);
        }
        if let Some(raw) = &event.kv {
            key_value("", raw, out);
        }
    }
}

fn lease(head: &Option<pb::ResponseHeader>, id: i64, ttl: i64, out: &mut String) {
    header(head, out);
    field("ID", id, out);
    field("TTL", ttl, out);
}

fn member_list(response: &pb::MemberListResponse, out: &mut String) {
    header(&response.header, out);
    for member in &response.members {
        field("ID", member.id, out);
        quoted("Name", member.name.as_bytes(), out);
        for url in &member.peer_ur_ls {
            quoted("PeerURL", url.as_bytes(), out);
        }
        for url in &member.client_ur_ls {
            quoted("ClientURL", url.as_bytes(), out);
        }
        field("IsLearner", member.is_learner, out);
        out.push('\n');
    }
}

fn health(health: &Health, out: &mut String) {
    quoted("Endpoint", health.endpoint.as_bytes(), out);
    field("Health", health.error.is_none(), out);
    field("Took", health.took(), out);
    field("Error", health.error.as_deref().unwrap_or_default(), out);
    out.push('\n');
}

fn hash(endpoint: &str, response: &pb::HashKvResponse, out: &mut String) {
    header(&response.header, out);
    quoted("Endpoint", endpoint.as_bytes(), out);
    field("Hash", response.hash, out);
    field("HashRevision", response.hash_revision, out);
    out.push('\n');
}

fn status(endpoint: &str, status: &pb::StatusResponse, out: &mut String) {
    header(&status.header, out);
    quoted("Version", status.version.as_bytes(), out);
    field("DBSize", status.db_size, out);
    field("Leader", status.leader, out);
    field("IsLearner", status.is_learner, out);
    field("RaftIndex", status.raft_index, out);
    field("RaftTerm", status.raft_term, out);
    field("RaftAppliedIndex", status.raft_applied_index, out);
    field("Errors", format!("[{}]", status.errors.join(" ")), out);
    quoted("Endpoint", endpoint.as_bytes(), out);
    // The fields that etcdctl 3.5.1 lacks come last, so that the other fields keep their line numbers.
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    quoted("StorageVersion", status.storage_version.as_bytes(), out);
    field("DBSizeInUse", status.db_size_in_use, out);
    field("DBSizeQuota", status.db_size_quota, out);
    quoted("DowngradeTargetVersion", downgrade.target_version.as_bytes(), out);
    field("DowngradeEnabled", downgrade.enabled, out);
    out.push('\n');
}
