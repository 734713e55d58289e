//! An implementation of `ArchiveStore` that keeps its objects in memory, for tests and the simulator.

use std::{
    collections::BTreeMap,
    future::ready,
    io,
    ops::{Bound, Range},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;

use super::store::{ArchiveStore, Call, Listed, Upload};

/// An archive store in memory. Clones share the objects. An operation takes effect when the method is called, not when
/// its future is polled.
#[derive(Clone, Debug, Default)]
pub struct MemStore(Arc<Mutex<BTreeMap<String, Bytes>>>);

impl MemStore {
    /// Locks and returns the map from object name to contents, so that a test can inspect or damage the objects.
    pub fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find(&self, name: &str) -> io::Result<Bytes> {
        self.objects().get(name).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl ArchiveStore for MemStore {
    fn list<'a>(&'a self, dir: &'a str, after: &'a str, limit: usize) -> Call<'a, Vec<Listed>> {
        let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
        let objects = self.objects();
        let start = Bound::Excluded(after.max(&prefix));
        let listed = objects
            .range::<str, _>((start, Bound::Unbounded))
            .take_while(|(name, _)| name.starts_with(&prefix))
            .take(limit)
            .map(|(name, bytes)| Listed { name: name.clone(), bytes: bytes.len() as u64 })
            .collect();
        Box::pin(ready(Ok(listed)))
    }

    fn get<'a>(&'a self, name: &'a str) -> Call<'a, Bytes> {
        Box::pin(ready(self.find(name)))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Call<'a, Bytes> {
        let part = self.find(name).map(|bytes| {
            let length = bytes.len() as u64;
            let start = range.start.min(length) as usize;
            let end = range.end.min(length) as usize;
            bytes.slice(start..end)
        });
        Box::pin(ready(part))
    }

    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Call<'a, ()> {
        let mut objects = self.objects();
        if objects.contains_key(name) {
            return Box::pin(ready(Err(io::ErrorKind::AlreadyExists.into())));
        }
        objects.insert(name.to_owned(), bytes);
        Box::pin(ready(Ok(())))
    }

    fn upload<'a>(&'a self, name: &'a str) -> Call<'a, Box<dyn Upload>> {
        let upload = MemUpload { store: self.clone(), name: name.to_owned(), bytes: Vec::new() };
        Box::pin(ready(Ok(Box::new(upload) as Box<dyn Upload>)))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Call<'a, ()> {
        self.objects().remove(name);
        Box::pin(ready(Ok(())))
    }
}

struct MemUpload {
    store: MemStore,
    name: String,
    bytes: Vec<u8>,
}

impl Upload for MemUpload {
    fn write(&mut self, chunk: Bytes) -> Call<'_, ()> {
        self.bytes.extend_from_slice(&chunk);
        Box::pin(ready(Ok(())))
    }

    fn finish(self: Box<Self>) -> Call<'static, ()> {
        let Self { store, name, bytes } = *self;
        store.objects().insert(name, bytes.into());
        Box::pin(ready(Ok(())))
    }

    fn abort(self: Box<Self>) -> Call<'static, ()> {
        Box::pin(ready(Ok(())))
    }
}
