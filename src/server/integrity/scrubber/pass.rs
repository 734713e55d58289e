//! One scrubber pass: a rate-limited read of the member's own backend rows, backend files and WAL. It computes the
//! digest for a consistency check, and records any damage that it finds.

use std::time::Duration;

use crate::{
    error::Fault,
    mvcc::{self, FINISHED, SCHEDULED},
    node::RepairEvent,
    runtime::{Clock, Runtime},
    server::{api::Requester, integrity::checked::CheckedMember, member::hooks::CheckView},
    state::Digest,
    storage::{Backend as _, device, wal::Scrub},
    types::Revision,
};

/// The number of bytes that the scrubber reads from a file at once. Each chunk of the WAL is read between two WAL
/// writes.
const STEP_BYTES: usize = 256 << 10;

pub(super) struct Pass<'m, R: Runtime> {
    handle: &'m CheckedMember<R>,
    /// The limit on the read rate of this scrubber pass. 0 means no limit.
    bytes_per_second: u64,
    /// The message of the first corruption error in the storage that is being read (first the backend, then the WAL).
    damage: Option<String>,
    /// Whether any read of this pass has failed, for corruption or another reason.
    has_failed: bool,
}

impl<'m, R: Runtime> Pass<'m, R> {
    pub fn new(handle: &'m CheckedMember<R>, urgent: bool) -> Self {
        let bytes_per_second = if urgent { 0 } else { handle.settings().integrity.scrub_bytes_per_second };
        Self { handle, bytes_per_second, damage: None, has_failed: false }
    }

    /// Reads all backend rows in the view of `moment`, and returns their digest. Returns `None` if a read fails, or a
    /// newer compaction makes the digest incomparable.
    pub async fn read_tables(&mut self, moment: &CheckView<R>) -> Option<u64> {
        let view = moment.view.clone();
        let state = moment.state.clone();
        let begin = move || {
            let [scheduled, finished] =
                [SCHEDULED, FINISHED].map(|row| mvcc::compaction_revision(&*view, row));
            let compacted: Revision = scheduled?.max(finished?);
            let retained = state.store().kept_by(compacted);
            let is_comparable = retained.is_some();
            Ok((is_comparable, Digest::new(compacted, retained.unwrap_or_default())))
        };
        let (is_comparable, mut digest) = self.blocking(begin).await?;

        let step_bytes = self.handle.settings().tuning.chunk_bytes_max;
        while digest.result().is_none() {
            let view = moment.view.clone();
            // The digest moves to the scrubber's thread, and comes back with the result.
            let advance = move || {
                let read_bytes = digest.advance(&*view, step_bytes)?;
                Ok((read_bytes, digest))
            };
            let (read_bytes, advanced) = self.blocking(advance).await?;
            digest = advanced;

            // While the view is open, the revisions that are compacted meanwhile keep their disk space.
            if self.handle.has_ample_disk_space() {
                self.pace(read_bytes).await;
            } else {
                self.handle.stats().scrubbed_bytes.add(read_bytes as u64);
            }
        }
        if is_comparable { digest.result() } else { None }
    }

    /// Verifies the backend's files and the WAL, and records any damage in the member's findings. This finishes the
    /// scrubber pass. Returns whether the whole pass has read everything, and found it intact.
    pub async fn read_files(mut self) -> bool {
        let handle = self.handle;
        if self.read_backend().await.is_some() && self.damage.is_none() {
            handle.stats().checked.tables.set(self.unix_seconds());
        }
        let backend_damage = self.damage.take();
        if self.read_log().await.is_some() {
            handle.stats().checked.log.set(self.unix_seconds());
        }
        let log_damage = self.damage;

        let mut findings = handle.integrity.findings();
        findings.step(RepairEvent::Scrubbed { log: log_damage.is_some(), backend: backend_damage.is_some() });
        if let Some(cause) = backend_damage.or(log_damage) {
            tracing::error!(error = cause, "the scrubber has found damage");
            findings.cause = cause;
        }
        !self.has_failed
    }

    fn unix_seconds(&self) -> u64 {
        self.handle.runtime().clock().unix_millis() / 1000
    }

    async fn read_backend(&mut self) -> Option<()> {
        let state = self.handle.state();
        let verify_and_list = move || {
            state.tables().verify()?;
            state.tables().live_files()
        };
        let files = self.blocking(verify_and_list).await?;
        for path in files {
            for offset in (0..).step_by(STEP_BYTES) {
                let disk = self.handle.runtime().disk();
                let path = path.clone();
                let read = self
                    .blocking(move || device::compare_with_page_cache(&disk, &path, offset, STEP_BYTES))
                    .await?;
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
            let read = self.handle.reread_log(scrub.next, STEP_BYTES).await?;
            let chunk = self.record_damage(read)?;
            let is_finished = self.record_damage(scrub.take(&chunk))?;
            if is_finished {
                return Some(());
            }
            self.pace(chunk.bytes.len()).await;
        }
    }

    /// Runs the backend read `work` on the scrubber's thread. Returns `None` if it fails, after recording any
    /// corruption.
    async fn blocking<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> Result<T, Fault> + Send + 'static,
    ) -> Option<T> {
        // The pool takes a function that it may call repeatedly, until it returns `Some`.
        let mut work = Some(work);
        let job =
            self.handle.integrity.pool.run(Requester::default(), move || work.take().map(|work| work()));
        let Ok(result) = job.await else {
            self.has_failed = true;
            return None;
        };
        if let Err(fault) = &result {
            self.handle.integrity.note_failed_read(fault);
        }
        self.record_damage(result)
    }

    /// Returns the value of `result`, or records its error as damage if that is corruption. Other errors, such as a
    /// lack of file descriptors, say nothing about the data and are only logged.
    fn record_damage<T>(&mut self, result: Result<T, Fault>) -> Option<T> {
        match result {
            Ok(value) => return Some(value),
            Err(Fault::Corrupt(text)) => {
                self.damage.get_or_insert(text);
            }
            Err(fault) => tracing::warn!(error = %fault, "failed to check the stored data; will try again"),
        }
        self.has_failed = true;
        None
    }

    /// Counts `bytes` as read, and sleeps for as long as the rate limit demands, if there is one.
    async fn pace(&self, bytes: usize) {
        self.handle.stats().scrubbed_bytes.add(bytes as u64);
        if let Some(micros) = (bytes as u64 * 1_000_000).checked_div(self.bytes_per_second) {
            self.handle.runtime().clock().sleep(Duration::from_micros(micros)).await;
        }
    }
}
