//! The handlers of etcd's `Maintenance` gRPC service: alarms, status, defragmentation, hashes, snapshots (backups),
//! leadership transfer and downgrades.

use std::fmt::Write;

use async_stream::stream;
use bytes::{Bytes, BytesMut};
use futures_util::{
    Stream,
    stream::{BoxStream, StreamExt},
};
use tonic::Status;

use super::{
    SnapshotBody, Stage,
    budget::Reserved,
    client::{Client, OnLearner},
    convert, error,
    stream_end::wait_for_close_reason,
    version::{TOO_OLD, Version},
};
use crate::{
    auth::Need,
    error::Refusal,
    state::{Alarm, AlarmAction, AlarmKind, Command, Reply},
    storage::Sha256,
    types::{NodeId, Revision},
    wire::etcdserverpb::{self as pb, AlarmType, alarm_request, downgrade_request::DowngradeAction},
};

/// The storage version that `Status` reports: the etcd version whose schema the backend and backups use.
const STORAGE_VERSION: &str = "3.5.0";

/// How many bytes of a backup each `SnapshotResponse` message carries.
const BLOB_BYTES: usize = 32 * 1024;

pub(super) async fn alarm(client: Client, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    let pb::AlarmRequest { action, member_id, alarm } = request;
    let only_lists = action == alarm_request::AlarmAction::Get as i32;
    client.authorize(&[if only_lists { Need::User } else { Need::Root }]).await?;

    let kind = match AlarmType::try_from(alarm) {
        Ok(AlarmType::None) => AlarmKind::None,
        Ok(AlarmType::Nospace) => AlarmKind::NoSpace,
        Ok(AlarmType::Corrupt) => AlarmKind::Corrupt,
        Err(_) => return Err(Refusal::UnknownMethod.into()),
    };
    // An unknown action crashes etcd 3.5. Kontiki rejects it.
    let action = match alarm_request::AlarmAction::try_from(action) {
        Ok(alarm_request::AlarmAction::Get) => AlarmAction::Get,
        Ok(alarm_request::AlarmAction::Activate) => AlarmAction::Activate,
        Ok(alarm_request::AlarmAction::Deactivate) => AlarmAction::Deactivate,
        Err(_) => return Err(Refusal::UnknownMethod.into()),
    };

    let alarm = Alarm { member: NodeId(member_id), kind };
    let (reply, header) = client.propose(Command::Alarm { action, alarm }).await?;
    let Reply::Alarms(alarms) = reply else { return Err(error::internal(error::OTHER_REPLY)) };
    let alarms = alarms
        .into_iter()
        .map(|alarm| pb::AlarmMember { member_id: alarm.member.0, alarm: wire_kind(alarm.kind) as i32 })
        .collect();
    Ok(pb::AlarmResponse { header: Some(convert::response_header(header)), alarms })
}

pub(super) async fn status(client: Client, _: pb::StatusRequest) -> Result<pb::StatusResponse, Status> {
    client.admit(OnLearner::Serve)?;
    client.authorize(&[Need::User]).await?;
    let status = client.member().status();
    let downgrade = client.member().downgrade_target();
    Ok(pb::StatusResponse {
        header: Some(convert::response_header(client.header())),
        version: client.member().reported_version().as_str().to_owned(),
        db_size: i64::try_from(status.db_size).unwrap_or(i64::MAX),
        leader: status.leader.unwrap_or_default().0,
        raft_index: status.committed.0,
        raft_term: status.term.0,
        raft_applied_index: status.applied.0,
        errors: status_errors(&status),
        db_size_in_use: i64::try_from(status.db_size_in_use).unwrap_or(i64::MAX),
        is_learner: status.learner,
        storage_version: STORAGE_VERSION.to_owned(),
        // A negative `--quota-backend-bytes` turns the quota off. The limit is then `u64::MAX`, reported as -1.
        db_size_quota: i64::try_from(client.member().limits().quota_bytes_max).unwrap_or(-1),
        downgrade_info: Some(pb::DowngradeInfo {
            enabled: downgrade.is_some(),
            target_version: downgrade.unwrap_or_default(),
        }),
    })
}

pub(super) async fn defragment(
    client: Client,
    _: pb::DefragmentRequest,
) -> Result<pb::DefragmentResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    client.authorize(&[Need::Root]).await?;
    client.time_stage(Stage::Apply, client.member().defragment()).await?;
    Ok(pb::DefragmentResponse { header: None })
}

pub(super) async fn hash(client: Client, _: pb::HashRequest) -> Result<pb::HashResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    client.authorize(&[Need::Root]).await?;
    let header = Some(convert::response_header(client.header()));
    let hash = client.time_stage(Stage::Read, client.member().hash(client.connection().clone())).await?;
    Ok(pb::HashResponse { header, hash })
}

pub(super) async fn hash_kv(
    client: Client,
    request: pb::HashKvRequest,
) -> Result<pb::HashKvResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    client.authorize(&[Need::Root]).await?;
    let revision = Revision(request.revision);
    let hash = client
        .time_stage(Stage::Read, client.member().hash_kv(revision, client.connection().clone()))
        .await?;
    Ok(pb::HashKvResponse {
        header: convert::header_at_revision(client.header(), hash.current),
        hash: hash.hash,
        compact_revision: hash.compacted.0,
        hash_revision: hash.revision.0,
    })
}

pub(super) async fn snapshot(
    client: Client,
    _: pb::SnapshotRequest,
) -> Result<BoxStream<'static, Result<Reserved<pb::SnapshotResponse>, Status>>, Status> {
    client.admit(OnLearner::Serve)?;
    client.authorize(&[Need::Root]).await?;
    let is_relayed = None;
    let closing = wait_for_close_reason(&client, is_relayed);
    let body = client.time_stage(Stage::Read, client.member().snapshot()).await?;
    let responses = blob_stream(body).take_until(closing).map(|blob| {
        let reservation = None;
        Ok((blob?, reservation))
    });
    Ok(responses.boxed())
}

pub(super) async fn move_leader(
    client: Client,
    request: pb::MoveLeaderRequest,
) -> Result<pb::MoveLeaderResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    client.authorize(&[Need::Root]).await?;
    if client.member().status().leader != Some(client.header().member) {
        return Err(Refusal::NotLeader.into());
    }
    client.time_stage(Stage::Commit, client.member().move_leader(NodeId(request.target_id))).await?;
    Ok(pb::MoveLeaderResponse { header: None })
}

pub(super) async fn downgrade(
    client: Client,
    request: pb::DowngradeRequest,
) -> Result<pb::DowngradeResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    client.authorize(&[Need::Root]).await?;
    let pb::DowngradeRequest { action, version } = request;
    let command = match DowngradeAction::try_from(action) {
        Ok(DowngradeAction::Validate) => {
            validate_downgrade_target(&client, &version).await?;
            None
        }
        Ok(DowngradeAction::Enable) => {
            let version = validate_downgrade_target(&client, &version).await?.to_string();
            Some(Command::SetDowngrade { enabled: true, version })
        }
        Ok(DowngradeAction::Cancel) => {
            client.read_barrier().await?;
            if client.member().downgrade_target().is_none() {
                return Err(Refusal::NoDowngrade.into());
            }
            Some(Command::SetDowngrade { enabled: false, version: String::new() })
        }
        Err(_) => return Err(Refusal::UnknownMethod.into()),
    };

    let header = match command {
        Some(command) => {
            let (_, header) = client.propose(command).await?;
            header
        }
        None => client.header(),
    };
    let version = cluster_version(&client)?.major_minor();
    Ok(pb::DowngradeResponse { header: Some(convert::response_header(header)), version })
}

/// Parses and validates the target version of a downgrade. It must be one minor version below the cluster's version,
/// and no other downgrade may be in progress.
async fn validate_downgrade_target(client: &Client, target: &str) -> Result<Version, Status> {
    client.read_barrier().await?;
    let target = Version::of_target(target).ok_or(Refusal::WrongDowngradeFormat)?;
    if Some(target) != cluster_version(client)?.one_minor_down() {
        return Err(Refusal::InvalidDowngradeTarget.into());
    }
    if client.member().downgrade_target().is_some() {
        return Err(Refusal::DowngradeInProgress.into());
    }
    if target < Version::OLDEST {
        return Err(Status::failed_precondition(format!("etcdserver: {TOO_OLD}")));
    }
    Ok(target)
}

fn cluster_version(client: &Client) -> Result<Version, Refusal> {
    let version = client.member().status().cluster_version;
    version.as_deref().and_then(Version::of_target).ok_or(Refusal::ClusterVersionUnavailable)
}

fn wire_kind(kind: AlarmKind) -> AlarmType {
    match kind {
        AlarmKind::None => AlarmType::None,
        AlarmKind::NoSpace => AlarmType::Nospace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    }
}

/// Builds the `errors` field of a `StatusResponse`: one string for a missing leader, and one per alarm. An alarm's
/// string ends with a space, as in etcd.
fn status_errors(status: &super::Status) -> Vec<String> {
    let mut errors = Vec::new();
    if status.leader.is_none() {
        errors.push(Refusal::NoLeader.to_string());
    }
    for alarm in &status.alarms {
        let mut text = String::new();
        // Fields that are zero are left out of the text; writing to a string cannot fail.
        if alarm.member != NodeId(0) {
            let _ = write!(text, "memberID:{} ", alarm.member.0);
        }
        if alarm.kind != AlarmKind::None {
            let _ = write!(text, "alarm:{} ", wire_kind(alarm.kind).as_str_name());
        }
        errors.push(text);
    }
    errors
}

/// Streams a backup in messages of `BLOB_BYTES`, followed by one with the SHA-256 of the whole backup. The messages'
/// `remaining_bytes` excludes the hash.
fn blob_stream(body: SnapshotBody) -> impl Stream<Item = Result<pb::SnapshotResponse, Status>> + Send {
    let SnapshotBody { bytes: mut remaining_bytes, pieces: mut chunks } = body;
    stream! {
        let mut hash = Sha256::new();
        // A blob is copied only if it spans two chunks.
        let mut partial_blob = BytesMut::new();
        let mut chunk = Bytes::new();
        while remaining_bytes > 0 {
            let blob_bytes = BLOB_BYTES.min(usize::try_from(remaining_bytes).unwrap_or(BLOB_BYTES));
            if partial_blob.len() + chunk.len() < blob_bytes {
                partial_blob.extend_from_slice(&chunk);
                let Some(next) = chunks.recv().await else {
                    yield Err(error::internal("snapshot stream ended unexpectedly"));
                    return;
                };
                chunk = next;
                continue;
            }

            let mut blob = chunk.split_to(blob_bytes - partial_blob.len());
            if !partial_blob.is_empty() {
                partial_blob.extend_from_slice(&blob);
                blob = partial_blob.split().freeze();
            }
            hash.update(&blob);
            remaining_bytes -= blob_bytes as u64;
            yield Ok(pb::SnapshotResponse { remaining_bytes, blob, ..Default::default() });
        }
        yield Ok(pb::SnapshotResponse { remaining_bytes: 0, blob: hash.finalize().into(), ..Default::default() });
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    async fn sent(bytes: u64, pieces: Vec<Vec<u8>>) -> Vec<Result<pb::SnapshotResponse, Status>> {
        let (sender, receiver) = mpsc::channel(pieces.len().max(1));
        for chunk in pieces {
            sender.send(chunk.into()).await.expect("the receiver is held");
        }
        drop(sender);
        blob_stream(SnapshotBody { bytes, pieces: receiver }).collect().await
    }

    #[tokio::test]
    async fn a_snapshot_is_cut_into_blobs_and_ends_with_its_hash() {
        let body: Vec<u8> = (0..70_000u32).map(|i| i as u8).collect();
        let pieces = body.chunks(9_999).map(<[u8]>::to_vec).collect();
        let sent = sent(70_000, pieces).await;
        let sent: Vec<_> = sent.into_iter().map(|m| m.expect("no piece is missing")).collect();
        let shape: Vec<_> = sent.iter().map(|m| (m.blob.len(), m.remaining_bytes)).collect();
        assert_eq!(shape, [(32_768, 37_232), (32_768, 4_464), (4_464, 0), (32, 0)]);
        let (hash, blobs) = sent.split_last().expect("there is a hash");
        assert_eq!(blobs.iter().flat_map(|m| m.blob.to_vec()).collect::<Vec<_>>(), body);
        assert_eq!(hash.blob.as_ref(), <sha2::Sha256 as sha2::Digest>::digest(&body).as_slice());
    }

    #[tokio::test]
    async fn truncated_snapshot_stream_ends_with_an_error() {
        let sent = sent(40_000, vec![vec![1; 35_000]]).await;
        assert_eq!(sent.len(), 2);
        assert!(sent[1].is_err());
    }

    #[test]
    fn status_errors_match_etcds_texts() {
        let alarm = |member, kind| Alarm { member: NodeId(member), kind };
        let status = crate::server::api::Status {
            alarms: vec![alarm(77, AlarmKind::NoSpace), alarm(0, AlarmKind::Corrupt)],
            ..Default::default()
        };
        assert_eq!(
            status_errors(&status),
            ["etcdserver: no leader", "memberID:77 alarm:NOSPACE ", "alarm:CORRUPT "]
        );
    }
}
