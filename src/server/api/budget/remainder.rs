//! The key-values that a response lacks, because they are read only as its client takes them.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::{
    error::Refusal,
    mvcc::{KvBytes, Places},
};

/// A consistent view of the backend. Unlike a pinned revision, it delays no compaction.
pub(crate) trait Source: Send + Sync {
    /// [`Places::read`] on a reader's thread.
    fn read(
        &self,
        places: Places,
        number: u8,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<(Places, Bytes), Refusal>>;
}

/// The last key-values of one operation.
pub(crate) struct Remainder {
    /// Which of the response's [operations](crate::mvcc::OpResponse::operations) lacks them.
    pub slot: usize,
    /// None of these is empty.
    pub chunks: VecDeque<Places>,
    pub source: Arc<dyn Source>,
}

impl Remainder {
    /// How many bytes the key-values that are left take in a message.
    pub fn unread(&self) -> usize {
        self.chunks.iter().map(Places::unread).sum()
    }

    /// Reads the key-values of the first chunk.
    pub async fn read_chunk(&mut self) -> Result<Vec<KvBytes>, Refusal> {
        Ok(Places::key_values(&self.read(1, usize::MAX).await?).collect())
    }

    /// Reads on in the first chunk, as [`Places::read`] does.
    pub async fn read(&mut self, number: u8, bytes_max: usize) -> Result<Bytes, Refusal> {
        let (rest, bytes) =
            self.source.read(self.chunks.pop_front().unwrap_or_default(), number, bytes_max).await?;
        if rest.unread() > 0 {
            self.chunks.push_front(rest);
        }
        Ok(bytes)
    }
}
