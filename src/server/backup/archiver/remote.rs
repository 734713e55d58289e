//! Wraps the `ArchiveStore` for the archiver: each operation gets a timeout, and errors name the operation and the
//! object. It also provides paged listings, and a thread for CPU-heavy work.

use std::{io, sync::Arc};

use bytes::Bytes;

use super::{feed::Feed, schedule::Schedule};
use crate::{
    archive::{
        About, ArchiveStore, BackupKeys, Call, Delta, DeltaName, Listed, Object, Overlap, PAGE_MAX,
        TimelineId, UNDECRYPTABLE, filter_whole,
    },
    error::Fault,
    framed::Broken,
    runtime::{Clock, Runtime},
    server::{api::Requester, member::BlockingPool},
    types::Index,
};

/// The archiver's access to the archive store, with timeouts, and a worker thread for encoding, decoding and hashing
/// objects.
pub(super) struct Remote<C> {
    pub feed: Arc<Feed>,
    pub clock: C,
    pub schedule: Schedule,
    worker: BlockingPool,
}

impl<C: Clock> Remote<C> {
    pub fn new(runtime: &impl Runtime<Clock = C>, feed: Arc<Feed>, name: &str) -> Self {
        let schedule = Schedule::new(feed.archive.options.lag_max);
        Self {
            feed,
            clock: runtime.clock(),
            schedule,
            worker: BlockingPool::start(runtime, name, 1, usize::MAX),
        }
    }

    pub fn store(&self) -> &dyn ArchiveStore {
        &*self.feed.archive.store
    }

    pub fn keys(&self) -> &BackupKeys {
        &self.feed.archive.keys
    }

    /// Awaits a store operation, with a timeout that allows for transferring `bytes`. `verb` and `name` describe the
    /// operation in the error.
    pub async fn call<T>(&self, verb: &str, name: &str, bytes: u64, call: Call<'_, T>) -> Result<T, Fault> {
        let timeout = self.schedule.timeout(bytes);
        let result = tokio::select! {
        biased;
        result = call => result,
                    () = self.clock.sleep(timeout) => {
                        Err(io::Error::new(io::ErrorKind::TimedOut, format!("no response within {timeout:?}")))
                    }
                };
        self.feed.successful_calls.add(result.is_ok().into());
        result.map_err(|error| Fault::io(format!("{verb} {name}"), error))
    }

    /// Lists the objects below `dir` whose names sort after `after`, page by page, and passes each to `take` until it
    /// returns `false`.
    pub async fn list(
        &self,
        dir: &str,
        mut after: String,
        mut take: impl FnMut(Listed) -> bool + Send,
    ) -> Result<(), Fault> {
        loop {
            let page = self.call("list", dir, 0, self.store().list(dir, &after, PAGE_MAX)).await?;
            let Some(last) = page.last() else { return Ok(()) };
            after.clone_from(&last.name);
            let is_last_page = page.len() < PAGE_MAX;
            for listed in page {
                if !take(listed) {
                    return Ok(());
                }
            }
            if is_last_page {
                return Ok(());
            }
        }
    }

    pub async fn list_all(&self, dir: &str) -> Result<Vec<Listed>, Fault> {
        let mut all = Vec::new();
        let collect = |listed| {
            all.push(listed);
            true
        };
        self.list(dir, String::new(), collect).await?;
        Ok(all)
    }

    /// Creates an object in the store. An existing object counts as success: an earlier attempt has created it, and
    /// equal names imply equal plain contents.
    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<(), Fault> {
        let length = bytes.len() as u64;
        match self.call("write", name, length, self.store().put_new(name, bytes)).await {
            Ok(()) => {
                self.feed.uploaded_bytes.add(length);
                Ok(())
            }
            Err(Fault::Io { source, .. }) if source.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            Err(fault) => Err(fault),
        }
    }

    /// Reads and decodes a delta; the inner error means that it is damaged. After a decoding error it reads again, to
    /// distinguish damage in the store from damage in transit. A missing key is an outer error.
    pub async fn read_delta(&self, delta: DeltaName) -> Result<Result<Delta, Broken>, Fault> {
        match self.read_delta_once(delta).await? {
            Ok(contents) => Ok(Ok(contents)),
            Err(_) => self.read_delta_once(delta).await,
        }
    }

    async fn read_delta_once(&self, delta: DeltaName) -> Result<Result<Delta, Broken>, Fault> {
        let decryptor = self.keys().decryptor(&delta, delta.key)?;
        let name = delta.to_string();
        let bytes = self.call("read", &name, delta.bytes, self.store().get(&name)).await?;
        self.blocking(move || {
            let plain = filter_whole(decryptor, bytes).map_err(|_| Broken(UNDECRYPTABLE))?;
            Delta::decode(&delta, &plain)
        })
        .await
    }

    /// Reads the deltas of `overlaps`, and returns the first index from which two clusters may have written the
    /// timeline. Unreadable deltas are ignored. `cleared` caches the overlaps already found to be consistent, which are
    /// not read again.
    pub async fn find_fork(&self, overlaps: Vec<Overlap>, cleared: &mut Vec<Overlap>) -> Option<Index> {
        cleared.retain(|overlap| overlaps.contains(overlap));
        for overlap in overlaps {
            if cleared.contains(&overlap) {
                continue;
            }
            let Ok(Ok(contents)) = self.read_delta(overlap.delta).await else { continue };
            if let Some(fork) = overlap.fork(&contents) {
                return Some(fork);
            }
            cleared.push(overlap);
        }
        None
    }

    /// Lists the deltas of `timeline` from the sequence number `first` on, sorted by their last index.
    pub async fn list_deltas(&self, timeline: TimelineId, first: u64) -> Result<Vec<DeltaName>, Fault> {
        let mut deltas = Vec::new();
        let collect_delta = |listed: Listed| {
            if let Some(Object::Delta(name)) = Object::parse(&listed.name, listed.bytes) {
                deltas.push(name);
            }
            true
        };
        self.list(&timeline.deltas_dir(), timeline.deltas_from(first), collect_delta).await?;
        deltas.sort_by_key(|name| (name.end.index, name.number));
        Ok(deltas)
    }

    pub async fn about(&self, timeline: TimelineId) -> Result<About, Fault> {
        let listing = self.list_all(&timeline.about_dir()).await?;
        Ok(About::of(&listing))
    }

    pub async fn delete(&self, name: String) -> Result<(), Fault> {
        self.call("remove", &name, 0, self.store().delete(&name)).await
    }

    /// Runs blocking or CPU-heavy `work` on the archiver's worker thread, so that it does not hold up other async
    /// tasks.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Fault> {
        // The pool takes a function that it may call repeatedly, until it returns `Some`.
        let mut work = Some(work);
        let result = self.worker.run(Requester::default(), move || work.take().map(|work| work())).await;
        result.map_err(|refusal| Fault::Refused(refusal.to_string()))
    }
}
