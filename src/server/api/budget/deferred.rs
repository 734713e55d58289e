//! Deferred values: key-values that are left out of a response in memory, and read from the backend only as fast as the
//! client consumes them. The response encoder reads them, so a large range needs little memory.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::{
    error::Refusal,
    mvcc::{KvBytes, RowLocators},
};

/// A consistent view of the backend, from which a response's deferred values are read. Unlike pinning a revision,
/// holding one does not delay compaction.
pub(crate) trait Source: Send + Sync {
    /// Runs [`RowLocators::read`] on a reader thread. Returns the row locators that remain unread, and the encoded
    /// bytes that were read.
    fn read(
        &self,
        locators: RowLocators,
        number: u8,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<(RowLocators, Bytes), Refusal>>;
}

/// The trailing key-values of one operation's response, which have not been read from the backend yet.
pub(crate) struct DeferredValues {
    /// The index, among the response's [operations](crate::mvcc::OpResponse::operations), of the operation that these
    /// key-values belong to.
    pub slot: usize,
    /// The row locators of the unread key-values, in chunks. No chunk is empty.
    pub chunks: VecDeque<RowLocators>,
    pub source: Arc<dyn Source>,
}

impl DeferredValues {
    /// Returns the encoded size, in bytes, of the key-values that have not been read yet.
    pub fn unread(&self) -> usize {
        self.chunks.iter().map(RowLocators::unread).sum()
    }

    /// Reads all remaining key-values of the next chunk from the backend, and removes that chunk.
    pub async fn read_chunk(&mut self) -> Result<Vec<KvBytes>, Refusal> {
        let fields = self.read(1, usize::MAX).await?;
        Ok(RowLocators::key_values(&fields).collect())
    }

    /// Reads up to `bytes_max` more bytes from the next chunk, encoded as the repeated protobuf field `number`. See
    /// [`RowLocators::read`].
    pub async fn read(&mut self, number: u8, bytes_max: usize) -> Result<Bytes, Refusal> {
        let locators = self.chunks.pop_front().unwrap_or_default();
        let (rest, bytes) = self.source.read(locators, number, bytes_max).await?;
        if rest.unread() > 0 {
            self.chunks.push_front(rest);
        }
        Ok(bytes)
    }
}
