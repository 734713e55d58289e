//! Implements the gRPC proxy's `--namespace`, which confines clients to the keys under a prefix. The proxy's services
//! use it to add the prefix to keys in requests, and to strip it from keys in responses.

use bytes::{Bytes, BytesMut};

use crate::{
    error::Refusal,
    types::{KeyRange, prefix_end},
    wire::{
        RawKeyValue,
        etcdserverpb::{
            RequestOp, ResponseOp, TxnRequest, TxnResponse, request_op::Request, response_op::Response,
        },
        mvccpb::Event,
    },
};

/// A key prefix that the proxy adds to keys in requests and strips from keys in responses. An empty prefix leaves keys
/// unchanged.
#[derive(Clone, Debug, Default)]
pub(super) struct Namespace(Bytes);

impl Namespace {
    pub(super) fn new(prefix: &str) -> Self {
        Self(prefix.to_owned().into())
    }

    pub(super) fn is_none(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the range of all keys in the cluster that begin with the prefix.
    pub(super) fn all(&self) -> KeyRange {
        KeyRange::from_wire(self.0.clone(), prefix_end(&self.0))
    }

    pub(super) fn prefixed(&self, key: &[u8]) -> Bytes {
        let mut prefixed = BytesMut::with_capacity(self.0.len() + key.len());
        prefixed.extend_from_slice(&self.0);
        prefixed.extend_from_slice(key);
        prefixed.freeze()
    }

    /// Translates a client's key range into the cluster's key space by adding the prefix. An empty `key` is rejected
    /// with `EmptyKey`, as it would be without a namespace.
    pub(super) fn prefix_range(&self, key: &mut Bytes, range_end: &mut Bytes) -> Result<(), Refusal> {
        if key.is_empty() {
            return Err(Refusal::EmptyKey);
        }
        if self.is_none() {
            return Ok(());
        }
        *key = self.prefixed(key);
        *range_end = match range_end.as_ref() {
            [] => Bytes::new(),
            // "To the end of the key space" becomes "to the end of the namespace".
            [0] => prefix_end(&self.0),
            end => self.prefixed(end),
        };
        Ok(())
    }

    pub(super) fn prefix_txn(&self, txn: &mut TxnRequest) -> Result<(), Refusal> {
        for compare in &mut txn.compare {
            self.prefix_range(&mut compare.key, &mut compare.range_end)?;
        }
        for RequestOp { request } in txn.success.iter_mut().chain(&mut txn.failure) {
            match request {
                Some(Request::RequestRange(range)) => {
                    self.prefix_range(&mut range.key, &mut range.range_end)?
                }
                Some(Request::RequestPut(put)) => self.prefix_range(&mut put.key, &mut Bytes::new())?,
                Some(Request::RequestDeleteRange(delete)) => {
                    self.prefix_range(&mut delete.key, &mut delete.range_end)?;
                }
                Some(Request::RequestTxn(txn)) => self.prefix_txn(txn)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Strips the prefix from a key that the cluster has returned.
    pub(super) fn strip_key(&self, key: &mut Bytes) {
        let prefix_len = self.0.len().min(key.len());
        *key = key.slice(prefix_len..);
    }

    /// Strips the prefix from the key of an encoded key-value pair that the cluster has returned.
    pub(super) fn strip_kv(&self, kv: &mut RawKeyValue) {
        // Pass on undecodable data unchanged, so that the client reports the error.
        if !self.is_none()
            && let Ok(mut decoded) = kv.decode_kv()
        {
            self.strip_key(&mut decoded.key);
            *kv = RawKeyValue::encode(&decoded);
        }
    }

    /// Strips the prefix from the keys of all `kvs`, like [`Self::strip_kv`].
    pub(super) fn strip_kvs<'a>(&self, kvs: impl IntoIterator<Item = &'a mut RawKeyValue>) {
        for kv in kvs {
            self.strip_kv(kv);
        }
    }

    pub(super) fn strip_txn(&self, txn: &mut TxnResponse) {
        for ResponseOp { response } in &mut txn.responses {
            match response {
                Some(Response::ResponseRange(range)) => self.strip_kvs(&mut range.kvs),
                Some(Response::ResponsePut(put)) => self.strip_kvs(&mut put.prev_kv),
                Some(Response::ResponseDeleteRange(delete)) => self.strip_kvs(&mut delete.prev_kvs),
                Some(Response::ResponseTxn(txn)) => self.strip_txn(txn),
                None => {}
            }
        }
    }

    pub(super) fn strip_event(&self, event: &mut Event) {
        self.strip_kvs(&mut event.kv);
        self.strip_kvs(&mut event.prev_kv);
    }

    /// Returns those of a lease's `keys` that are inside the namespace, with the prefix stripped.
    pub(super) fn strip_keys(&self, keys: Vec<Bytes>) -> Vec<Bytes> {
        keys.into_iter().filter(|key| key.starts_with(&self.0)).map(|key| key.slice(self.0.len()..)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entered(key: &str, end: &str) -> (Bytes, Bytes) {
        let mut key = Bytes::from(key.to_owned());
        let mut end = Bytes::from(end.to_owned());
        Namespace::new("app/").prefix_range(&mut key, &mut end).expect("there is a key");
        (key, end)
    }

    #[test]
    fn prefixed_ranges_stay_inside_the_namespace() {
        assert_eq!(entered("a", ""), ("app/a".into(), "".into()));
        assert_eq!(entered("a", "b"), ("app/a".into(), "app/b".into()));
        assert_eq!(entered("a", "\0"), ("app/a".into(), "app0".into()));
        let mut none = Bytes::new();
        let mut end = Bytes::new();
        assert_eq!(Namespace::new("app/").prefix_range(&mut none, &mut end), Err(Refusal::EmptyKey));
    }

    #[test]
    fn lease_lists_only_keys_inside_the_namespace() {
        let keys = ["app/a", "other/b", "app"].map(Bytes::from).to_vec();
        assert_eq!(Namespace::new("app/").strip_keys(keys), [Bytes::from("a")]);
    }
}
