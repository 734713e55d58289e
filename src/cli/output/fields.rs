//! The printer for etcdctl's `fields` output format. It prints one `"Name" : value` line for each field, starting with
//! the response header, for use with `grep`.

use std::fmt::Write;

use super::{Format, Health, Printed, Printer, Reply, Unsupported, alarm_name, decode_kv, is_delete};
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
            Reply::Get { response, .. } => write_range(response, &mut out),
            Reply::Put(response) => put(response, &mut out),
            Reply::Del(response) => write_delete(response, &mut out),
            Reply::Txn(response) => write_txn(response, &mut out),
            Reply::Watch(response) => write_watch(response, &mut out),
            Reply::Grant(r) => write_lease(&r.header, r.id, r.ttl, &mut out),
            Reply::KeepAlive(r) => write_lease(&r.header, r.id, r.ttl, &mut out),
            Reply::Revoke(_, response) => write_header(&response.header, &mut out),
            Reply::TimeToLive(response, _) => {
                write_lease(&response.header, response.id, response.ttl, &mut out);
                write_field("GrantedTTL", response.granted_ttl, &mut out);
                for key in &response.keys {
                    write_quoted("Key", key, &mut out);
                }
            }
            Reply::Leases(response) => {
                write_header(&response.header, &mut out);
                for lease in &response.leases {
                    write_field("ID", lease.id, &mut out);
                }
            }
            Reply::MemberList(response) => write_member_list(response, &mut out),
            Reply::Status(list) => {
                for (endpoint, response) in list {
                    write_status(endpoint, response, &mut out);
                }
            }
            Reply::Health(list) => {
                for result in list {
                    write_health(result, &mut out);
                }
            }
            Reply::HashKv(list) => {
                for (endpoint, response) in list {
                    write_hash(endpoint, response, &mut out);
                }
            }
            Reply::Alarms(response) => {
                // The reply of `alarm disarm` has no header. etcdctl crashes on that.
                if response.header.is_some() {
                    write_header(&response.header, &mut out);
                }
                for alarm in &response.alarms {
                    write_field("MemberID", alarm.member_id, &mut out);
                    write_field("AlarmType", alarm_name(alarm.alarm), &mut out);
                    out.push('\n');
                }
            }
            Reply::Changed(_, response) => write_header(response, &mut out),
            Reply::RoleGet(_, response) => write_role(response, &mut out),
            Reply::RoleList(response) => write_roles(response, &mut out),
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

fn write_role(response: &pb::AuthRoleGetResponse, out: &mut String) {
    write_header(&response.header, out);
    for permission in &response.perm {
        // etcdctl prints a second space here.
        write_field("PermType", format!(" {}", access_name(permission.perm_type)), out);
        write_quoted("Key", &permission.key, out);
        write_quoted("RangeEnd", &permission.range_end, out);
    }
}

fn write_roles(response: &pb::AuthRoleListResponse, out: &mut String) {
    write_header(&response.header, out);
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

fn write_field(name: &str, value: impl std::fmt::Display, out: &mut String) {
    let _ = writeln!(out, "\"{name}\" : {value}");
}

fn write_quoted(name: &str, value: &[u8], out: &mut String) {
    write_field(name, go::quote(value), out);
}

fn write_header(header: &Option<pb::ResponseHeader>, out: &mut String) {
    let header = header.unwrap_or_default();
    write_field("ClusterID", header.cluster_id, out);
    write_field("MemberID", header.member_id, out);
    write_field("Revision", header.revision, out);
    write_field("RaftTerm", header.raft_term, out);
}

fn write_key_value(prefix: &str, raw: &RawKeyValue, out: &mut String) {
    let kv = decode_kv(raw);
    write_quoted(&format!("{prefix}Key"), &kv.key, out);
    write_field(&format!("{prefix}CreateRevision"), kv.created.0, out);
    write_field(&format!("{prefix}ModRevision"), kv.modified.0, out);
    write_field(&format!("{prefix}Version"), kv.version, out);
    write_quoted(&format!("{prefix}Value"), &kv.value, out);
    write_field(&format!("{prefix}Lease"), kv.lease.0, out);
}

fn write_range(response: &pb::RangeResponse, out: &mut String) {
    write_header(&response.header, out);
    for raw in &response.kvs {
        write_key_value("", raw, out);
    }
    write_field("More", response.more, out);
    write_field("Count", response.count, out);
}

fn put(response: &pb::PutResponse, out: &mut String) {
    write_header(&response.header, out);
    if let Some(raw) = &response.prev_kv {
        write_key_value("Prev", raw, out);
    }
}

fn write_delete(response: &pb::DeleteRangeResponse, out: &mut String) {
    write_header(&response.header, out);
    write_field("Deleted", response.deleted, out);
    for raw in &response.prev_kvs {
        write_key_value("Prev", raw, out);
    }
}

fn write_txn(response: &pb::TxnResponse, out: &mut String) {
    use pb::response_op::Response;
    write_header(&response.header, out);
    write_field("Succeeded", response.succeeded, out);
    for op in &response.responses {
        match &op.response {
            Some(Response::ResponseRange(nested)) => write_range(nested, out),
            Some(Response::ResponsePut(nested)) => put(nested, out),
            Some(Response::ResponseDeleteRange(nested)) => write_delete(nested, out),
            Some(Response::ResponseTxn(nested)) => write_txn(nested, out),
            None => {}
        }
    }
}

fn write_watch(response: &pb::WatchResponse, out: &mut String) {
    write_header(&response.header, out);
    for event in &response.events {
        write_field("Type", if is_delete(event) { "DELETE" } else { "PUT" }, out);
        if let Some(raw) = &event.prev_kv {
            write_key_value("Prev", raw, out);
        }
        if let Some(raw) = &event.kv {
            write_key_value("", raw, out);
        }
    }
}

fn write_lease(head: &Option<pb::ResponseHeader>, id: i64, ttl: i64, out: &mut String) {
    write_header(head, out);
    write_field("ID", id, out);
    write_field("TTL", ttl, out);
}

fn write_member_list(response: &pb::MemberListResponse, out: &mut String) {
    write_header(&response.header, out);
    for member in &response.members {
        write_field("ID", member.id, out);
        write_quoted("Name", member.name.as_bytes(), out);
        for url in &member.peer_ur_ls {
            write_quoted("PeerURL", url.as_bytes(), out);
        }
        for url in &member.client_ur_ls {
            write_quoted("ClientURL", url.as_bytes(), out);
        }
        write_field("IsLearner", member.is_learner, out);
        out.push('\n');
    }
}

fn write_health(health: &Health, out: &mut String) {
    write_quoted("Endpoint", health.endpoint.as_bytes(), out);
    write_field("Health", health.error.is_none(), out);
    write_field("Took", health.took(), out);
    write_field("Error", health.error.as_deref().unwrap_or_default(), out);
    out.push('\n');
}

fn write_hash(endpoint: &str, response: &pb::HashKvResponse, out: &mut String) {
    write_header(&response.header, out);
    write_quoted("Endpoint", endpoint.as_bytes(), out);
    write_field("Hash", response.hash, out);
    write_field("HashRevision", response.hash_revision, out);
    out.push('\n');
}

fn write_status(endpoint: &str, status: &pb::StatusResponse, out: &mut String) {
    write_header(&status.header, out);
    write_quoted("Version", status.version.as_bytes(), out);
    write_field("DBSize", status.db_size, out);
    write_field("Leader", status.leader, out);
    write_field("IsLearner", status.is_learner, out);
    write_field("RaftIndex", status.raft_index, out);
    write_field("RaftTerm", status.raft_term, out);
    write_field("RaftAppliedIndex", status.raft_applied_index, out);
    write_field("Errors", format!("[{}]", status.errors.join(" ")), out);
    write_quoted("Endpoint", endpoint.as_bytes(), out);
    // The fields that etcdctl 3.5.1 lacks come last, so that the other fields keep their line numbers.
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    write_quoted("StorageVersion", status.storage_version.as_bytes(), out);
    write_field("DBSizeInUse", status.db_size_in_use, out);
    write_field("DBSizeQuota", status.db_size_quota, out);
    write_quoted("DowngradeTargetVersion", downgrade.target_version.as_bytes(), out);
    write_field("DowngradeEnabled", downgrade.enabled, out);
    out.push('\n');
}
