//! Encodes and decodes the requests in Raft log entries, for proposers and the state machine. The formats are etcd's
//! `InternalRaftRequest`, and the older v2 form that etcd 3.5 logs for members' attributes and the cluster version.
//!
//! Requests are written as etcd 3.5 and later apply them: the operation, and a header with the request's id, its user
//! and the authorization revision. Attributes and version are written as etcd 3.6 does, which 3.5 can apply too.
//!
//! Decoding follows etcd's rule: bytes that do not parse as an `InternalRaftRequest` are a bare request of the v2 API.
//! This is unambiguous, because the method string of a v2 request is never valid in that field of an
//! `InternalRaftRequest`.

use bytes::Bytes;
use prost::{Message as _, encoding::DecodeContext};
use serde::Deserialize;

use super::{auth, etcdserverpb as pb, internalpb, kv, nested};
use crate::{
    error::Fault,
    protobuf::{Field, find_bytes, take_field},
    state::{Alarm, AlarmAction, AlarmKind, Command, Request},
    types::{LeaseId, NodeId, Revision},
    v2,
};

/// The number of the field `header` in an `InternalRaftRequest`.
const HEADER_FIELD: u64 = 100;

const MEMBERS_PREFIX: &str = "/0/members/";
const ATTRIBUTES_SUFFIX: &str = "/attributes";
const VERSION_PATH: &str = "/0/version";
/// The path prefixes under which the v2 API keeps its keys, and its users and roles. Writes there don't affect the v3
/// state.
const V2_PREFIXES: [&str; 2] = [v2::KEYS, v2::AUTH];

/// Encodes a request as the payload of a log entry, in etcd's `InternalRaftRequest` format.
pub fn encode(request: &Request) -> Bytes {
    let mut wire = internalpb::InternalRaftRequest {
        header: Some(internalpb::RequestHeader {
            id: request.id,
            username: request.user.clone(),
            auth_revision: request.auth_revision,
        }),
        ..Default::default()
    };
    match &request.command {
        Command::Range(range) => wire.range = Some(kv::range_to_wire(range)),
        Command::Put(put) => wire.put = Some(kv::put_to_wire(put)),
        Command::Delete(delete) => wire.delete_range = Some(kv::delete_to_wire(delete)),
        Command::Txn(txn) => wire.txn = Some(kv::txn_to_wire(txn)),
        Command::Compact { revision } => {
            wire.compaction = Some(pb::CompactionRequest { revision: revision.0, physical: false });
        }
        Command::LeaseGrant { id, ttl } => {
            wire.lease_grant = Some(pb::LeaseGrantRequest { ttl: *ttl, id: id.0 });
        }
        Command::LeaseRevoke { id } => wire.lease_revoke = Some(pb::LeaseRevokeRequest { id: id.0 }),
        Command::LeaseCheckpoint(checkpoints) => {
            let checkpoints = checkpoints
                .iter()
                .map(|(id, remaining)| internalpb::LeaseCheckpoint { id: id.0, remaining_ttl: *remaining })
                .collect();
            wire.lease_checkpoint = Some(internalpb::LeaseCheckpointRequest { checkpoints });
        }
        Command::Alarm { action, alarm } => wire.alarm = Some(alarm_to_wire(*action, *alarm)),
        Command::SetClusterVersion(version) => {
            wire.cluster_version_set = Some(internalpb::ClusterVersionSetRequest { ver: version.clone() });
        }
        Command::SetMemberAttributes { id, name, client_urls } => {
            wire.cluster_member_attr_set = Some(internalpb::ClusterMemberAttrSetRequest {
                member_id: id.0,
                member_attributes: Some(internalpb::Attributes {
                    name: name.clone(),
                    client_urls: client_urls.clone(),
                }),
            });
        }
        Command::SetDowngrade { enabled, version } => {
            wire.downgrade_info_set =
                Some(internalpb::DowngradeInfoSetRequest { enabled: *enabled, ver: version.clone() });
        }
        Command::Auth(action) => auth::to_wire(action, &mut wire),
        // Encode a v2 `SYNC` without a time, which expires no keys.
        Command::Nothing => {
            let sync =
                internalpb::LegacyRequest { id: request.id, method: "SYNC".into(), ..Default::default() };
            wire.v2 = Some(sync);
        }
    }
    wire.encode_to_vec().into()
}

/// Returns the client's encoded gRPC request within the log payload of a key or lease write, where it is the first
/// field. Returns empty bytes if there is no such field.
pub(crate) fn message(payload: &Bytes) -> Bytes {
    match take_field(&mut &payload[..]) {
        Some((_, Field::Bytes(message))) => payload.slice_ref(message),
        _ => Bytes::new(),
    }
}

/// Extracts the request id from a payload that [`encode`] produced, without decoding the operation.
pub(crate) fn request_id(payload: &[u8]) -> Option<u64> {
    let header_bytes = find_bytes(payload, HEADER_FIELD)?;
    let header = internalpb::RequestHeader::decode(header_bytes).ok()?;
    Some(header.id)
}

/// Decodes the payload of a log entry. It is a fatal error if no known version of etcd writes such a payload, or if a
/// transaction has more than [`nested::TXN_LEVELS_MAX`] levels. An etcd with a high `--max-txn-ops` may have applied
/// that transaction, so it can't be skipped. No Kontiki member lets either into its log; see [`super::accept`].
pub fn decode(bytes: &Bytes) -> Result<Request, Fault> {
    let Ok(wire) = internalpb::InternalRaftRequest::decode(bytes.clone()) else {
        if let Some(request) = decode_deep_txn(bytes) {
            return request;
        }
        return decode_legacy_request(decode_bare_v2(bytes)?);
    };

    let header = wire.header.clone().unwrap_or_default();
    let id = if wire.id != 0 { wire.id } else { header.id };
    if let Some(legacy) = wire.v2 {
        let request = decode_legacy_request(legacy)?;
        return Ok(Request { user: header.username, auth_revision: header.auth_revision, ..request });
    }
    let Some(command) = decode_operation(wire) else {
        return Err(Fault::corrupt(no_operation_message(bytes)));
    };
    Ok(Request { id, user: header.username, auth_revision: header.auth_revision, command })
}

/// Decodes a v2 request that is not wrapped in an `InternalRaftRequest`.
fn decode_bare_v2(bytes: &Bytes) -> Result<internalpb::LegacyRequest, Fault> {
    let error = match internalpb::LegacyRequest::decode(bytes.clone()) {
        Ok(legacy) => return Ok(legacy),
        Err(error) => error,
    };
    if let Some(legacy) = decode_lossy_v2(bytes) {
        return Ok(legacy);
    }
    Err(Fault::corrupt(format!("failed to decode a request of {} bytes: {error}", bytes.len())))
}

/// Decodes a v2 request whose key or value is not valid UTF-8, replacing the invalid bytes. Returns `None` if the bytes
/// are not a v2 request.
fn decode_lossy_v2(bytes: &Bytes) -> Option<internalpb::LegacyRequest> {
    let v2::Entry { id, request, .. } = v2::Entry::decode(bytes)?;
    let v2::Request { method, path, value: val, .. } = request;
    Some(internalpb::LegacyRequest { id, method: method.name().into(), path, val })
}

/// Decodes a log entry whose transaction is nested beyond prost's recursion limit, level by level. Returns `None` if
/// the bytes are not a transaction request.
fn decode_deep_txn(bytes: &Bytes) -> Option<Result<Request, Fault>> {
    let wire = internalpb::DeepRequest::decode(bytes.clone()).ok()?;
    // A bare request of the v2 API has its method in this field.
    if wire.v2.is_some() {
        return None;
    }
    let txn = wire.txn?;
    let internalpb::RequestHeader { id, username: user, auth_revision } = wire.header.unwrap_or_default();
    let id = if wire.id != 0 { wire.id } else { id };
    match nested::decode_txn(txn) {
        Ok(txn) => Some(Ok(Request { id, user, auth_revision, command: Command::Txn(kv::txn(txn)) })),
        Err(error @ nested::TxnError::TooDeep) => Some(Err(Fault::corrupt(error.to_string()))),
        Err(nested::TxnError::Malformed(_)) => None,
    }
}

/// Converts the operation in an `InternalRaftRequest` to a command. Returns `None` if it has no known operation.
fn decode_operation(wire: internalpb::InternalRaftRequest) -> Option<Command> {
    if let Some(range) = wire.range {
        Some(Command::Range(kv::range(range)))
    } else if let Some(put) = wire.put {
        Some(Command::Put(kv::put(put)))
    } else if let Some(delete) = wire.delete_range {
        Some(Command::Delete(kv::delete(delete)))
    } else if let Some(txn) = wire.txn {
        Some(Command::Txn(kv::txn(txn)))
    } else if let Some(compaction) = wire.compaction {
        Some(Command::Compact { revision: Revision(compaction.revision) })
    } else if let Some(grant) = wire.lease_grant {
        Some(Command::LeaseGrant { id: LeaseId(grant.id), ttl: grant.ttl })
    } else if let Some(revoke) = wire.lease_revoke {
        Some(Command::LeaseRevoke { id: LeaseId(revoke.id) })
    } else if let Some(request) = wire.lease_checkpoint {
        let checkpoints = request
            .checkpoints
            .into_iter()
            .map(|checkpoint| (LeaseId(checkpoint.id), checkpoint.remaining_ttl))
            .collect();
        Some(Command::LeaseCheckpoint(checkpoints))
    } else if let Some(alarm) = wire.alarm {
        Some(alarm_from_wire(&alarm).unwrap_or(Command::Nothing))
    } else if let Some(set) = wire.cluster_version_set {
        Some(Command::SetClusterVersion(set.ver))
    } else if let Some(set) = wire.cluster_member_attr_set {
        let attributes = set.member_attributes.unwrap_or_default();
        Some(Command::SetMemberAttributes {
            id: NodeId(set.member_id),
            name: attributes.name,
            client_urls: attributes.client_urls,
        })
    } else if let Some(set) = wire.downgrade_info_set {
        Some(Command::SetDowngrade { enabled: set.enabled, version: set.ver })
    } else {
        auth::from_wire(wire).map(Command::Auth)
    }
}

/// Builds the error message for a log entry without a known operation, listing the numbers of its unrecognized fields.
fn no_operation_message(bytes: &Bytes) -> String {
    let mut buf = bytes.clone();
    let mut fields = Vec::new();
    while !buf.is_empty() {
        let Ok((tag, wire)) = prost::encoding::decode_key(&mut buf) else { break };
        if prost::encoding::skip_field(wire, tag, &mut buf, DecodeContext::default()).is_err() {
            break;
        }
        // These two fields are the request's id and its header.
        if tag != 1 && u64::from(tag) != HEADER_FIELD {
            fields.push(tag.to_string());
        }
    }

    if fields.is_empty() {
        return "request has no operation".into();
    }
    format!(
        "request has an operation (field {}) unknown to this version; run a version that supports it",
        fields.join(", ")
    )
}

fn alarm_to_wire(action: AlarmAction, alarm: Alarm) -> pb::AlarmRequest {
    let action = match action {
        AlarmAction::Get => pb::alarm_request::AlarmAction::Get,
        AlarmAction::Activate => pb::alarm_request::AlarmAction::Activate,
        AlarmAction::Deactivate => pb::alarm_request::AlarmAction::Deactivate,
    };
    let kind = match alarm.kind {
        AlarmKind::None => pb::AlarmType::None,
        AlarmKind::NoSpace => pb::AlarmType::Nospace,
        AlarmKind::Corrupt => pb::AlarmType::Corrupt,
    };
    pb::AlarmRequest { action: action.into(), member_id: alarm.member.0, alarm: kind.into() }
}

/// Converts an alarm request to a command, or returns `None` if its action or alarm type is unknown. etcd commits any
/// number that a client sends, and unknown ones never affect which requests it applies.
fn alarm_from_wire(wire: &pb::AlarmRequest) -> Option<Command> {
    let action = match pb::alarm_request::AlarmAction::try_from(wire.action).ok()? {
        pb::alarm_request::AlarmAction::Get => AlarmAction::Get,
        pb::alarm_request::AlarmAction::Activate => AlarmAction::Activate,
        pb::alarm_request::AlarmAction::Deactivate => AlarmAction::Deactivate,
    };
    let kind = match pb::AlarmType::try_from(wire.alarm).ok()? {
        pb::AlarmType::None => AlarmKind::None,
        pb::AlarmType::Nospace => AlarmKind::NoSpace,
        pb::AlarmType::Corrupt => AlarmKind::Corrupt,
    };
    Some(Command::Alarm { action, alarm: Alarm { member: NodeId(wire.member_id), kind } })
}

/// A member's name and client URLs, in the JSON that etcd 3.5 publishes as the value of a v2 request.
#[derive(Deserialize)]
struct AttributesJson {
    #[serde(default)]
    name: String,
    #[serde(rename = "clientURLs", default)]
    client_urls: Option<Vec<String>>,
}

/// Converts a v2 request from the log. etcd 3.5 uses such requests to set the cluster version and members' attributes,
/// which become v3 commands. Other valid v2 requests become `Command::Nothing`.
fn decode_legacy_request(legacy: internalpb::LegacyRequest) -> Result<Request, Fault> {
    let method = legacy.method.as_str();
    let path = legacy.path.as_str();
    let command = match method {
        "SYNC" | "QGET" | "GET" => Command::Nothing,
        "PUT" if path == VERSION_PATH => Command::SetClusterVersion(legacy.val),
        "PUT" if path.starts_with(MEMBERS_PREFIX) && path.ends_with(ATTRIBUTES_SUFFIX) => {
            decode_attributes(path, &legacy.val)?
        }
        "PUT" | "POST" | "DELETE" if V2_PREFIXES.iter().any(|prefix| path.starts_with(prefix)) => {
            Command::Nothing
        }
        _ => return Err(Fault::corrupt(format!("unknown v2 request {method:?} for {path:?}"))),
    };
    Ok(Request { id: legacy.id, user: String::new(), auth_revision: 0, command })
}

/// Parses the member id in the v2 path `/0/members/ID/attributes`.
fn member_in_path(path: &str) -> Option<NodeId> {
    let id = path.strip_prefix(MEMBERS_PREFIX)?.strip_suffix(ATTRIBUTES_SUFFIX)?;
    id.parse().ok()
}

/// Converts the v2 write of a member's attributes, `json`, at `path` to a command.
fn decode_attributes(path: &str, json: &str) -> Result<Command, Fault> {
    let Some(id) = member_in_path(path) else {
        return Err(Fault::corrupt(format!("v2 path {path:?} has no member ID")));
    };
    let attributes: AttributesJson = serde_json::from_str(json).map_err(|error| {
        Fault::corrupt(format!("failed to decode the attributes of member {id}: {error}"))
    })?;
    let client_urls = attributes.client_urls.unwrap_or_default();
    Ok(Command::SetMemberAttributes { id, name: attributes.name, client_urls })
}
