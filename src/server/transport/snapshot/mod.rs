//! The part of the transport that sends and receives snapshots. A snapshot consists of a Raft message and a body with
//! the backend's contents, which travels in one of two forms:
//!
//! | module | form of the body | used between |
//! |---|---|---|
//! | `file` | one file, with backend rows or an etcd database | any two members |
//! | `table_files` | the backend's own files | Kontiki members that use RocksDB |

mod file;
pub(super) mod table_files;

use std::{io, path::PathBuf, sync::Arc};

use tokio::sync::oneshot;

use super::{Environment, Observation, Progress, Transport};
use crate::{raft::Message, runtime::PeerEvent, types::NodeId};

impl<E: Environment> Transport<E> {
    /// Starts sending a snapshot to the peer `to` in the background: as table files if those were prepared for it, and
    /// otherwise as the file `body`. The outcome is reported as [`PeerEvent::SnapshotSent`].
    pub fn send_snapshot(self: &Arc<Self>, to: NodeId, message: Message, body: PathBuf) {
        self.env.spawn(Arc::clone(self).transfer(to, message, body));
    }

    async fn transfer(self: Arc<Self>, to: NodeId, message: Message, body: PathBuf) {
        self.env.observe(Observation::Sending(to, Progress::Began));
        let started = self.env.elapsed();
        let result = match self.send_table_files(&message).await {
            Some(sent) => sent,
            None => self.send_file(to, message, body).await,
        };
        let took = self.env.elapsed() - started;

        let ok = result.is_ok();
        let progress = if ok { Progress::Done(took) } else { Progress::Failed };
        self.env.observe(Observation::Sending(to, progress));
        match result {
            Ok(()) => tracing::info!(%to, seconds = took.as_secs_f64(), "sent database snapshot"),
            Err(error) => tracing::warn!(%to, %error, "failed to send database snapshot"),
        }
        self.deliver(PeerEvent::SnapshotSent { to, ok }).await;
    }

    /// Returns the id with which to label the metrics of a snapshot from `sender`, or `None` if it is not known. Anyone
    /// can invent ids, and labels are kept forever.
    fn known_sender(&self, sender: NodeId) -> Option<NodeId> {
        if self.target(sender).is_some() { Some(sender) } else { None }
    }

    /// Starts `work` immediately on a thread that may block, and returns a future for its result. The work continues
    /// even if that future is dropped.
    fn run_blocking<T: Send + 'static>(
        &self,
        work: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> {
        let (done, result) = oneshot::channel();
        self.env.spawn_blocking(async move { drop(done.send(work.await)) });
        async { result.await.map_err(io::Error::other)? }
    }
}
