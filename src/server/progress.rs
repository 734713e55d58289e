//! Reports the progress of long operations, such as the conversion of an etcd data directory or a restore, to the log
//! or a terminal.
//!
//! The operation itself need not report anything. It reads through a [`Counted`] disk, file or backend, and a separate
//! thread samples the byte count. So the reports continue while the operation waits for a disk or the network.
#![allow(clippy::disallowed_types, reason = "real time, for display only")]

use std::{
    fmt, io, iter,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use bytes::Bytes;

use crate::{
    error::Fault,
    storage::{Disk, DiskFile, OpenMode, row_bytes},
    table::{RowFn, Table, Tables},
};

/// The delay before the first progress report. An operation that finishes sooner is not reported.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// The interval between two progress reports that are written as log lines.
pub(crate) const LINE_PERIOD: Duration = Duration::from_secs(5);

/// A measurement of how far the current step of a long operation has progressed.
pub(crate) struct Sample {
    pub step: &'static str,
    pub done: u64,
    /// The estimated total amount of work in the step, in the unit of `done`, or 0 if it is unknown.
    pub total: u64,
    /// The seconds since the whole operation began, not only the current step.
    pub seconds: u64,
}

impl Sample {
    /// Returns the percentage of the step that is done, or `None` if the total is unknown. It is capped at 99, because
    /// the step has not finished.
    pub fn percent(&self) -> Option<u64> {
        self.done.saturating_mul(100).checked_div(self.total).map(|percent| percent.min(99))
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = match self.percent() {
            Some(percent) => format!("{percent}%, "),
            None => String::new(),
        };
        write!(f, "{}: {percent}{}s elapsed", self.step, self.seconds)
    }
}

/// A function that displays the progress of one step, for example as log lines or a progress bar. Its iterator blocks
/// until the next sample, and ends with the step.
pub(crate) type Show = fn(&mut dyn Iterator<Item = Sample>);

/// Measures and reports the progress of a long operation, one step at a time. Clones share the counters.
#[derive(Clone)]
pub(crate) struct Meter {
    done: Arc<AtomicU64>,
    total: Arc<AtomicU64>,
    began_at: Instant,
    period: Duration,
    show: Show,
}

impl Meter {
    pub fn new(period: Duration, show: Show) -> Self {
        Self { done: Arc::default(), total: Arc::default(), began_at: Instant::now(), period, show }
    }

    /// Creates a progress meter that reports to the server's log.
    pub fn logged() -> Self {
        Self::new(LINE_PERIOD, |samples| {
            for sample in samples {
                tracing::info!(percent = sample.percent(), seconds = sample.seconds, "{}", sample.step);
            }
        })
    }

    /// Starts a thread that reports the progress of `step`, from 0 towards `total`, until the returned guard is
    /// dropped.
    pub fn step(&self, step: &'static str, total: u64) -> Step {
        self.set(0, total);
        let (end, ended) = mpsc::channel();
        let meter = self.clone();
        let spawned = thread::Builder::new().name("progress".into()).spawn(move || {
            let mut samples = iter::from_fn(|| meter.next_sample(step, &ended));
            (meter.show)(&mut samples);
        });
        // If no thread can be started, the work goes on without reports.
        Step { end, thread: spawned.ok() }
    }

    /// Blocks until the next sample of `step` is due, and takes it. Returns `None` if the step has `ended` first.
    fn next_sample(&self, step: &'static str, ended: &mpsc::Receiver<()>) -> Option<Sample> {
        if ended.recv_timeout(self.pause()) != Err(RecvTimeoutError::Timeout) {
            return None;
        }
        Some(Sample {
            step,
            done: self.done.load(Relaxed),
            total: self.total.load(Relaxed),
            seconds: self.began_at.elapsed().as_secs(),
        })
    }

    /// Returns the time until the next progress sample. The schedule counts from the start of the whole operation, not
    /// of the step, so that a series of short steps is reported, too.
    fn pause(&self) -> Duration {
        let elapsed = self.began_at.elapsed();
        let Some(since_first) = elapsed.checked_sub(REPORT_DELAY) else { return REPORT_DELAY - elapsed };
        let nanos_into_period = since_first.as_nanos() % self.period.as_nanos();
        self.period - Duration::from_nanos(nanos_into_period as u64)
    }

    /// Sets the progress of the current step directly, for operations that don't read through a [`Counted`] wrapper.
    pub fn set(&self, done: u64, total: u64) {
        self.done.store(done, Relaxed);
        self.total.store(total, Relaxed);
    }

    /// Wraps a disk, file or backend so that the bytes read from it count as progress of the current step.
    pub fn count<T>(&self, inner: T) -> Counted<T> {
        Counted { inner, done: self.done.clone() }
    }
}

/// A guard for the thread that reports one step's progress. Dropping it stops and joins the thread, so no report of the
/// step appears afterwards.
#[must_use]
pub(crate) struct Step {
    end: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Step {
    fn drop(&mut self) {
        // The send and the join fail only if the thread has already exited.
        let _ = self.end.send(());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Wraps a file, a disk or a backend, and adds the bytes read from it to a progress [`Meter`]. Backend rows count when
/// they are scanned, with the size that the storage quota uses.
#[derive(Clone)]
pub(crate) struct Counted<T> {
    inner: T,
    done: Arc<AtomicU64>,
}

impl<T> Counted<T> {
    #[cfg(feature = "cli")]
    pub fn into_inner(self) -> T {
        self.inner
    }
}

impl<T: Tables> Tables for Counted<T> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.inner.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        self.inner.scan(table, start, end, &mut |key, value| {
            self.done.fetch_add(row_bytes(key, value), Relaxed);
            row(key, value)
        })
    }
}

impl<F: DiskFile> DiskFile for Counted<F> {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.done.fetch_add(buf.len() as u64, Relaxed);
        self.inner.read_at(offset, buf)
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn identity(&self) -> Option<u64> {
        self.inner.identity()
    }

    fn used_len(&self) -> io::Result<u64> {
        self.inner.used_len()
    }

    fn read_device_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.inner.read_device_at(offset, buf)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.inner.write_at(offset, bytes)
    }

    fn set_len(&mut self, len: u64) -> io::Result<()> {
        self.inner.set_len(len)
    }

    fn allocate(&mut self, len: u64) -> io::Result<()> {
        self.inner.allocate(len)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.inner.sync()
    }

    fn start_writeback(&mut self, offset: u64, len: u64) {
        self.inner.start_writeback(offset, len);
    }

    fn try_lock(&mut self) -> io::Result<bool> {
        self.inner.try_lock()
    }
}

impl<D: Disk> Disk for Counted<D> {
    type File = Counted<D::File>;

    /// Opens a file. Its reads count as progress only if it is an etcd database (`db` or `*.db`), because the number of
    /// passes over a WAL is not known in advance.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Self::File> {
        let is_database = path.extension().or(path.file_name()).is_some_and(|name| name == "db");
        let done = if is_database { self.done.clone() } else { Arc::default() };
        Ok(Counted { inner: self.inner.open(path, mode)?, done })
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.inner.list(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.inner.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.sync_dir(path)
    }

    fn room(&self, path: &Path) -> io::Result<u64> {
        self.inner.room(path)
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        self.inner.resolve(path)
    }
}
