//! One pass over a member's own files, at the scrubber's pace.

use std::time::Duration;

use tokio::sync::oneshot;

use super::super::{context::Shared, handle::Handle, integrity::Moment, jobs::LogJob, repair::cause_of};
use crate::{
    error::Fault,
    mvcc::{self, FINISHED, SCHEDULED},
    node::RepairEvent,
    runtime::{Clock, Runtime},
    server::api::Asker,
    state::Digest,
    storage::{Backend as _, device, wal::Scrub},
    types::Revision,
};

/// How much is read at once. The WAL's pieces are read between two of its writes.
const STEP_BYTES: usize = 256 << 10;

pub(super) struct Pass<'m, R: Runtime> {
    shared: &'m Shared<R>,
    /// 0 for no limit.
    bytes_per_second: u64,
    /// The first damage that was found in the part that is being read.
    damage: Option<String>,
}

impl<'m, R: Runtime> Pass<'m, R> {
    pub fn new(handle: &'m Handle<R>, urgent: bool) -> Self {
        let shared = &*handle.shared;
        let bytes_per_second = if urgent { 0 } else { shared.integrity.options.scrub_bytes_per_second };
        Self { shared, bytes_per_second, damage: None }
    }

    /// Reads all rows. Returns their digest, unless a read has failed or a newer compaction came first.
    pub async fn read_tables(&mut self, moment: &Moment<R>) -> Option<u64> {
        let (view, state) = (moment.view.clone(), moment.state.clone());
        let begin = move || {
            let [scheduled, finished] =
                [SCHEDULED, FINISHED].map(|row| mvcc::compaction_revision(&*view, row));
            let compacted: Revision = scheduled?.max(finished?);
            let kept = state.store().kept_by(compacted);
            Ok((kept.is_some(), Digest::new(compacted, kept.unwrap_or_default())))
        };
        let (is_comparable, mut digest) = self.blocking(begin).await?;
        let step = self.shared.settings.tuning.chunk_bytes_max.min(STEP_BYTES);
        while digest.result().is_none() {
            let view = moment.view.clone();
            let read;
            (read, digest) = self.blocking(move || Ok((digest.advance(&*view, step)?, digest))).await?;
            self.pace(read).await;
        }
        digest.result().filter(|_| is_comparable)
    }

    /// Checks the files of the backend beyond their rows, and the WAL. That ends the pass.
    pub async fn read_files(mut self) {
        let shared = self.shared;
        let seconds = || shared.runtime.clock().unix_millis() / 1000;
        if self.read_backend().await.is_some() && self.damage.is_none() {
            shared.stats.checked.tables.set(seconds());
        }
        let backend = self.damage.take();
        if self.read_log().await.is_some() {
            shared.stats.checked.log.set(seconds());
        }
        let mut findings = shared.integrity.findings();
        findings.step(RepairEvent::Scrubbed { log: self.damage.is_some(), backend: backend.is_some() });
        if let Some(cause) = backend.or(self.damage) {
            tracing::error!(error = cause_of(&cause), "the scrubber has found damage");
            findings.cause = cause;
        }
    }

    async fn read_backend(&mut self) -> Option<()> {
        let state = self.shared.state();
        for path in
            self.blocking(move || state.tables().verify().and_then(|()| state.tables().live_files())).await?
        {
            for offset in (0..).step_by(STEP_BYTES) {
                let (disk, path) = (self.shared.runtime.disk(), path.clone());
                let read = self.blocking(move || device::compare(&disk, &path, offset, STEP_BYTES)).await?;
                self.pace(read).await;
                if read < STEP_BYTES {
                    break;
                }
            }
        }
        Some(())
    }

    async fn read_log(&mut self) -> Option<()> {
        let mut scrub = Scrub::default();
        loop {
            let (reply, piece) = oneshot::channel();
            self.shared.log.upgrade()?.send(LogJob::Reread(scrub.next, STEP_BYTES, reply)).ok()?;
            let piece = self.noting(piece.await.ok()?)?;
            if self.noting(scrub.take(&piece))? {
                return Some(());
            }
            self.pace(piece.bytes.len()).await;
        }
    }

    /// Reads the backend with `work`, on the scrubber's thread.
    async fn blocking<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> Result<T, Fault> + Send + 'static,
    ) -> Option<T> {
        let mut work = Some(work);
        let done = self.shared.integrity.pool.run(Asker::default(), move || work.take().map(|work| work()));
        let done = done.await.ok()?;
        self.noting(done.inspect_err(|fault| self.shared.integrity.note_failed_read(fault)))
    }

    /// Notes a fault that is damage. Others, such as a lack of file descriptors, say nothing about the data.
    fn noting<T>(&mut self, result: Result<T, Fault>) -> Option<T> {
        match result {
            Ok(value) => return Some(value),
            Err(Fault::Corrupt(text)) => _ = self.damage.get_or_insert(text),
            Err(fault) => tracing::warn!(error = %fault, "failed to check the stored data; will try again"),
        }
        None
    }

    async fn pace(&self, bytes: usize) {
        self.shared.stats.scrubbed_bytes.add(bytes as u64);
        if let Some(micros) = (bytes as u64 * 1_000_000).checked_div(self.bytes_per_second) {
            self.shared.runtime.clock().sleep(Duration::from_micros(micros)).await;
        }
    }
}
