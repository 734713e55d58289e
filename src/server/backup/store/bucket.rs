//! Implements `ArchiveStore` for a bucket of S3, Google Cloud Storage or Azure, on top of the `object_store` crate. It
//! adds timeouts, multipart uploads, and fallbacks for servers that lack conditional writes or checksum headers.

use std::{
    io::{self, ErrorKind},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::{Bytes, BytesMut};
use futures_util::{TryStreamExt as _, stream::BoxStream};
use object_store::{
    GetOptions, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt as _, PutMode, PutPayload,
    path::Path,
};

use super::{
    client::Client,
    error::StoreError,
    executor::{Executor, with_timeout},
    foreign,
};
use crate::archive::{ArchiveStore, Call, Listed, PAGE_MAX, Upload};

/// The size, in bytes, of each part of a multipart upload except the last; some stores require equal parts. S3 accepts
/// at most 10,000 parts.
const PART_BYTES: usize = 16 << 20;

pub(super) struct Bucket {
    requests: Arc<Requests>,
    executor: Arc<Executor>,
}

impl Bucket {
    pub fn new(client: Client, prefix: &str, executor: Arc<Executor>) -> Self {
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Self {
            requests: Arc::new(Requests {
                client,
                prefix,
                has_conditions: AtomicBool::new(true),
                checksum_in_puts: AtomicBool::new(true),
                checksum_in_parts: AtomicBool::new(true),
            }),
            executor,
        }
    }

    /// Runs `call` on the store's own runtime, passing it the bucket path of the object `name`.
    fn at<T: Send + 'static, F: Future<Output = io::Result<T>> + Send + 'static>(
        &self,
        name: &str,
        call: impl FnOnce(Arc<Requests>, Path) -> F,
    ) -> Call<'static, T> {
        match self.requests.path(name) {
            Ok(path) => self.executor.run(Box::pin(call(Arc::clone(&self.requests), path))),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }
}

impl ArchiveStore for Bucket {
    fn list<'a>(&'a self, dir: &'a str, after: &'a str, limit: usize) -> Call<'a, Vec<Listed>> {
        let after = after.to_owned();
        self.at(dir, move |requests, dir| async move { requests.list(&dir, &after, limit).await })
    }

    fn get<'a>(&'a self, name: &'a str) -> Call<'a, Bytes> {
        self.at(name, |requests, path| async move { requests.get(&path, None).await })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Call<'a, Bytes> {
        self.at(name, |requests, path| async move { requests.get(&path, Some(range)).await })
    }

    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Call<'a, ()> {
        self.at(name, |requests, path| async move { requests.put_new(&path, bytes.into()).await })
    }

    fn upload<'a>(&'a self, name: &'a str) -> Call<'a, Box<dyn Upload>> {
        let executor = Arc::clone(&self.executor);
        self.at(name, |requests, path| async move {
            let upload =
                PartsUpload { requests, executor, path, chunks: Vec::new(), bytes: 0, multipart: None };
            Ok(Box::new(upload) as Box<dyn Upload>)
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> Call<'a, ()> {
        self.at(name, |requests, path| async move {
            match requests.send(0, requests.client.store.delete(&path)).await {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                deleted => deleted,
            }
        })
    }
}

/// Sends requests to one bucket with timeouts, and remembers which optional features its server supports.
struct Requests {
    client: Client,
    /// The key prefix under which the archive is stored in the bucket. It is empty or ends with a slash.
    prefix: String,
    /// Whether writes are made conditional with `If-None-Match`. Set to false once the server has rejected that as
    /// unsupported.
    has_conditions: AtomicBool,
    /// Whether single-request writes carry the default checksum header. Multipart uploads have their own flag, because
    /// some servers reject the header only there.
    checksum_in_puts: AtomicBool,
    checksum_in_parts: AtomicBool,
}

impl Requests {
    fn path(&self, name: &str) -> io::Result<Path> {
        let path = Path::parse(format!("{}{name}", self.prefix));
        path.map_err(|error| StoreError::io(ErrorKind::InvalidInput, error.to_string()))
    }

    async fn send<T>(
        &self,
        bytes: usize,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> io::Result<T> {
        with_timeout(bytes, request).await?.map_err(|error| self.client.error(&error))
    }

    /// Starts a listing of the objects below `dir` whose names sort after `after`.
    fn start_listing(
        &self,
        dir: &Path,
        after: &str,
    ) -> io::Result<BoxStream<'static, object_store::Result<ObjectMeta>>> {
        if after.is_empty() {
            return Ok(self.client.store.list(Some(dir)));
        }
        let offset = self.path(after)?;
        Ok(self.client.store.list_with_offset(Some(dir), &offset))
    }

    async fn list(&self, dir: &Path, after: &str, limit: usize) -> io::Result<Vec<Listed>> {
        let mut objects = self.start_listing(dir, after)?;
        let mut after = after.to_owned();
        let mut found = Vec::new();
        let mut foreign_in_a_row = 0;
        while found.len() < limit
            && let Some(object) = self.send(0, objects.try_next()).await?
        {
            let Some(name) = object.location.as_ref().strip_prefix(&self.prefix) else { continue };
            if name <= after.as_str() {
                continue;
            }
            if foreign::is_in_archive(name) {
                found.push(Listed { name: name.to_owned(), bytes: object.size });
                foreign_in_a_row = 0;
                continue;
            }

            // After a whole page of another program's objects, skip ahead instead of listing them all.
            foreign_in_a_row += 1;
            if foreign_in_a_row >= PAGE_MAX
                && let Some(later) = foreign::skip_from(name)
            {
                objects = self.start_listing(dir, &later)?;
                after = later;
                foreign_in_a_row = 0;
            }
        }
        Ok(found)
    }

    async fn get(&self, path: &Path, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
        let mut chunks = self.send(0, self.client.store.get_opts(path, options)).await?.into_stream();
        let mut bytes = BytesMut::new();
        while let Some(chunk) = self.send(0, chunks.try_next()).await? {
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes.freeze())
    }

    fn writer(&self, with_checksum: bool) -> &Arc<dyn ObjectStore> {
        match &self.client.without_checksum {
            Some(without_checksum) if !with_checksum => without_checksum,
            Some(_) | None => &self.client.store,
        }
    }

    /// Returns whether a write may have failed with `error` because it had the checksum header, or because it lacked
    /// it. Servers have no common error code for that.
    fn may_be_checksum(&self, error: &io::Error) -> bool {
        self.client.without_checksum.is_some()
            && matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported)
    }

    /// Writes an object in one request, with or without the checksum header, whichever worked last. If the server
    /// rejects the request, retries with the opposite choice.
    async fn put(&self, path: &Path, payload: &PutPayload, mode: PutMode) -> io::Result<()> {
        let with_checksum = self.checksum_in_puts.load(Relaxed);
        let rejection = match self.put_once(path, payload, &mode, with_checksum).await {
            Err(error) if self.may_be_checksum(&error) => error,
            result => return result,
        };

        match self.put_once(path, payload, &mode, !with_checksum).await {
            Ok(()) => {
                self.checksum_in_puts.store(!with_checksum, Relaxed);
                self.checksum_in_parts.store(!with_checksum, Relaxed);
                Ok(())
            }
            Err(error) if error.kind() == ErrorKind::InvalidInput => Err(rejection),
            Err(error) => Err(error),
        }
    }

    async fn put_once(
        &self,
        path: &Path,
        payload: &PutPayload,
        mode: &PutMode,
        with_checksum: bool,
    ) -> io::Result<()> {
        let request = self.writer(with_checksum).put_opts(path, payload.clone(), mode.clone().into());
        self.send(payload.content_length(), request).await?;
        Ok(())
    }

    /// Creates an object, and fails with `AlreadyExists` if it exists. The check need not be atomic: objects of the
    /// same name have the same contents, so nothing is lost if a store ignores the condition or two members pass the
    /// check at once.
    async fn put_new(&self, path: &Path, payload: PutPayload) -> io::Result<()> {
        if self.has_conditions.load(Relaxed) {
            match self.put(path, &payload, PutMode::Create).await {
                Err(error) if error.kind() == ErrorKind::Unsupported => {
                    self.has_conditions.store(false, Relaxed)
                }
                result => return result,
            }
        }
        match self.send(0, self.client.store.head(path)).await {
            Ok(_) => Err(StoreError::io(ErrorKind::AlreadyExists, format!("{path} exists already"))),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.put(path, &payload, PutMode::Overwrite).await
            }
            Err(error) => Err(error),
        }
    }
}

/// An upload to a bucket that sends the object one part at a time. An object that fits into one part is sent in a
/// single request.
struct PartsUpload {
    requests: Arc<Requests>,
    executor: Arc<Executor>,
    path: Path,
    /// The buffered chunks that will form the next part of the upload. `bytes` is their total length.
    chunks: Vec<Bytes>,
    bytes: usize,
    /// The multipart upload that was started in the store. `None` until the first part is full, and while a request is
    /// using it.
    multipart: Option<Multipart>,
}

impl PartsUpload {
    /// Sends the buffered data as the next part of the upload. If `last` is true, also completes the object.
    async fn send_part(&mut self, last: bool) -> io::Result<()> {
        let part: PutPayload = self.chunks.drain(..).collect();
        let bytes = self.bytes;
        let requests = Arc::clone(&self.requests);
        let path = self.path.clone();
        let multipart = self.multipart.take();
        let executor = Arc::clone(&self.executor);
        let is_multipart = multipart.is_some() || !last;
        let with_checksum = requests.checksum_in_parts.load(Relaxed);

        let send = async move {
            let mut multipart = match multipart {
                Some(multipart) => multipart,
                None if last => {
                    requests.put_new(&path, part).await?;
                    return Ok(None);
                }
                None => {
                    let parts = requests.send(0, requests.writer(with_checksum).put_multipart(&path)).await?;
                    Multipart { parts: Some(parts), executor }
                }
            };
            let parts = multipart.parts.as_mut().expect("the upload has ended");
            if bytes > 0 {
                requests.send(bytes, parts.put_part(part)).await?;
            }
            if last {
                // Allow extra time, because a store may join the parts before it responds.
                requests.send(4 * PART_BYTES, parts.complete()).await?;
                multipart.parts = None;
            }
            Ok(Some(multipart))
        };
        let result = self.executor.run(Box::pin(send)).await;

        // The earlier parts are gone, so only the member's next upload can try the opposite checksum setting.
        if let Err(error) = &result
            && is_multipart
            && self.requests.may_be_checksum(error)
        {
            self.requests.checksum_in_parts.store(!with_checksum, Relaxed);
        }
        self.multipart = result?;
        // This is reset only after a success, which `check_not_failed` relies on.
        self.bytes = 0;
        Ok(())
    }

    /// Fails if an earlier write of this upload failed or was cancelled, which has lost the data of a part.
    fn check_not_failed(&self) -> io::Result<()> {
        if self.bytes == PART_BYTES { Err(io::Error::other("the upload has failed before")) } else { Ok(()) }
    }
}

impl Upload for PartsUpload {
    fn write(&mut self, mut chunk: Bytes) -> Call<'_, ()> {
        Box::pin(async move {
            self.check_not_failed()?;
            while !chunk.is_empty() {
                let length = chunk.len().min(PART_BYTES - self.bytes);
                self.chunks.push(chunk.split_to(length));
                self.bytes += length;
                if self.bytes == PART_BYTES {
                    self.send_part(false).await?;
                }
            }
            Ok(())
        })
    }

    fn finish(mut self: Box<Self>) -> Call<'static, ()> {
        Box::pin(async move {
            self.check_not_failed()?;
            self.send_part(true).await
        })
    }

    fn abort(mut self: Box<Self>) -> Call<'static, ()> {
        let parts = self.multipart.as_mut().and_then(|multipart| multipart.parts.take());
        let requests = self.requests;
        self.executor.run(Box::pin(async move {
            let Some(mut parts) = parts else { return Ok(()) };
            requests.send(0, parts.abort()).await
        }))
    }
}

/// A multipart upload that has been started in the store. Dropping it aborts the upload, because stores charge for
/// unfinished parts.
struct Multipart {
    /// The `object_store` handle of the multipart upload; `None` once the upload is completed or aborted.
    parts: Option<Box<dyn MultipartUpload>>,
    executor: Arc<Executor>,
}

impl Drop for Multipart {
    fn drop(&mut self) {
        if let Some(mut parts) = self.parts.take() {
            // If this fails, the parts stay until a lifecycle rule of the bucket removes them.
            self.executor.runtime().spawn(async move { drop(with_timeout(0, parts.abort()).await) });
        }
    }
}
