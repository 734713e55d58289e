//! Translates a write of the emulated v2 API into one v3 transaction, and the transaction's response into a v2 event or
//! error.
//!
//! The error codes match etcd's emulation, which sometimes differs from the native v2 store.

use std::iter;

use bytes::Bytes;

use super::layout::{self, DEPTH_MAX, Layout, depth, is_root, parent};
use crate::{
    error::Refusal,
    mvcc::{
        Compare, CompareResult, CompareTarget, DeleteRequest, Op, OpResponse, PutRequest, RangeRequest,
        TxnRequest, TxnResponse,
    },
    server::api::v2::V2Error,
    types::KeyRange,
    v2::{self, Action, ErrorCode, Event, Method, Node, Request},
};

/// A precondition of a v2 write: the v3 comparison that must hold, and the v2 error code to return if it does not.
type Condition = (Compare, ErrorCode);

pub(super) struct Write<'a> {
    layout: &'a Layout,
    request: &'a Request,
    action: Action,
    /// The path of the node to write: the request's path or, for a `POST`, a new in-order key under it.
    path: String,
}

impl<'a> Write<'a> {
    /// Validates a v2 write request, whose path must already be normalized. For a `POST`, `in_order` supplies the name
    /// of the key to create.
    pub fn new(
        layout: &'a Layout,
        request: &'a Request,
        in_order: impl FnOnce() -> String,
    ) -> Result<Self, V2Error> {
        let action = action(request);
        if is_root(&request.path) {
            return Err(v2::Error::new(ErrorCode::ROOT_READ_ONLY, &request.path, 0).into());
        }
        if request.method != Method::Delete && (request.refresh || request.expiration.is_some()) {
            return Err(ttl_unsupported_error());
        }
        let path = match request.method {
            Method::Post => format!("{}/{}", request.path, in_order()),
            _ => request.path.clone(),
        };
        if matches!(action, Action::Set | Action::Create) && depth(&path) > DEPTH_MAX {
            return Err(Refusal::TooManyOps.into());
        }
        Ok(Self { layout, request, action, path })
    }

    /// Builds the v3 transaction for this v2 write. Its failure branch reads the key and retests each precondition
    /// separately, to find out which one failed.
    pub fn transaction(&self) -> TxnRequest {
        let compare: Vec<Compare> = self.conditions().into_iter().map(|(compare, _)| compare).collect();
        let read = Op::Range(RangeRequest::of(KeyRange::single(self.layout.file(&self.path))));
        let tests = compare.iter().map(|compare| only_if(compare.clone(), Vec::new()));
        let failure = iter::once(read).chain(tests).collect();

        let mut success = self.changes();
        success.push(put(self.layout.action(), self.action.name(), false));
        TxnRequest { compare, success, failure }
    }

    /// Returns whether this write targets a directory. Updates and compare operations always target keys, regardless of
    /// the request's `dir` flag.
    fn is_directory(&self) -> bool {
        match self.action {
            Action::Set | Action::Create => self.request.dir,
            Action::Delete => self.request.dir || self.request.recursive,
            _ => false,
        }
    }

    fn ancestors(&self) -> impl Iterator<Item = &str> {
        iter::successors(Some(parent(&self.path)), |path| Some(parent(path)))
            .take_while(|path| !is_root(path))
    }

    fn conditions(&self) -> Vec<Condition> {
        let Self { layout, request, path, .. } = self;
        let file = KeyRange::single(layout.file(path));
        let directory = KeyRange::single(layout.directory(path));
        let parents = self
            .ancestors()
            .map(|path| (compare_absent(KeyRange::single(layout.file(path))), ErrorCode::NOT_DIR));
        match self.action {
            Action::Set if request.dir => {
                parents.chain([(compare_absent(file), ErrorCode::NOT_DIR)]).collect()
            }
            Action::Set => parents.chain([(compare_absent(directory), ErrorCode::NOT_FILE)]).collect(),
            Action::Create => [file, directory]
                .map(|key| (compare_absent(key), ErrorCode::NODE_EXIST))
                .into_iter()
                .chain(parents)
                .collect(),
            Action::Update => {
                vec![
                    (compare_absent(directory), ErrorCode::NOT_FILE),
                    (compare_present(file), ErrorCode::NOT_FILE),
                ]
            }
            Action::Delete if request.recursive => vec![(compare_present(directory), ErrorCode::NODE_EXIST)],
            Action::Delete if request.dir => {
                vec![(compare_absent(layout.below(path, 1)), ErrorCode::DIR_NOT_EMPTY)]
            }
            Action::Delete => vec![(compare_absent(directory), ErrorCode::NOT_FILE)],
            // Compare-and-swap and compare-and-delete.
            _ => {
                let mut conditions = Vec::with_capacity(4);
                conditions.push((compare_absent(directory), ErrorCode::NOT_FILE));
                conditions.push((compare_present(file.clone()), ErrorCode::KEY_NOT_FOUND));
                if request.prev_index != 0 {
                    let target = CompareTarget::Mod(layout::revision(request.prev_index));
                    conditions.push((compare_equal(file.clone(), target), ErrorCode::TEST_FAILED));
                }
                if !request.prev_value.is_empty() {
                    let target = CompareTarget::Value(request.prev_value.clone().into());
                    conditions.push((compare_equal(file, target), ErrorCode::TEST_FAILED));
                }
                conditions
            }
        }
    }

    /// Returns the v3 operations that carry out this write. The first one puts or deletes the node itself, and returns
    /// its previous state.
    fn changes(&self) -> Vec<Op> {
        let Self { layout, request, path, .. } = self;
        let key = if self.is_directory() { layout.directory(path) } else { layout.file(path) };
        if request.method == Method::Delete {
            let mut changes = vec![Op::Delete(DeleteRequest { range: KeyRange::single(key), prev_kv: true })];
            if self.action == Action::Delete && request.recursive {
                // Each level below the directory is a key range of its own.
                let levels_max = DEPTH_MAX.saturating_sub(depth(path));
                let ranges = (1..=levels_max).map(|levels| layout.below(path, levels));
                changes.extend(ranges.map(|range| Op::Delete(DeleteRequest { range, prev_kv: false })));
            }
            return changes;
        }

        let mut changes = vec![put(key, &request.value, true)];
        if matches!(self.action, Action::Set | Action::Create) {
            for ancestor in self.ancestors() {
                let key = layout.directory(ancestor);
                let is_missing = compare_absent(KeyRange::single(key.clone()));
                changes.push(only_if(is_missing, vec![put(key, "", false)]));
            }
        }
        changes
    }

    /// Converts the response to [`Write::transaction`] into the v2 event for this write, or the v2 error if it failed.
    pub fn outcome(&self, response: &TxnResponse) -> Result<Event, V2Error> {
        let index = layout::index(response.revision);
        let previous_kv = match response.responses.first() {
            Some(OpResponse::Put(done)) => done.prev_kv.as_ref(),
            Some(OpResponse::Delete(done)) => done.prev_kvs.first(),
            Some(OpResponse::Range(found)) => found.kvs.first(),
            Some(OpResponse::Txn(_)) | None => None,
        };
        let previous = self.layout.nodes(previous_kv)?.pop();

        if !response.succeeded {
            let code = self.failed_condition(response);
            if code == ErrorCode::TEST_FAILED
                && let Some(node) = &previous
            {
                return Err(v2::Error::new(code, self.describe_mismatch(node), index).into());
            }
            return Err(v2::Error::new(code, &self.request.path, index).into());
        }

        let deletes = self.request.method == Method::Delete;
        let is_directory = self.is_directory();
        if deletes && previous.is_none() {
            let code = if is_directory { ErrorCode::NODE_EXIST } else { ErrorCode::KEY_NOT_FOUND };
            return Err(v2::Error::new(code, &self.request.path, index).into());
        }

        let created_index = previous.as_ref().map_or(index, |node| node.created_index);
        let mut node = Node::new(&self.path, created_index, index);
        node.dir = is_directory;
        node.value = if deletes || is_directory { None } else { Some(self.request.value.clone()) };

        let mut event = Event::new(self.action, node, index);
        // As in etcd, a deleted directory appears only as the event's previous node.
        if deletes && is_directory {
            event.node = None;
        }
        event.prev_node = previous;
        Ok(event)
    }

    /// Returns the error code of the first precondition that did not hold, according to the failure branch in
    /// `response`.
    fn failed_condition(&self, response: &TxnResponse) -> ErrorCode {
        // The branch reads the key, and then tests each condition.
        let tests = response.responses.iter().skip(1);
        for ((_, code), test) in self.conditions().into_iter().zip(tests) {
            if let OpResponse::Txn(test) = test
                && !test.succeeded
            {
                return code;
            }
        }
        ErrorCode::RAFT_INTERNAL
    }

    /// Formats the `cause` text for a failed compare-and-swap or compare-and-delete. As in etcd, it shows the key's v3
    /// revision instead of its v2 index.
    fn describe_mismatch(&self, node: &Node) -> String {
        let Request { prev_value, prev_index, .. } = self.request;
        let value = node.value.as_deref().unwrap_or_default();
        let revision = node.modified_index + 1;
        let value_matches = prev_value.is_empty() || prev_value == value;
        let index_matches = *prev_index == 0 || *prev_index == revision;

        let values = format!("[{prev_value} != {value}]");
        let indexes = format!("[{prev_index} != {revision}]");
        match (value_matches, index_matches) {
            (false, true) => values,
            (true, false) => indexes,
            _ => format!("{values} {indexes}"),
        }
    }
}

pub(super) fn ttl_unsupported_error() -> V2Error {
    v2::Error::new(ErrorCode::RAFT_INTERNAL, "TTLs are unsupported", 0).into()
}

fn action(request: &Request) -> Action {
    let compares = request.prev_index != 0 || !request.prev_value.is_empty();
    match (request.method, request.prev_exist) {
        (Method::Delete, _) if compares => Action::CompareAndDelete,
        (Method::Delete, _) => Action::Delete,
        (Method::Post, _) | (_, Some(false)) => Action::Create,
        _ if compares => Action::CompareAndSwap,
        (_, Some(true)) => Action::Update,
        (_, None) => Action::Set,
    }
}

fn compare_equal(range: KeyRange, target: CompareTarget) -> Compare {
    Compare { range, target, result: CompareResult::Equal }
}

fn compare_absent(range: KeyRange) -> Compare {
    compare_equal(range, CompareTarget::Version(0))
}

fn compare_present(range: KeyRange) -> Compare {
    Compare { result: CompareResult::Greater, ..compare_absent(range) }
}

fn only_if(compare: Compare, success: Vec<Op>) -> Op {
    Op::Txn(TxnRequest { compare: vec![compare], success, failure: Vec::new() })
}

fn put(key: Bytes, value: &str, prev_kv: bool) -> Op {
    Op::Put(PutRequest { key, value: value.to_owned().into(), prev_kv, ..PutRequest::default() })
}
