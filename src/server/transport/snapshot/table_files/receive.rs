//! The receiving side of a snapshot transfer as table files. It handles the `offer`, `piece` and `finish` requests, and
//! stores the files with `storage::snapshot_inbox`. Only one transfer runs at a time: a new offer aborts the previous
//! one.

use std::{io, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use http::{StatusCode, request::Parts};

use super::{PATH, TableFiles, lock};
use crate::{
    knob::Knob,
    raft::{Body as RaftBody, Message},
    runtime::PeerEvent,
    server::transport::{
        Body, Environment, Observation, Progress, Refused, Transport, bad_request, headers, internal_error,
        not_found, snapshot::file::take_message,
    },
    storage::{Disk, snapshot_inbox::Inbox},
    types::{Instant, NodeId},
};

/// The time in milliseconds without a request after which an incoming snapshot transfer fails and its files are
/// removed.
const SILENCE_MAX_MS: Knob<u64> = Knob::new("receive.silence_max_ms", 10 * 60 * 1000, 3_000..=20_000);

/// The receiving state for snapshots sent as table files: the files that have arrived, and the transfer in progress.
pub(super) struct Receiver<D: Disk> {
    inbox: Inbox<D>,
    transfer: Option<Transfer>,
    /// When the received files will be removed unless another request arrives. `None` if there are no files to remove.
    expires_at: Option<Instant>,
}

struct Transfer {
    from: NodeId,
    /// The sender's id for the metrics, or `None` if it is not a known peer. Anyone can invent ids, and metric labels
    /// are kept forever.
    known: Option<NodeId>,
    started_at: Duration,
}

enum Served {
    /// An `offer` or `piece` request has succeeded. The value is the body of the response.
    Step(Vec<u8>),
    Finished(PeerEvent),
}

impl<E: Environment> Transport<E> {
    /// Handles `POST /kontiki/snapshot/…`, one step of receiving a snapshot as table files, and returns the response
    /// body.
    #[doc(hidden)]
    pub async fn receive_table_files(self: &Arc<Self>, head: &Parts, body: Body) -> Result<Vec<u8>, Refused> {
        self.admit(&head.headers)?;
        let Some(files) = self.table_files.get().cloned() else {
            return Err(not_found("this member does not accept table files"));
        };
        let from =
            headers::member_id(&head.headers, headers::FROM).ok_or_else(|| bad_request("invalid from"))?;
        if headers::member_id(&head.headers, headers::TO) != Some(self.local.id) {
            return Err((StatusCode::PRECONDITION_FAILED, "to field mismatch".into()));
        }
        if self.is_removed(from) {
            return Err((StatusCode::FORBIDDEN, "removed member".into()));
        }

        let Ok(permit) = Arc::clone(&files.requests).try_acquire_owned() else {
            return Err(internal_error("too many concurrent snapshot transfers"));
        };
        let body = self.read_parts(body).await.map_err(bad_request)?;
        let transport = Arc::clone(self);
        let step = head.uri.path().strip_prefix(PATH).unwrap_or_default().to_owned();
        // This runs to completion even if the sender disconnects, so a complete snapshot is always reported.
        let serve = async move {
            let _permit = permit;
            let served = lock(&files.receiver).serve(&transport, &files, from, &step, &body)?;
            match served {
                Served::Step(response) => Ok(response),
                Served::Finished(event) => {
                    if !transport.deliver(event).await {
                        return Err(internal_error("error processing raft message"));
                    }
                    Ok(Vec::new())
                }
            }
        };
        self.run_blocking(async { Ok(serve.await) }).await.map_err(internal_error)?
    }
}

fn save_error(error: io::Error) -> Refused {
    match error.kind() {
        io::ErrorKind::InvalidInput => bad_request(error),
        _ => internal_error(format!("failed to save KV snapshot ({error})")),
    }
}

impl<D: Disk> Receiver<D> {
    /// Creates a receiver with no transfer in progress. It schedules a cleanup of `inbox`, because an earlier process
    /// may have left files there.
    pub fn new(inbox: Inbox<D>, now: Instant) -> Self {
        Self { inbox, transfer: None, expires_at: Some(now.after(SILENCE_MAX_MS.get())) }
    }

    fn serve(
        &mut self,
        transport: &Transport<impl Environment<Disk = D>>,
        files: &TableFiles<D>,
        from: NodeId,
        step: &str,
        body: &[Bytes],
    ) -> Result<Served, Refused> {
        if step == "offer" {
            self.begin(transport, from);
        } else if self.transfer.as_ref().is_none_or(|transfer| transfer.from != from) {
            return Err((StatusCode::CONFLICT, "no transfer from this sender is under way".into()));
        }

        let record_and_reject = |error: io::Error| {
            transport.record_snapshot_failure(&error);
            save_error(error)
        };
        let served = match step.split('/').collect::<Vec<_>>()[..] {
            ["offer"] => self.handle_offer(&body.concat(), record_and_reject).map(Served::Step),
            ["piece", name, offset] => self.write_chunk(name, offset, body, record_and_reject),
            ["finish"] => self.finish(transport, files, from, &body.concat()).map(Served::Finished),
            _ => Err(bad_request("invalid path")),
        };

        self.expires_at = Some(transport.env.now().after(SILENCE_MAX_MS.get()));
        if let Err((_, why)) = &served {
            self.fail(&transport.env, why);
        }
        served
    }

    fn begin(&mut self, transport: &Transport<impl Environment>, from: NodeId) {
        self.fail(&transport.env, "the transfer broke off, and another one begins");
        let known = transport.known_sender(from);
        transport.env.observe(Observation::Receiving(known, Progress::Began));
        self.transfer = Some(Transfer { from, known, started_at: transport.env.elapsed() });
    }

    fn handle_offer(
        &mut self,
        body: &[u8],
        refusal: impl Fn(io::Error) -> Refused,
    ) -> Result<Vec<u8>, Refused> {
        let sizes =
            serde_json::from_slice(body).map_err(|error| bad_request(format!("invalid offer ({error})")))?;
        let checksums = self.inbox.offer(sizes).map_err(refusal)?;
        serde_json::to_vec(&checksums).map_err(internal_error)
    }

    /// Handles a `piece` request: writes `body` to the file `name`, at the `offset` from the request's path.
    fn write_chunk(
        &mut self,
        name: &str,
        offset: &str,
        body: &[Bytes],
        refusal: impl Fn(io::Error) -> Refused,
    ) -> Result<Served, Refused> {
        let offset = offset.parse().map_err(|_| bad_request("invalid offset"))?;
        self.inbox.write(name, offset, body).map_err(refusal)?;
        Ok(Served::Step(Vec::new()))
    }

    fn finish(
        &mut self,
        transport: &Transport<impl Environment<Disk = D>>,
        files: &TableFiles<D>,
        sender: NodeId,
        body: &[u8],
    ) -> Result<PeerEvent, Refused> {
        let mut body = BytesMut::from(body);
        let message = take_message(&mut body).map_err(bad_request)?;
        let Some(Message { from, to, term, body: RaftBody::Snapshot(snapshot) }) = message else {
            return Err(bad_request("wrong raft message type"));
        };
        if from != sender || to != transport.local.id {
            return Err(bad_request("the message has another sender or receiver than the request"));
        }

        let checksums = serde_json::from_slice(&body)
            .map_err(|error| bad_request(format!("invalid checksums ({error})")))?;
        self.inbox.verify(&checksums).map_err(save_error)?;
        if let Err(why) = (files.check)(&transport.env.disk(), self.inbox.dir(), snapshot.meta.last) {
            self.inbox.clear().map_err(save_error)?;
            let text = format!(
                "the table files arrived intact, but cannot be read: {why}. The sender's backend may be corrupt; it \
                 sends the next snapshot as rows"
            );
            return Err((StatusCode::UNPROCESSABLE_ENTITY, text));
        }

        let env = &transport.env;
        let commit_started = env.elapsed();
        let body = self.inbox.commit(snapshot.meta.last.index).map_err(save_error)?;
        transport.record_snapshot_stored();
        env.observe(Observation::Synced(env.elapsed() - commit_started));
        if let Some(Transfer { known, started_at, .. }) = self.transfer.take() {
            env.observe(Observation::Receiving(known, Progress::Done(env.elapsed() - started_at)));
        }
        Ok(PeerEvent::SnapshotReceived { from, term, snapshot, body })
    }

    /// Marks the incoming transfer in progress, if any, as failed and logs `error`. Its files are kept, so that a later
    /// transfer can reuse them.
    pub fn fail(&mut self, env: &impl Environment, error: &str) {
        let Some(Transfer { from, known, .. }) = self.transfer.take() else { return };
        env.observe(Observation::Receiving(known, Progress::Failed));
        tracing::warn!(%from, error, "failed to receive database snapshot");
    }

    /// Removes the files of an abandoned transfer once their expiry time has passed. Returns whether that time had
    /// passed.
    pub fn expire(&mut self, now: Instant) -> bool {
        if self.expires_at.is_none_or(|expires| now < expires) {
            return false;
        }
        self.expires_at = None;
        if let Err(error) = self.inbox.clear() {
            tracing::warn!(%error, "failed to remove {}; will retry", self.inbox.dir().display());
            self.expires_at = Some(now.after(SILENCE_MAX_MS.get()));
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::OsDisk;

    fn receiver_in(home: &tempfile::TempDir) -> Receiver<OsDisk> {
        Receiver::new(Inbox::new(OsDisk, |disk, from, to| disk.link(from, to), home.path()), Instant(0))
    }

    #[test]
    fn files_that_an_earlier_process_left_expire() {
        let home = tempfile::tempdir().expect("a directory");
        let mut earlier = receiver_in(&home);
        earlier.inbox.offer([("1.sst".to_owned(), 1)].into()).expect("there is room");
        earlier.inbox.write("1.sst", 0, &[Bytes::from_static(b"a")]).expect("there is room");
        let mut receiver = receiver_in(&home);
        receiver.expire(Instant(SILENCE_MAX_MS.get() - 1));
        assert!(receiver.inbox.dir().join("1.sst").exists());
        receiver.expire(Instant(SILENCE_MAX_MS.get()));
        assert!(!receiver.inbox.dir().exists());
    }

    #[test]
    fn an_offer_that_does_not_fit_on_the_disk_is_refused_at_once() {
        let home = tempfile::tempdir().expect("a directory");
        let mut receiver = receiver_in(&home);
        let (status, why) = receiver
            .handle_offer(br#"{"1.sst":18446744073709551615,"2.sst":9}"#, save_error)
            .expect_err("too large");
        assert!(status.is_server_error() && why.contains("not enough disk space"), "{why}");
        assert!(!receiver.inbox.dir().exists());
    }
}
