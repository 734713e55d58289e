//! Sends and receives snapshots with their bodies.
//!
//! | part | the body | between |
//! |---|---|---|
//! | `file` | one file, with rows or a database of etcd | any two members |
//! | `table_files` | the backend's own files | members of Kontiki that have RocksDB |

mod file;
pub(super) mod table_files;

use std::{io, path::PathBuf, sync::Arc};

use tokio::sync::oneshot;

use super::{Environment, Observation, Progress, Transport};
use crate::{raft::Message, runtime::PeerEvent, types::NodeId};

impl<E: Environment> Transport<E> {
    /// Sends a snapshot in the form in which its body was made: as table files, or else as the file `body`. The result is reported
    /// as [`PeerEvent::SnapshotSent`].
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
        self.env.observe(Observation::Sending(to, if ok { Progress::Done(took) } else { Progress::Failed }));
        match result {
            Ok(()) => tracing::info!(%to, seconds = took.as_secs_f64(), "sent database snapshot"),
            Err(error) => tracing::warn!(%to, %error, "failed to send database snapshot"),
        }
        self.deliver(PeerEvent::SnapshotSent { to, ok }).await;
    }

    /// Starts `work` at once, on a thread that may block. It goes on if the result is dropped.
    fn blocking<T: Send + 'static>(
        &self,
        work: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> {
        let (done, result) = oneshot::channel();
        self.env.spawn_blocking(async move { drop(done.send(work.await)) });
        async { result.await.map_err(io::Error::other)? }
    }
}
