//! The requests of the contract tests. This module sends each request over gRPC, and renders the response as normalized
//! text that can be compared between Kontiki and etcd.

use std::fmt::Debug;

use kontiki::wire::etcdserverpb::{
    self as pb, ResponseHeader, cluster_client::ClusterClient, kv_client::KvClient,
    lease_client::LeaseClient, maintenance_client::MaintenanceClient, response_op::Response,
};
use support::wait::{HANG_TIMEOUT, until};
use tokio_stream::StreamExt;
use tonic::Status;

use super::{
    auth::{self, AuthRpc},
    lock::{self, Turns},
    server::Server,
};

/// The placeholder for the member's own id, both in requests and in normalized responses.
pub const SELF: u64 = u64::MAX;

/// The placeholder, in normalized responses, for a lease id that the server chose.
pub const PICKED: i64 = i64::MAX;

/// One step of a contract session, usually a single gRPC request.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant)]
pub enum Rpc {
    Range(pb::RangeRequest),
    Put(pb::PutRequest),
    Delete(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compact(pb::CompactionRequest),
    Grant(pb::LeaseGrantRequest),
    Revoke(i64),
    /// Sends a keep-alive for each of the lease ids, all on one stream.
    KeepAlive(Vec<i64>),
    TimeToLive(pb::LeaseTimeToLiveRequest),
    Leases,
    /// Waits until the key has been deleted by the expiry of its lease, then reads it.
    Expired(&'static str),
    Alarm(pb::AlarmRequest),
    Status,
    Defragment,
    Hash,
    HashKv(i64),
    Snapshot,
    MoveLeader(u64),
    Downgrade(pb::DowngradeRequest),
    MemberList(bool),
    MemberAdd(Vec<&'static str>),
    MemberRemove(u64),
    MemberUpdate(u64, Vec<&'static str>),
    MemberPromote(u64),
    Auth(AuthRpc),
    /// Authenticates with (user, password), and uses the token for all later requests. Only the token's format is
    /// compared.
    Login(&'static str, &'static str),
    /// Sets the auth token for all later requests. An empty string means no token.
    Token(&'static str),
    /// A request to the Lock or Election service.
    Turns(Turns),
    /// Makes two requests in sequence, as a single step.
    Both(Box<[Rpc; 2]>),
}

/// One request of a contract session, with a note for the failure report and an optional override of the expected
/// response.
#[derive(Clone, Debug)]
pub struct Call {
    pub rpc: Rpc,
    pub note: &'static str,
    /// The expected response, if Kontiki follows a later etcd that differs from 3.5.1. `None` expects the response of
    /// 3.5.1.
    pub newer: Option<&'static str>,
}

impl From<Rpc> for Call {
    fn from(rpc: Rpc) -> Self {
        Self { rpc, note: "", newer: None }
    }
}

impl Rpc {
    /// Returns this request as a `Call` with `note`, which describes the case in a failure report.
    pub fn note(self, note: &'static str) -> Call {
        Call { rpc: self, note, newer: None }
    }

    /// Returns this request as a `Call` that expects the response `newer` of a later etcd instead of that of 3.5.1.
    /// `note` describes the case in a failure report.
    pub fn newer(self, note: &'static str, newer: &'static str) -> Call {
        Call { rpc: self, note, newer: Some(newer) }
    }
}

/// Returns `text` unchanged if it is short. Otherwise returns its first 1,500 characters, with the length and checksum
/// of the whole text.
pub fn short(text: &str) -> String {
    const CHARS_MAX: usize = 1_500;
    match text.char_indices().nth(CHARS_MAX) {
        Some((at, _)) => {
            format!("{}… ({} bytes, {:08x})", &text[..at], text.len(), crc32c::crc32c(text.as_bytes()))
        }
        None => text.to_owned(),
    }
}

pub fn render<T: Debug>(answer: Result<T, Status>) -> String {
    match answer {
        Ok(answer) => format!("OK {answer:?}"),
        Err(status) => format!("ERR {:?} {:?}", status.code(), status.message()),
    }
}

/// Normalizes a response header: a non-zero cluster id or term becomes 1, and the member's own id becomes `SELF`. The
/// revision is kept.
pub fn normalize(server: &Server, header: &mut Option<ResponseHeader>) {
    if let Some(header) = header {
        header.cluster_id = u64::from(header.cluster_id != 0);
        header.member_id = own(server, header.member_id);
        header.raft_term = u64::from(header.raft_term != 0);
    }
}

fn own(server: &Server, id: u64) -> u64 {
    if id == server.member { SELF } else { id }
}

fn resolve_self(server: &Server, id: u64) -> u64 {
    if id == SELF { server.member } else { id }
}

fn normalize_members(server: &Server, members: &mut [pb::Member]) {
    for member in members {
        member.id = own(server, member.id);
        for url in member.peer_ur_ls.iter_mut().chain(&mut member.client_ur_ls) {
            *url = url.replace(&server.client_url, "CLIENT").replace(&server.peer_url, "PEER");
        }
    }
}

/// Normalizes the outer header of a transaction's response. The inner headers have no ids, so they are compared
/// unchanged.
fn normalize_txn(server: &Server, response: &mut pb::TxnResponse) {
    normalize(server, &mut response.header);
    for op in &response.responses {
        assert!(!matches!(op.response, Some(Response::ResponseTxn(ref txn)) if txn.header.is_none()));
    }
}

macro_rules! unary {
    ($server:ident, $client:ident, $method:ident, $request:expr, |$answer:ident| $normalize:expr) => {{
        let answer = $client::new($server.channel.clone())
            .max_decoding_message_size(64 << 20)
            .$method($server.request($request))
            .await
            .map(|answer| {
                let mut $answer = answer.into_inner();
                normalize($server, &mut $answer.header);
                $normalize;
                $answer
            });
        render(answer)
    }};
    ($server:ident, $client:ident, $method:ident, $request:expr) => {
        unary!($server, $client, $method, $request, |_answer| ())
    };
}

pub(crate) use unary;

/// Sends the request `rpc`, and returns its normalized response as text, or `no answer` after a timeout.
pub async fn run(server: &mut Server, rpc: &Rpc) -> String {
    match tokio::time::timeout(HANG_TIMEOUT, make(server, rpc)).await {
        Ok(answer) => answer,
        Err(_) => "no answer".to_owned(),
    }
}

async fn make(server: &mut Server, rpc: &Rpc) -> String {
    match rpc.clone() {
        Rpc::Range(request) => unary!(server, KvClient, range, request),
        Rpc::Put(request) => unary!(server, KvClient, put, request),
        Rpc::Delete(request) => unary!(server, KvClient, delete_range, request),
        Rpc::Txn(request) => unary!(server, KvClient, txn, request, |txn| normalize_txn(server, &mut txn)),
        Rpc::Compact(request) => unary!(server, KvClient, compact, request),
        Rpc::Grant(request) => {
            let picked = request.id == 0;
            unary!(server, LeaseClient, lease_grant, request, |lease| if picked && lease.id > 0 {
                lease.id = PICKED;
            })
        }
        Rpc::Revoke(id) => unary!(server, LeaseClient, lease_revoke, pb::LeaseRevokeRequest { id }),
        Rpc::KeepAlive(ids) => keep_alive(server, ids).await,
        Rpc::TimeToLive(request) => {
            // Some seconds may have passed on a busy machine.
            unary!(server, LeaseClient, lease_time_to_live, request, |lease| {
                if lease.granted_ttl > 0 && (1..=15).contains(&(lease.granted_ttl - lease.ttl)) {
                    lease.ttl = lease.granted_ttl - 1;
                }
            })
        }
        Rpc::Leases => {
            unary!(server, LeaseClient, lease_leases, pb::LeaseLeasesRequest {}, |leases| {
                for lease in &mut leases.leases {
                    // Only ids that the server chose are this large.
                    lease.id = if lease.id > 1 << 40 { PICKED } else { lease.id };
                }
            })
        }
        Rpc::Expired(key) => expired(server, key).await,
        Rpc::Alarm(mut request) => {
            request.member_id = resolve_self(server, request.member_id);
            unary!(server, MaintenanceClient, alarm, request, |alarms| {
                for alarm in &mut alarms.alarms {
                    alarm.member_id = own(server, alarm.member_id);
                }
                alarms.alarms.sort_by_key(|alarm| (alarm.member_id, alarm.alarm));
            })
        }
        Rpc::Status => unary!(server, MaintenanceClient, status, pb::StatusRequest {}, |status| {
            status.leader = own(server, status.leader);
            status.version = status.version.split('.').next().unwrap_or_default().to_owned();
            status.db_size = i64::from(status.db_size > 0);
            status.db_size_in_use = i64::from(status.db_size_in_use > 0);
            // The recordings are of etcd 3.5, which lacks these.
            (status.storage_version, status.db_size_quota, status.downgrade_info) = Default::default();
            status.raft_term = u64::from(status.raft_term > 0);
            let applied = status.raft_applied_index == status.raft_index;
            (status.raft_index, status.raft_applied_index) = (0, u64::from(applied));
            for error in &mut status.errors {
                *error = error.replace(&server.member.to_string(), "SELF");
            }
            // The server orders the alarms by a hash of their member ids.
            status.errors.sort();
        }),
        Rpc::Defragment => unary!(server, MaintenanceClient, defragment, pb::DefragmentRequest {}),
        Rpc::Hash => unary!(server, MaintenanceClient, hash, pb::HashRequest {}, |hash| hash.hash = 0),
        Rpc::HashKv(revision) => {
            unary!(server, MaintenanceClient, hash_kv, pb::HashKvRequest { revision }, |hash| {
                // etcd 3.6 added this field.
                hash.hash_revision = 0;
            })
        }
        Rpc::Snapshot => snapshot(server).await,
        Rpc::MoveLeader(target_id) => {
            let request = pb::MoveLeaderRequest { target_id: resolve_self(server, target_id) };
            unary!(server, MaintenanceClient, move_leader, request)
        }
        Rpc::Downgrade(request) => unary!(server, MaintenanceClient, downgrade, request),
        Rpc::MemberList(_)
        | Rpc::MemberAdd(_)
        | Rpc::MemberRemove(_)
        | Rpc::MemberUpdate(..)
        | Rpc::MemberPromote(_) => members(server, rpc).await,
        Rpc::Login(name, password) => auth::login(server, name, password).await,
        Rpc::Token(token) => {
            server.token = token.to_owned();
            String::new()
        }
        Rpc::Auth(rpc) => auth::run(server, rpc).await,
        Rpc::Turns(rpc) => Box::pin(lock::run(server, rpc)).await,
        Rpc::Both(rpcs) => {
            let [first, second] = &*rpcs;
            let first = Box::pin(make(server, first)).await;
            format!("{first}; {}", Box::pin(make(server, second)).await)
        }
    }
}

fn owned(urls: Vec<&'static str>) -> Vec<String> {
    urls.into_iter().map(str::to_owned).collect()
}

async fn members(server: &mut Server, rpc: &Rpc) -> String {
    macro_rules! members {
        ($method:ident, $request:expr) => {
            unary!(server, ClusterClient, $method, $request, |answer| normalize_members(
                server,
                &mut answer.members
            ))
        };
    }
    // etcd 3.5.1 drops a membership change that immediately follows another. A linearizable read lets it finish the
    // first.
    let barrier = server.request(pb::MemberListRequest { linearizable: true });
    let _ = ClusterClient::new(server.channel.clone()).member_list(barrier).await;
    match rpc.clone() {
        Rpc::MemberList(linearizable) => members!(member_list, pb::MemberListRequest { linearizable }),
        Rpc::MemberAdd(urls) => {
            members!(member_add, pb::MemberAddRequest { peer_ur_ls: owned(urls), is_learner: false })
        }
        Rpc::MemberRemove(id) => {
            members!(member_remove, pb::MemberRemoveRequest { id: resolve_self(server, id) })
        }
        Rpc::MemberUpdate(id, urls) => {
            let request = pb::MemberUpdateRequest { id: resolve_self(server, id), peer_ur_ls: owned(urls) };
            members!(member_update, request)
        }
        Rpc::MemberPromote(id) => {
            members!(member_promote, pb::MemberPromoteRequest { id: resolve_self(server, id) })
        }
        other => unreachable!("{other:?} is not about members"),
    }
}

async fn keep_alive(server: &mut Server, ids: Vec<i64>) -> String {
    let requests = ids.into_iter().map(|id| pb::LeaseKeepAliveRequest { id });
    let stream = LeaseClient::new(server.channel.clone())
        .lease_keep_alive(server.request(tokio_stream::iter(requests.collect::<Vec<_>>())))
        .await;
    let mut stream = match stream {
        Ok(stream) => stream.into_inner(),
        Err(status) => return render::<()>(Err(status)),
    };
    let mut answers = Vec::new();
    while let Some(answer) = stream.next().await {
        answers.push(render(answer.map(|mut answer| {
            normalize(server, &mut answer.header);
            answer
        })));
    }
    answers.join("; ")
}

async fn expired(server: &mut Server, key: &str) -> String {
    let request = pb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
    let mut client = KvClient::new(server.channel.clone());
    let gone = async || !client.range(request.clone()).await.is_ok_and(|found| found.get_ref().count > 0);
    until("the key does not expire", gone).await;
    unary!(server, KvClient, range, request)
}

/// Downloads a snapshot, and describes its framing: whether the chunks have equal sizes, `remaining_bytes` counts down,
/// and the final hash is correct.
async fn snapshot(server: &mut Server) -> String {
    use sha2::{Digest, Sha256};
    let client = MaintenanceClient::new(server.channel.clone());
    let mut stream = match client
        .max_decoding_message_size(64 << 20)
        .snapshot(server.request(pb::SnapshotRequest {}))
        .await
    {
        Ok(stream) => stream.into_inner(),
        Err(status) => return render::<()>(Err(status)),
    };
    let mut messages = Vec::new();
    while let Some(message) = stream.next().await {
        match message {
            Ok(message) => messages.push(message),
            Err(status) => return render::<()>(Err(status)),
        }
    }
    let Some((hash, blobs)) = messages.split_last() else {
        return "no message".to_owned();
    };
    let mut sha = Sha256::new();
    let mut left: u64 = blobs.iter().map(|m| m.blob.len() as u64).sum();
    let mut sound = true;
    for (i, message) in blobs.iter().enumerate() {
        left -= message.blob.len() as u64;
        sha.update(&message.blob);
        sound &= message.remaining_bytes == left;
        sound &= message.blob.len() == 32_768 || i + 1 == blobs.len();
    }
    let magic = blobs.first().and_then(|m| m.blob.get(16..20).map(<[u8]>::to_vec));
    let headers = messages.iter().any(|m| m.header.is_some());
    let hash = hash.blob.as_ref() == sha.finalize().as_slice();
    format!("OK sound {sound} hash {hash} headers {headers} bbolt magic {magic:x?}")
}
