//! The large responses that wait for their clients. Equal ones are held and counted once.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use futures_util::{Stream, stream};

use crate::{
    server::api::{Connection, PIECE_BYTES, Pace, Permit, Pool, watch_for_stall},
    sync::{Mutex, lock},
};

struct Held {
    text: String,
    _permit: Permit,
}

struct Shared(Arc<Held>);

impl AsRef<[u8]> for Shared {
    fn as_ref(&self) -> &[u8] {
        self.0.text.as_bytes()
    }
}

pub(super) struct Texts {
    pub pool: Arc<Pool>,
    by_hash: Mutex<BTreeMap<u64, Weak<Held>>>,
}

impl Texts {
    pub fn new(pool: Arc<Pool>) -> Self {
        Self { pool, by_hash: Mutex::default() }
    }

    /// Returns a text with its memory, or its length if it is new and gets no `permit` for that.
    pub fn hold(
        &self,
        mut text: String,
        permit: impl FnOnce(usize) -> Option<Permit>,
    ) -> Result<Bytes, usize> {
        if text.len() <= PIECE_BYTES {
            return Ok(text.into());
        }
        let hash = xxhash_rust::xxh3::xxh3_64(text.as_bytes());
        let known = lock(&self.by_hash).get(&hash).and_then(Weak::upgrade);
        if let Some(known) = known.filter(|known| known.text == text) {
            return Ok(Bytes::from_owner(Shared(known)));
        }
        text.shrink_to_fit();
        let held = Arc::new(Held { _permit: permit(text.len()).ok_or(text.len())?, text });
        let mut by_hash = lock(&self.by_hash);
        by_hash.retain(|_, held| held.strong_count() > 0);
        by_hash.insert(hash, Arc::downgrade(&held));
        Ok(Bytes::from_owner(Shared(held)))
    }

    /// Holds a text that can't be made again later.
    pub fn force(&self, text: String, connection: &Connection) -> Bytes {
        self.hold(text, |bytes| Some(self.pool.force(connection, bytes))).expect("a forced permit is missing")
    }

    /// A held text in pieces, by which a client that has stopped reading shows.
    pub fn pieces(
        &self,
        mut text: Bytes,
        connection: &Connection,
    ) -> impl Stream<Item = Result<Bytes, Infallible>> + use<> {
        let pace = Pace::new(connection);
        if text.len() > PIECE_BYTES {
            watch_for_stall(&pace, &self.pool, text.len());
        }
        stream::iter(std::iter::from_fn(move || {
            pace.advance(PIECE_BYTES);
            (!text.is_empty())
                .then(|| Ok(Permit::tie(pace.clone(), text.split_to(text.len().min(PIECE_BYTES)))))
        }))
    }
}
