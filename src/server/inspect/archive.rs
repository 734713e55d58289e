//! Implements the gRPC service `Archive`, a client's view of the continuous backup. It reports which timeline of the
//! archive the cluster is writing to, and takes a full snapshot on request.

use std::time::Duration;

use tonic::{Request, Response, Status};

use super::{Inspection, Inspector};
use crate::{
    archive::Ownership,
    auth::Need,
    runtime::{Clock as _, Runtime},
    server::backup::Feed,
    wire::kontikipb::{
        ArchiveSnapshotRequest, ArchiveSnapshotResponse, ArchiveTimelineRequest, ArchiveTimelineResponse,
        archive_server::Archive,
    },
};

const POLL_EVERY: Duration = Duration::from_millis(100);

/// How many times the `Timeline` RPC polls, `POLL_EVERY` apart, before it fails. A member that has just started needs
/// some time to find its timeline in the archive.
const TIMELINE_POLLS: u32 = 30;

impl<R: Runtime> Inspector<R> {
    fn feed(&self) -> Result<&Feed, Status> {
        self.backup.as_deref().ok_or_else(|| Status::failed_precondition("this member has no --backup-url"))
    }
}

#[tonic::async_trait]
impl<R: Runtime> Archive for Inspection<R> {
    async fn timeline(
        &self,
        _: Request<ArchiveTimelineRequest>,
    ) -> Result<Response<ArchiveTimelineResponse>, Status> {
        self.admit()?.authorize(&[Need::User]).await?;
        for _ in 0..TIMELINE_POLLS {
            let owned = self.feed()?.summary().owned;
            if let Some(Ownership { timeline, history, link }) = owned {
                return Ok(Response::new(ArchiveTimelineResponse {
                    timeline: timeline.to_string(),
                    history: history.map(|id| id.to_string()).unwrap_or_default(),
                    index: link.index.0,
                    digest: link.digest,
                }));
            }
            self.member.runtime().clock().sleep(POLL_EVERY).await;
        }
        Err(Status::failed_precondition("this member has not found its timeline since its start"))
    }

    async fn snapshot(
        &self,
        _: Request<ArchiveSnapshotRequest>,
    ) -> Result<Response<ArchiveSnapshotResponse>, Status> {
        self.require_root().await?;
        let feed = self.feed()?;
        // Once this entry is applied, the snapshot has all acknowledged writes, and no earlier snapshot can be mistaken
        // for it.
        if !self.member.announce().await {
            return Err(Status::unavailable(
                "a full snapshot needs a quorum; `snapshot save` works without one",
            ));
        }
        let earlier_failures = feed.failures.get();
        let index = feed.request_snapshot();
        loop {
            let summary = *feed.summary();
            if let Some(name) = summary.snapshot
                && name.at.index >= index
            {
                return Ok(Response::new(ArchiveSnapshotResponse {
                    timeline: name.timeline.to_string(),
                    revision: name.at.revision.0,
                    name: name.to_string(),
                    size_bytes: name.bytes,
                }));
            }

            if let Some(key) = summary.key
                && summary.lacks_key
            {
                let text = format!("this member lacks the archive's key, {key}, so it uploads nothing");
                return Err(Status::failed_precondition(text));
            }
            if self.member.has_corrupt_alarm() {
                return Err(Status::failed_precondition(
                    "a CORRUPT alarm names this member; use another endpoint",
                ));
            }
            if feed.failures.get() > earlier_failures {
                let text =
                    format!("the backup has failed, and the member keeps trying: {}", feed.last_failure());
                return Err(Status::failed_precondition(text));
            }
            self.member.runtime().clock().sleep(POLL_EVERY).await;
        }
    }
}
