//! The requests of the contract tests. This module sends each request over gRPC, and renders the response as normalized
//! text that can be compared between Kontiki and etcd.

use std::fmt::Debug;

use kontiki::wire::etcdserverpb::{
    self as pb, ResponseHeader, cluster_client::ClusterClient, kv_client::KvClient,
    lease_client::LeaseClient, maintenance_client::MaintenanceClient, response_op::Response,
};
use support::wait::{PATIENCE, until};
use tokio_stream::StreamExt;
use tonic::Status;

use super::{
    auth::{self, AuthAsk},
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
pub enum Ask {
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
    Auth(AuthAsk),
    /// Authenticates with (user, password), and uses the token for all later requests. Only the token's format is
    /// compared.
    Login(&'static str, &'static str),
    /// Sets the auth token for all later requests. An empty string means no token.
    Token(&'static str),
    /// A request to the Lock or Election service.
    Turns(Turns),
    /// Makes two requests in sequence, as a single step.
    Both(Box<[Ask; 2]>),
}

/// One request of a contract session, with a note for the failure report and an optional override of the expected
/// response.
#[derive(Clone, Debug)]
pub struct Call {
    pub ask: Ask,
    pub note: &'static str,
    /// The expected response, if Kontiki follows a later etcd that differs from 3.5.1. `None` expects the response of
    /// 3.5.1.
    pub late: Option<&'static str>,
}

impl From<Ask> for Call {
    fn from(ask: Ask) -> Self {
        Self { ask, note: "", late: None }
    }
}

impl Ask {
    /// Returns this request as a `Call` with `note`, which describes the case in a failure report.
    pub fn note(self, note: &'static str) -> Call {
        Call { ask: self, note, late: None }
    }

    /// Returns this request as a `Call` that expects the response `late` of a later etcd instead of that of 3.5.1.
    /// `note` describes the case in a failure report.
    pub fn late(self, note: &'static str, late: &'static str) -> Call {
        Call { ask: self, note, late: Some(late) }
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

pub fn told<T: Debug>(answer: Result<T, Status>) -> String {
    match answer {
        Ok(answer) => format!("OK {answer:?}"),
        Err(status) => format!("ERR {:?} {:?}", status.code(), status.message()),
    }
}

/// Normalizes a response header: a non-zero cluster id or term becomes 1, and the member's own id becomes `SELF`. The
/// revision is kept.
pub fn plain(server: &Server, header: &mut Option<ResponseHeader>) {
    if let Some(header) = header {
        header.cluster_id = u64::from(header.cluster_id != 0);
        header.member_id = own(server, header.member_id);
        header.raft_term = u64::from(header.raft_term != 0);
    }
}

fn own(server: &Server, id: u64) -> u64 {
    if id == server.member { SELF } else { id }
}

fn asked(server: &Server, id: u64) -> u64 {
    if id == SELF { server.member } else { id }
}

fn plain_members(server: &Server, members: &mut [pb::Member]) {
    for member in members {
        member.id = own(server, member.id);
        for url in member.peer_ur_ls.iter_mut().chain(&mut member.client_ur_ls) {
            *url = url.replace(&server.client_url, "CLIENT").replace(&server.peer_url, "PEER");
        }
    }
}

/// Normalizes the outer header of a transaction's response. The inner headers have no ids, so they are compared
/// unchanged.
fn plain_txn(server: &Server, response: &mut pb::TxnResponse) {
    plain(server, &mut response.header);
    for op in &response.responses {
        assert!(!matches!(op.response, Some(Response::ResponseTxn(ref txn)) if txn.header.is_none()));
    }
}

macro_rules! unary {
    ($server:ident, $client:ident, $method:ident, $request:expr, |$answer:ident| $plain:expr) => {{
        let answer = $client::new($server.channel.clone())
            .max_decoding_message_size(64 << 20)
            .$method($server.request($request))
            .await
            .map(|answer| {
                let mut $answer = answer.into_inner();
                plain($server, &mut $answer.header);
                $plain;
                $answer
            });
        told(answer)
    }};
    ($server:ident, $client:ident, $method:ident, $request:expr) => {
        unary!($server, $client, $method, $request, |_answer| ())
    };
}

pub(crate) use unary;

/// Sends the request `ask`, and returns its normalized response as text, or `no answer` after a timeout.
pub async fn run(server: &mut Server, ask: &Ask) -> String {
    match tokio::time::timeout(PATIENCE, make(server, ask)).await {
        Ok(answer) => answer,
        Err(_) => "no answer".to_owned(),
    }
}

async fn make(server: &mut Server, ask: &Ask) -> String {
    match ask.clone() {
        Ask::Range(request) => unary!(server, KvClient, range, request),
        Ask::Put(request) => unary!(server, KvClient, put, request),
        Ask::Delete(request) => unary!(server, KvClient, delete_range, request),
        Ask::Txn(request) => unary!(server, KvClient, txn, request, |txn| plain_txn(server, &mut txn)),
        Ask::Compact(request) => unary!(server, KvClient, compact, request),
        Ask::Grant(request) => {
            let picked = request.id == 0;
            unary!(server, LeaseClient, lease_grant, request, |lease| if picked && lease.id > 0 {
                lease.id = PICKED;
            })
        }
        Ask::Revoke(id) => unary!(server, LeaseClient, lease_revoke, pb::LeaseRevokeRequest { id }),
        Ask::KeepAlive(ids) => keep_alive(server, ids).await,
        Ask::TimeToLive(request) => {
            // Some seconds may have passed on a busy machine.
            unary!(server, LeaseClient, lease_time_to_live, request, |lease| {
                if lease.granted_ttl > 0 && (1..=15).contains(&(lease.granted_ttl - lease.ttl)) {
                    lease.ttl = lease.granted_ttl - 1;
                }
            })
        }
        Ask::Leases => {
            unary!(server, LeaseClient, lease_leases, pb::LeaseLeasesRequest {}, |leases| {
                for lease in &mut leases.leases {
                    // Only ids that the server chose are this large.
                    lease.id = if lease.id > 1 << 40 { PICKED } else { lease.id };
                }
            })
        }
        Ask::Expired(key) => expired(server, key).await,
        Ask::Alarm(mut request) => {
            request.member_id = asked(server, request.member_id);
            unary!(server, MaintenanceClient, alarm, request, |alarms| {
                for alarm in &mut alarms.alarms {
                    alarm.member_id = own(server, alarm.member_id);
                }
                alarms.alarms.sort_by_key(|alarm| (alarm.member_id, alarm.alarm));
            })
        }
        Ask::Status => unary!(server, MaintenanceClient, status, pb::StatusRequest {}, |status| {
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
        Ask::Defragment => unary!(server, MaintenanceClient, defragment, pb::DefragmentRequest {}),
        Ask::Hash => unary!(server, MaintenanceClient, hash, pb::HashRequest {}, |hash| hash.hash = 0),
        Ask::HashKv(revision) => {
            unary!(server, MaintenanceClient, hash_kv, pb::HashKvRequest { revision }, |hash| {
                // etcd 3.6 added this field.
                hash.hash_revision = 0;
            })
        }
        Ask::Snapshot => snapshot(server).await,
        Ask::MoveLeader(target_id) => {
            let request = pb::MoveLeaderRequest { target_id: asked(server, target_id) };
            unary!(server, MaintenanceClient, move_leader, request)
        }
        Ask::Downgrade(request) => unary!(server, MaintenanceClient, downgrade, request),
        Ask::MemberList(_)
        | Ask::MemberAdd(_)
        | Ask::MemberRemove(_)
        | Ask::MemberUpdate(..)
        | Ask::MemberPromote(_) => members(server, ask).await,
        Ask::Login(name, password) => auth::login(server, name, password).await,
        Ask::Token(token) => {
            server.token = token.to_owned();
            String::new()
        }
        Ask::Auth(ask) => auth::run(server, ask).await,
        Ask::Turns(ask) => Box::pin(lock::run(server, ask)).await,
        Ask::Both(asks) => {
            let [first, second] = &*asks;
            let first = Box::pin(make(server, first)).await;
            format!("{first}; {}", Box::pin(make(server, second)).await)
        }
    }
}

fn owned(urls: Vec<&'static str>) -> Vec<String> {
    urls.into_iter().map(str::to_owned).collect()
}

async fn members(server: &mut Server, ask: &Ask) -> String {
    macro_rules! members {
        ($method:ident, $request:expr) => {
            unary!(server, ClusterClient, $method, $request, |answer| plain_members(
                server,
                &mut answer.members
            ))
        };
    }
    // etcd 3.5.1 drops a membership change that immediately follows another. A linearizable read lets it finish the
    // first.
    let barrier = server.request(pb::MemberListRequest { linearizable: true });
    let _ = ClusterClient::new(server.channel.clone()).member_list(barrier).await;
    match ask.clone() {
        Ask::MemberList(linearizable) => members!(member_list, pb::MemberListRequest { linearizable }),
        Ask::MemberAdd(urls) => {
            members!(member_add, pb::MemberAddRequest { peer_ur_ls: owned(urls), is_learner: false })
        }
        Ask::MemberRemove(id) => {
            members!(member_remove, pb::MemberRemoveRequest { id: asked(server, id) })
        }
        Ask::MemberUpdate(id, urls) => {
            let request = pb::MemberUpdateRequest { id: asked(server, id), peer_ur_ls: owned(urls) };
            members!(member_update, request)
        }
        Ask::MemberPromote(id) => {
            members!(member_promote, pb::MemberPromoteRequest { id: asked(server, id) })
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
        Err(status) => return told::<()>(Err(status)),
    };
    let mut answers = Vec::new();
    while let Some(answer) = stream.next().await {
        answers.push(told(answer.map(|mut answer| {
            plain(server, &mut answer.header);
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
        Err(status) => return told::<()>(Err(status)),
    };
    let mut messages = Vec::new();
    while let Some(message) = stream.next().await {
        match message {
            Ok(message) => messages.push(message),
            Err(status) => return told::<()>(Err(status)),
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
