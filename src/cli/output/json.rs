//! The printer for etcdctl's `json` output format. It reproduces Go's encoding of each response: one line, snake_case
//! keys, unquoted numbers, bytes in base64, and no fields with zero values.

use std::fmt::{Display, Write};

use base64::{Engine, engine::general_purpose::STANDARD};

use super::{Format, Printed, Printer, Reply, Unsupported, decode_kv, is_delete};
use crate::wire::{RawKeyValue, etcdserverpb as pb, mvccpb};

/// Prints the `json` format.
pub struct Json {
    /// Whether `member list` prints IDs in hexadecimal (`--hex`). It does not affect the JSON of other commands.
    pub hex: bool,
}

impl Printer for Json {
    fn format(&self) -> Format {
        Format::Json
    }

    fn print(&self, reply: &Reply) -> Result<Printed, Unsupported> {
        let text = match reply {
            Reply::Get { response, .. } => range(response),
            Reply::Put(response) => put(response),
            Reply::Del(response) => del(response),
            Reply::Txn(response) => txn(response),
            Reply::Watch(response) => watch(response),
            Reply::Grant(r) => object_with_flat_header(&r.header)
                .always("ID", r.id)
                .always("TTL", r.ttl)
                .always("Error", string(&r.error))
                .end(),
            Reply::Revoke(_, response) => Object::new().header(&response.header).end(),
            Reply::TimeToLive(response, keys) => time_to_live(response, *keys),
            Reply::Leases(response) => {
                let leases = array(&response.leases, |lease| Object::new().always("id", lease.id).end());
                object_with_flat_header(&response.header).always("leases", leases).end()
            }
            Reply::KeepAlive(r) => {
                object_with_flat_header(&r.header).always("ID", r.id).always("TTL", r.ttl).end()
            }
            Reply::MemberList(response) if self.hex => hex_member_list(response),
            Reply::MemberList(response) => members(Object::new().header(&response.header), &response.members),
            Reply::MemberAdd(r) => {
                let object =
                    Object::new().header(&r.header).optional("member", r.member.as_ref().map(member));
                members(object, &r.members)
            }
            Reply::MemberRemove(_, r) => members(Object::new().header(&r.header), &r.members),
            Reply::MemberUpdate(_, r) => members(Object::new().header(&r.header), &r.members),
            Reply::MemberPromote(_, r) => members(Object::new().header(&r.header), &r.members),
            Reply::Status(list) => array(list, |(endpoint, response)| {
                Object::new().always("Endpoint", string(endpoint)).always("Status", status(response)).end()
            }),
            Reply::Health(list) => array(list, |health| {
                Object::new()
                    .always("endpoint", string(&health.endpoint))
                    .always("health", health.error.is_none())
                    .always("took", string(&health.took()))
                    .text("error", health.error.as_deref().unwrap_or_default())
                    .end()
            }),
            Reply::HashKv(list) => array(list, |(endpoint, response)| {
                Object::new().always("Endpoint", string(endpoint)).always("HashKV", hash(response)).end()
            }),
            Reply::Alarms(response) => {
                let alarms = array(&response.alarms, |alarm| {
                    Object::new()
                        .number("memberID", alarm.member_id)
                        .number("alarm", u64::try_from(alarm.alarm).unwrap_or(0))
                        .end()
                });
                Object::new().header(&response.header).list("alarms", &response.alarms, alarms).end()
            }
            Reply::MoveLeader(_, _, response) => Object::new().header(&response.header).end(),
            Reply::Downgrade(_, r) => Object::new().header(&r.header).text("version", &r.version).end(),
            Reply::Changed(_, header) => Object::new().header(header).end(),
            Reply::AuthStatus(r) => Object::new()
                .header(&r.header)
                .bool("enabled", r.enabled)
                .number("authRevision", r.auth_revision)
                .end(),
            Reply::UserGet(_, r) => Object::new().header(&r.header).texts("roles", &r.roles).end(),
            Reply::UserList(r) => Object::new().header(&r.header).texts("users", &r.users).end(),
            Reply::RoleGet(_, r) => role(r),
            Reply::RoleList(r) => Object::new().header(&r.header).texts("roles", &r.roles).end(),
        };
        Ok((text + "\n").into())
    }
}

/// Quotes `text` as a JSON string the way Go does, which also escapes `<`, `>` and `&`.
pub fn string(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        let _ = match c {
            '"' => out.write_str("\\\""),
            '\\' => out.write_str("\\\\"),
            '\n' => out.write_str("\\n"),
            '\r' => out.write_str("\\r"),
            '\t' => out.write_str("\\t"),
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\0'..='\x1f' => write!(out, "\\u{:04x}", c as u32),
            c => out.write_char(c),
        };
    }
    out.push('"');
    out
}

fn array<T>(items: &[T], render: impl Fn(&T) -> String) -> String {
    let rendered: Vec<String> = items.iter().map(render).collect();
    format!("[{}]", rendered.join(","))
}

/// A builder for the text of a JSON object. All methods except `always` omit a field that has a zero value, like Go's
/// `omitempty`.
struct Object(String);

impl Object {
    fn new() -> Self {
        Self("{".into())
    }

    fn always(mut self, name: &str, value: impl Display) -> Self {
        if self.0.len() > 1 {
            self.0.push(',');
        }
        let _ = write!(self.0, "\"{name}\":{value}");
        self
    }

    /// Adds the field `name` with the JSON text `rendered`, if there is one.
    fn optional(self, name: &str, rendered: Option<String>) -> Self {
        match rendered {
            Some(rendered) => self.always(name, rendered),
            None => self,
        }
    }

    fn number<N: Display + Default + PartialEq>(self, name: &str, value: N) -> Self {
        if value == N::default() { self } else { self.always(name, value) }
    }

    fn bool(self, name: &str, value: bool) -> Self {
        if value { self.always(name, true) } else { self }
    }

    fn text(self, name: &str, value: &str) -> Self {
        if value.is_empty() { self } else { self.always(name, string(value)) }
    }

    fn texts(self, name: &str, values: &[String]) -> Self {
        self.list(name, values, array(values, |value| string(value)))
    }

    fn bytes(self, name: &str, value: &[u8]) -> Self {
        if value.is_empty() { self } else { self.always(name, string(&STANDARD.encode(value))) }
    }

    /// Adds the field `name` with the JSON array `rendered`, which was made from `items`. Omits the field if `items` is
    /// empty.
    fn list<T>(self, name: &str, items: &[T], rendered: String) -> Self {
        if items.is_empty() { self } else { self.always(name, rendered) }
    }

    fn header(self, header: &Option<pb::ResponseHeader>) -> Self {
        match header {
            Some(_) => self.always("header", object_with_flat_header(header).end()),
            None => self,
        }
    }

    fn end(mut self) -> String {
        self.0.push('}');
        self.0
    }
}

/// Starts a JSON object with the fields of the response header at its top level, which is how etcdctl prints lease
/// responses.
fn object_with_flat_header(header: &Option<pb::ResponseHeader>) -> Object {
    let header = header.unwrap_or_default();
    Object::new()
        .number("cluster_id", header.cluster_id)
        .number("member_id", header.member_id)
        .number("revision", header.revision)
        .number("raft_term", header.raft_term)
}

fn key_value(raw: &RawKeyValue) -> String {
    let kv = decode_kv(raw);
    Object::new()
        .bytes("key", &kv.key)
        .number("create_revision", kv.created.0)
        .number("mod_revision", kv.modified.0)
        .number("version", kv.version)
        .bytes("value", &kv.value)
        .number("lease", kv.lease.0)
        .end()
}

fn range(response: &pb::RangeResponse) -> String {
    Object::new()
        .header(&response.header)
        .list("kvs", &response.kvs, array(&response.kvs, key_value))
        .bool("more", response.more)
        .number("count", response.count)
        .end()
}

fn put(response: &pb::PutResponse) -> String {
    Object::new().header(&response.header).optional("prev_kv", response.prev_kv.as_ref().map(key_value)).end()
}

fn del(response: &pb::DeleteRangeResponse) -> String {
    Object::new()
        .header(&response.header)
        .number("deleted", response.deleted)
        .list("prev_kvs", &response.prev_kvs, array(&response.prev_kvs, key_value))
        .end()
}

fn txn(response: &pb::TxnResponse) -> String {
    use pb::response_op::Response;
    let responses = array(&response.responses, |op| {
        let inner = match &op.response {
            Some(Response::ResponseRange(nested)) => {
                Object::new().always("response_range", range(nested)).end()
            }
            Some(Response::ResponsePut(nested)) => Object::new().always("response_put", put(nested)).end(),
            Some(Response::ResponseDeleteRange(nested)) => {
                Object::new().always("response_delete_range", del(nested)).end()
            }
            Some(Response::ResponseTxn(nested)) => Object::new().always("response_txn", txn(nested)).end(),
            None => "null".into(),
        };
        Object::new().always("Response", inner).end()
    });
    Object::new()
        .header(&response.header)
        .bool("succeeded", response.succeeded)
        .list("responses", &response.responses, responses)
        .end()
}

fn event(event: &mvccpb::Event) -> String {
    let object = if is_delete(event) { Object::new().always("type", 1) } else { Object::new() };
    object
        .optional("kv", event.kv.as_ref().map(key_value))
        .optional("prev_kv", event.prev_kv.as_ref().map(key_value))
        .end()
}

fn watch(response: &pb::WatchResponse) -> String {
    Object::new()
        .always("Header", object_with_flat_header(&response.header).end())
        .always("Events", array(&response.events, event))
        .always("CompactRevision", response.compact_revision)
        .always("Canceled", response.canceled)
        .always("Created", response.created)
        .always("CancelReason", string(&response.cancel_reason))
        .end()
}

fn time_to_live(response: &pb::LeaseTimeToLiveResponse, with_keys: bool) -> String {
    let keys = if with_keys && !response.keys.is_empty() {
        array(&response.keys, |key| string(&STANDARD.encode(key)))
    } else {
        "null".into()
    };
    object_with_flat_header(&response.header)
        .always("id", response.id)
        .always("ttl", response.ttl)
        .always("granted-ttl", response.granted_ttl)
        .always("keys", keys)
        .end()
}

fn role(response: &pb::AuthRoleGetResponse) -> String {
    let permissions = array(&response.perm, |permission| {
        Object::new()
            .number("permType", permission.perm_type)
            .bytes("key", &permission.key)
            .bytes("range_end", &permission.range_end)
            .end()
    });
    Object::new().header(&response.header).list("perm", &response.perm, permissions).end()
}

fn member(member: &pb::Member) -> String {
    Object::new()
        .number("ID", member.id)
        .text("name", &member.name)
        .texts("peerURLs", &member.peer_ur_ls)
        .texts("clientURLs", &member.client_ur_ls)
        .bool("isLearner", member.is_learner)
        .end()
}

fn members(object: Object, members: &[pb::Member]) -> String {
    object.list("members", members, array(members, member)).end()
}

/// Formats the JSON of `member list --hex`, which has its own layout. The client URLs appear under two names, because
/// etcdctl 3.5.1 prints `clientURLS` and 3.7 prints `clientURLs`.
fn hex_member_list(response: &pb::MemberListResponse) -> String {
    let header = response.header.unwrap_or_default();
    let header = Object::new()
        .text("cluster_id", &format!("{:x}", header.cluster_id))
        .text("member_id", &format!("{:x}", header.member_id))
        .number("revision", header.revision)
        .number("raft_term", header.raft_term)
        .end();
    let members = array(&response.members, |member| {
        Object::new()
            .text("ID", &format!("{:x}", member.id))
            .text("name", &member.name)
            .texts("peerURLs", &member.peer_ur_ls)
            .texts("clientURLS", &member.client_ur_ls)
            .texts("clientURLs", &member.client_ur_ls)
            .bool("isLearner", member.is_learner)
            .end()
    });
    Object::new().always("header", header).list("members", &response.members, members).end()
}

fn status(status: &pb::StatusResponse) -> String {
    let object = Object::new()
        .header(&status.header)
        .text("version", &status.version)
        .number("dbSize", status.db_size)
        .number("leader", status.leader)
        .number("raftIndex", status.raft_index)
        .number("raftTerm", status.raft_term)
        .number("raftAppliedIndex", status.raft_applied_index)
        .texts("errors", &status.errors)
        .number("dbSizeInUse", status.db_size_in_use)
        .bool("isLearner", status.is_learner)
        .text("storageVersion", &status.storage_version)
        .number("dbSizeQuota", status.db_size_quota);
    let Some(info) = &status.downgrade_info else { return object.end() };
    let info = Object::new().bool("enabled", info.enabled).text("targetVersion", &info.target_version);
    object.always("downgradeInfo", info.end()).end()
}

fn hash(hash: &pb::HashKvResponse) -> String {
    Object::new()
        .header(&hash.header)
        .number("hash", hash.hash)
        .number("compact_revision", hash.compact_revision)
        .number("hash_revision", hash.hash_revision)
        .end()
}
