//! The receiver's side of a transfer of table files. The newest offer counts, and ends the transfer before it.

use std::{io, path::Path, sync::Arc};

use bytes::{Bytes, BytesMut};
use hyper::{StatusCode, http::request::Parts};

use super::{BODY_BYTES_MAX, PATH, TableFiles, lock};
use crate::{
    raft::{Body as RaftBody, Message},
    runtime::PeerEvent,
    server::{
        metrics::Metrics,
        transport::{Body, Environment, Refused, Transport, headers, snapshot::file::take_message},
    },
    storage::{OsDisk, snapshot_inbox::Inbox},
    types::{Instant, NodeId},
};

/// After so long without a request, a transfer counts as failed.
const SILENCE_MAX_MS: u64 = 10 * 60 * 1000;

/// The arrived files, and the transfer that is under way.
pub(super) struct Receiver {
    inbox: Inbox<OsDisk>,
    transfer: Option<Transfer>,
    /// When the arrived files are removed; None if there are none.
    expires: Option<Instant>,
}

struct Transfer {
    from: NodeId,
    /// The sender's label in the metrics.
    label: String,
    started: Instant,
}

/// Serves a request of a transfer, and returns the body of the response. The caller has checked that the sender
/// belongs to this cluster.
pub(crate) async fn receive<E: Environment>(
    transport: &Arc<Transport<E>>,
    files: Option<Arc<TableFiles>>,
    head: &Parts,
    body: Body,
) -> Result<Vec<u8>, Refused> {
    let unsupported = || (StatusCode::NOT_FOUND, "this member does not accept table files".to_owned());
    let files = files.ok_or_else(unsupported)?;
    let id = |header| headers::text(&head.headers, header).and_then(|id| id.parse::<NodeId>().ok());
    let from = id(headers::FROM).ok_or_else(|| bad("invalid from"))?;
    if id(headers::TO) != Some(transport.local.id) {
        return Err((StatusCode::PRECONDITION_FAILED, "to field mismatch".into()));
    }
    if transport.is_removed(from) {
        return Err((StatusCode::FORBIDDEN, "removed member".into()));
    }
    let permit = Arc::clone(&files.requests).try_acquire_owned();
    let permit = permit.map_err(|_| failed("too many concurrent snapshot transfers"))?;
    let body = read(transport, body).await?;
    let step = head.uri.path().strip_prefix(PATH).unwrap_or_default().to_owned();
    let transport = Arc::clone(transport);
    // This runs to its end even if the sender hangs up, so a body that is complete is also reported.
    let serve = move || {
        let _permit = permit;
        lock(&files.receiver).serve(&transport, &files, from, &step, &body)
    };
    tokio::task::spawn_blocking(serve).await.map_err(failed)?
}

async fn read(transport: &Transport<impl Environment>, mut body: Body) -> Result<Vec<Bytes>, Refused> {
    // Small parts are joined, so that a request of many takes no more memory than one of few.
    const SMALL: usize = 16 << 10;
    let (mut parts, mut small, mut length) = (Vec::new(), BytesMut::new(), 0);
    while let Some(part) = transport.next_piece(&mut body).await.map_err(bad)? {
        length += part.len();
        if length > BODY_BYTES_MAX {
            return Err(bad(format!("the request exceeds the limit of {BODY_BYTES_MAX} bytes")));
        }
        if part.len() < SMALL {
            small.extend_from_slice(&part);
        } else {
            parts.extend([small.split().freeze(), part]);
        }
    }
    parts.push(small.freeze());
    parts.retain(|part| !part.is_empty());
    Ok(parts)
}

fn bad(why: impl ToString) -> Refused {
    (StatusCode::BAD_REQUEST, why.to_string())
}

fn failed(why: impl ToString) -> Refused {
    (StatusCode::INTERNAL_SERVER_ERROR, why.to_string())
}

fn not_saved(error: io::Error) -> Refused {
    match error.kind() {
        io::ErrorKind::InvalidInput => bad(error),
        _ => failed(format!("failed to save KV snapshot ({error})")),
    }
}

impl Receiver {
    /// An earlier process may have left files.
    pub fn new(home: &Path, now: Instant) -> Self {
        let inbox = Inbox::new(OsDisk, |disk, from, to| disk.link(from, to), home);
        Self { inbox, transfer: None, expires: Some(now.after(SILENCE_MAX_MS)) }
    }

    fn serve(
        &mut self,
        transport: &Transport<impl Environment>,
        files: &TableFiles,
        from: NodeId,
        step: &str,
        body: &[Bytes],
    ) -> Result<Vec<u8>, Refused> {
        if step == "offer" {
            self.begin(transport, &files.metrics, from);
        } else if self.transfer.as_ref().is_none_or(|transfer| transfer.from != from) {
            return Err((StatusCode::CONFLICT, "no transfer from this sender is under way".into()));
        }
        let served = match step.split('/').collect::<Vec<_>>()[..] {
            ["offer"] => self.offer(&body.concat()),
            ["piece", name, offset] => (offset.parse().map_err(|_| bad("invalid offset")))
                .and_then(|offset| self.inbox.write(name, offset, body).map_err(not_saved))
                .map(|()| Vec::new()),
            ["finish"] => self.finish(transport, files, from, &body.concat()).map(|()| Vec::new()),
            _ => Err(bad("invalid path")),
        };
        self.expires = Some(transport.env.now().after(SILENCE_MAX_MS));
        if let Err((_, why)) = &served {
            self.fail(&files.metrics, why);
        }
        served
    }

    fn begin(&mut self, transport: &Transport<impl Environment>, metrics: &Metrics, from: NodeId) {
        self.fail(metrics, "the transfer broke off, and another one begins");
        // Anybody can invent senders, and each label stays for ever.
        let label = transport.target(from).map_or_else(|| "unknown".into(), |_| from.to_string());
        metrics.network.snapshot_receives.with_label_values(&[&label]).inc();
        self.transfer = Some(Transfer { from, label, started: transport.env.now() });
    }

    fn offer(&mut self, body: &[u8]) -> Result<Vec<u8>, Refused> {
        let sizes = serde_json::from_slice(body).map_err(|error| bad(format!("invalid offer ({error})")))?;
        serde_json::to_vec(&self.inbox.offer(sizes).map_err(not_saved)?).map_err(failed)
    }

    fn finish(
        &mut self,
        transport: &Transport<impl Environment>,
        files: &TableFiles,
        sender: NodeId,
        body: &[u8],
    ) -> Result<(), Refused> {
        let mut body = BytesMut::from(body);
        let message = take_message(&mut body).map_err(bad)?;
        let Some(Message { from, to, term, body: RaftBody::Snapshot(snapshot) }) = message else {
            return Err(bad("wrong raft message type"));
        };
        if (from, to) != (sender, transport.local.id) {
            return Err(bad("the message has another sender or receiver than the request"));
        }
        let checksums =
            serde_json::from_slice(&body).map_err(|error| bad(format!("invalid checksums ({error})")))?;
        self.inbox.verify(&checksums).map_err(not_saved)?;
        if let Err(why) = (files.check)(self.inbox.dir(), snapshot.meta.last) {
            self.inbox.clear().map_err(not_saved)?;
            let text = format!(
                "the table files arrived intact, but cannot be read: {why}. The sender's backend may be corrupt; it \
                 sends the next snapshot as rows"
            );
            return Err((StatusCode::UNPROCESSABLE_ENTITY, text));
        }
        let seconds_since = |then: Instant| transport.env.now().0.saturating_sub(then.0) as f64 / 1000.0;
        let checked = transport.env.now();
        let body = self.inbox.commit(snapshot.meta.last.index).map_err(not_saved)?;
        let Metrics { network, disk, .. } = &*files.metrics;
        disk.snap_db_fsync.observe(seconds_since(checked));
        let event = PeerEvent::SnapshotReceived { from, term, snapshot, body };
        if !futures_executor::block_on(transport.deliver(event)) {
            return Err(failed("error processing raft message"));
        }
        if let Some(Transfer { label, started, .. }) = self.transfer.take() {
            network.snapshot_receives.with_label_values(&[&label]).dec();
            network.snapshot_receive_success.with_label_values(&[&label]).inc();
            network.snapshot_receive_seconds.with_label_values(&[&label]).observe(seconds_since(started));
            disk.snap_db_save.observe(seconds_since(started));
        }
        Ok(())
    }

    /// Ends the transfer that is under way, if any. Its files stay.
    fn fail(&mut self, metrics: &Metrics, error: &str) {
        let Some(Transfer { from, label, .. }) = self.transfer.take() else { return };
        metrics.network.snapshot_receives.with_label_values(&[&label]).dec();
        metrics.network.snapshot_receive_failures.with_label_values(&[&label]).inc();
        tracing::warn!(%from, error, "failed to receive database snapshot");
    }

    /// Removes the files of a transfer that nobody has resumed.
    pub fn expire(&mut self, metrics: &Metrics, now: Instant) {
        if self.expires.take_if(|expires| *expires <= now).is_none() {
            return;
        }
        self.fail(metrics, "the sender has gone silent");
        if let Err(error) = self.inbox.clear() {
            tracing::warn!(%error, "failed to remove {}; will retry", self.inbox.dir().display());
            self.expires = Some(now.after(SILENCE_MAX_MS));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_an_earlier_process_left_expire() {
        let home = tempfile::tempdir().expect("a directory");
        let mut earlier = Receiver::new(home.path(), Instant(0));
        earlier.inbox.offer([("1.sst".to_owned(), 1)].into()).expect("there is room");
        earlier.inbox.write("1.sst", 0, &[Bytes::from_static(b"a")]).expect("there is room");
        let metrics = Metrics::new(NodeId(1), "3.5.0", false);
        let mut receiver = Receiver::new(home.path(), Instant(0));
        receiver.expire(&metrics, Instant(SILENCE_MAX_MS - 1));
        assert!(receiver.inbox.dir().join("1.sst").exists());
        receiver.expire(&metrics, Instant(SILENCE_MAX_MS));
        assert!(!receiver.inbox.dir().exists());
    }

    #[test]
    fn an_offer_that_does_not_fit_on_the_disk_is_refused_at_once() {
        let home = tempfile::tempdir().expect("a directory");
        let mut receiver = Receiver::new(home.path(), Instant(0));
        let (status, why) =
            receiver.offer(br#"{"1.sst":18446744073709551615,"2.sst":9}"#).expect_err("too large");
        assert!(status.is_server_error() && why.contains("not enough disk space"), "{why}");
        assert!(!receiver.inbox.dir().exists());
    }
}
