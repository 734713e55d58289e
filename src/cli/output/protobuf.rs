//! The printer for etcdctl's `protobuf` output format. It writes the protobuf encoding of a response, for other
//! programs to read.

use prost::Message;

use super::{Format, Printed, Printer, Reply, Unsupported};
use crate::wire::etcdserverpb as pb;

/// Prints the `protobuf` format.
pub struct Protobuf;

impl Printer for Protobuf {
    fn format(&self) -> Format {
        Format::Protobuf
    }

    fn print(&self, reply: &Reply) -> Result<Printed, Unsupported> {
        let bytes = match reply {
            Reply::Get { response, .. } => response.encode_to_vec(),
            Reply::Put(response) => response.encode_to_vec(),
            Reply::Del(response) => response.encode_to_vec(),
            Reply::Txn(response) => response.encode_to_vec(),
            Reply::Watch(response) => response.encode_to_vec(),
            // etcdctl's types for lease responses are not protobuf messages; only their headers are, so only those are
            // printed.
            Reply::Grant(response) => encode_header(&response.header),
            Reply::TimeToLive(response, _) => encode_header(&response.header),
            Reply::Leases(response) => encode_header(&response.header),
            Reply::KeepAlive(response) => encode_header(&response.header),
            Reply::MemberList(response) => response.encode_to_vec(),
            Reply::MemberAdd(response) => response.encode_to_vec(),
            Reply::MemberRemove(_, response) => response.encode_to_vec(),
            Reply::MemberUpdate(_, response) => response.encode_to_vec(),
            Reply::MemberPromote(_, response) => response.encode_to_vec(),
            Reply::Alarms(response) => response.encode_to_vec(),
            Reply::MoveLeader(_, _, response) => response.encode_to_vec(),
            Reply::Downgrade(_, response) => response.encode_to_vec(),
            // All of these responses have only a header, with the same field number, so any of their types will do.
            Reply::Changed(_, header) => pb::AuthRoleAddResponse { header: *header }.encode_to_vec(),
            Reply::AuthStatus(response) => response.encode_to_vec(),
            Reply::UserGet(_, response) => response.encode_to_vec(),
            Reply::UserList(response) => response.encode_to_vec(),
            Reply::RoleGet(_, response) => response.encode_to_vec(),
            Reply::RoleList(response) => response.encode_to_vec(),
            Reply::Revoke(_, response) => {
                return Err(revoke_unsupported(&response.header.unwrap_or_default()));
            }
            Reply::Status(_) | Reply::Health(_) | Reply::HashKv(_) => {
                return Err(Unsupported::format("protobuf"));
            }
        };
        Ok(bytes.into())
    }
}

fn encode_header(header: &Option<pb::ResponseHeader>) -> Vec<u8> {
    header.unwrap_or_default().encode_to_vec()
}

/// Returns the error that etcdctl prints for `lease revoke`, the one response that it fails to encode as protobuf.
fn revoke_unsupported(header: &pb::ResponseHeader) -> Unsupported {
    let pb::ResponseHeader { cluster_id, member_id, revision, raft_term } = header;
    let pairs = [
        ("cluster_id", i128::from(*cluster_id)),
        ("member_id", i128::from(*member_id)),
        ("revision", i128::from(*revision)),
        ("raft_term", i128::from(*raft_term)),
    ];
    let text: String = pairs
        .iter()
        .filter(|(_, value)| *value != 0)
        .map(|(name, value)| format!("{name}:{value} "))
        .collect();
    Unsupported(format!("marshal unsupported for type clientv3.LeaseRevokeResponse ({{{text} {{}} [] 0}})"))
}
