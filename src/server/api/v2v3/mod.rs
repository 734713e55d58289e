//! Emulates the v2 API on the v3 keys under a prefix (`--experimental-enable-v2v3`), as etcd 3.5 does. TTLs are not
//! supported.
//!
//! A write is one v3 transaction (see `write`), a read is linearizable and sees a single revision, and a watch is a v3
//! watch on the whole prefix (see `events`). All run without a user, so they are rejected while v3 authentication is
//! enabled.

mod events;
mod in_order;
mod layout;
mod write;

use std::{collections::BTreeMap, sync::Arc};

use async_stream::stream;
use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture};
use in_order::InOrder;
use layout::Layout;
use write::Write;

use super::{
    Connection, LocalMember, RequestContext, Services, WriteError,
    client::Client,
    queue_keys, quota,
    v2::{V2Api, V2Error, V2Header, V2Watch},
};
use crate::{
    auth::Need,
    error::Refusal,
    mvcc::RangeRequest,
    state::{Command, Reply},
    types::{KeyRange, Revision},
    v2::{self, Action, ErrorCode, Event, Method, Node, Request},
    watch::Create,
};

/// An emulated v2 store whose nodes are v3 keys under a prefix.
pub(crate) struct V2OverV3<M> {
    member: M,
    layout: Layout,
    services: Arc<Services>,
    in_order: InOrder,
}

impl<M: LocalMember + V2Api> V2OverV3<M> {
    /// Creates an emulated v2 store on the v3 keys under `prefix`. Its range reads count against the memory budget in
    /// `services`.
    pub(crate) fn new(member: M, prefix: &str, services: Arc<Services>) -> Self {
        let in_order = InOrder::new(member.header().member);
        Self { member, layout: Layout { prefix: prefix.to_owned() }, services, in_order }
    }

    /// Returns a `Client` with no credentials and a connection of its own, for one v3 operation on behalf of the v2
    /// API.
    fn client(&self, skips_prefix_quotas: bool) -> Client {
        let mut context = RequestContext::new(Connection::default());
        context.skips_prefix_quotas = skips_prefix_quotas;
        Client::new(self.services.clone(), context)
    }

    /// Reads the v2 nodes stored in `range` at `revision`, where 0 means the current revision. Also returns the store's
    /// current revision.
    async fn nodes(&self, range: KeyRange, revision: Revision) -> Result<(Vec<Node>, Revision), Refusal> {
        let request = RangeRequest { revision, ..RangeRequest::of(range) };
        let client = self.client(false);
        let mut reservation = client.reservation();
        let found = client
            .read(|| Need::of_range(&request), |user| self.member.range(&request, user, &mut reservation))
            .await?;

        let mut nodes = self.layout.nodes(&found.kvs)?;
        // A range is a single operation, so all its deferred values are in the first element.
        if let Some(deferred) = reservation.deferred.first_mut() {
            while !deferred.chunks.is_empty() {
                let kvs = deferred.read_chunk().await?;
                nodes.extend(self.layout.nodes(&kvs)?);
            }
        }
        Ok((nodes, found.revision))
    }

    async fn get(&self, request: &Request) -> Result<Event, V2Error> {
        let path = &request.path;
        self.member.read_barrier().await?;
        let (mut found, revision) = self.nodes(KeyRange::single(self.layout.file(path)), Revision(0)).await?;
        if found.is_empty() {
            (found, _) = self.nodes(KeyRange::single(self.layout.directory(path)), revision).await?;
        }

        let index = layout::index(revision);
        let mut node = if layout::is_root(path) {
            directory(Node::new(path, 0, 0))
        } else {
            found.pop().ok_or_else(|| v2::Error::new(ErrorCode::KEY_NOT_FOUND, path, index))?
        };

        if node.dir {
            // The directory's descendants, keyed by their parents' paths.
            let mut children = BTreeMap::<String, Vec<Node>>::new();
            for levels in 1.. {
                let (nodes, _) = self.nodes(self.layout.below(path, levels), revision).await?;
                let descends = request.recursive && nodes.iter().any(|node| node.dir);
                for node in nodes {
                    children.entry(layout::parent(&node.key).to_owned()).or_default().push(node);
                }
                if !descends || levels == layout::DEPTH_MAX {
                    break;
                }
            }
            attach_children(&mut node, &mut children, request.sorted);
        }
        Ok(Event::new(Action::Get, node, index))
    }

    async fn write(&self, request: &Request) -> Result<Event, V2Error> {
        let write = Write::new(&self.layout, request, || self.in_order.name(self.member.now()))?;
        if request.method != Method::Delete {
            quota::check(&self.member, quota::put(request.path.as_bytes(), request.value.as_bytes())).await?;
        }

        // A deletion also puts the key that records its action, so it is exempted from prefix quotas.
        let keys = [self.layout.file(&request.path), self.layout.directory(&request.path)];
        let deletes =
            request.method == Method::Delete && keys.iter().any(|key| self.member.stored_bytes(key) > 0);
        let client = self.client(deletes);

        let result =
            client.write(Command::Txn(write.transaction()), &mut client.unmetered_reservation()).await;
        match result {
            Ok((Reply::Txn(response), _)) => write.outcome(&response),
            Ok(_) => Err(Refusal::Stopped.into()),
            Err(WriteError::OverQuota(cause)) => {
                Err(v2::Error::new(ErrorCode::RAFT_INTERNAL, cause, 0).into())
            }
            Err(WriteError::Refused(refusal)) => Err(refusal.into()),
        }
    }

    async fn open_watch(&self, request: Request) -> Result<V2Watch, V2Error> {
        let start = if request.since == 0 { Revision(0) } else { layout::revision(request.since) };
        // Check for compaction first: a v3 watch reports it only after its creation, when the HTTP status is already
        // sent.
        if self.nodes(KeyRange::single(self.layout.action()), start).await == Err(Refusal::Compacted) {
            let cause = format!("the requested history has been compacted [{}]", request.since);
            return Err(
                v2::Error::new(ErrorCode::EVENT_INDEX_CLEARED, cause, self.v2_header().etcd_index).into()
            );
        }

        let create = Create { prev_kv: true, ..Create::of(self.layout.all(), start) };
        let mut watch = queue_keys::open_watch(&self.client(false), create).await?;
        let created = watch.frame().await.filter(|frame| !frame.canceled).ok_or(Refusal::WatchCanceled)?;

        let layout = self.layout.clone();
        let count = if request.stream { usize::MAX } else { 1 };
        let events = stream! {
            while let Some(frame) = watch.frame().await.filter(|frame| !frame.canceled) {
                for event in events::of_frame(&layout, &frame) {
                    if events::concerns(&request, &event) {
                        yield event;
                    }
                }
            }
        };
        Ok(V2Watch { start_index: layout::index(created.revision), events: events.take(count).boxed() })
    }
}

/// Builds the tree under `directory`, by recursively moving in the nodes from `children`, which is keyed by parent
/// path.
fn attach_children(directory: &mut Node, children: &mut BTreeMap<String, Vec<Node>>, sorted: bool) {
    directory.nodes = children.remove(&directory.key).unwrap_or_default();
    if sorted {
        directory.nodes.sort_by(|a, b| a.key.cmp(&b.key));
    }
    for child in directory.nodes.iter_mut().filter(|child| child.dir) {
        attach_children(child, children, sorted);
    }
}

fn directory(mut node: Node) -> Node {
    node.dir = true;
    node
}

fn with_clean_path(mut request: Request) -> Request {
    request.path = v2::clean(&request.path);
    request
}

impl<M: LocalMember + V2Api> V2Api for V2OverV3<M> {
    fn request(&self, request: Request) -> BoxFuture<'_, Result<Event, V2Error>> {
        let request = with_clean_path(request);
        Box::pin(async move {
            match request.method {
                Method::Get => self.get(&request).await,
                Method::Put | Method::Post | Method::Delete => self.write(&request).await,
                // `Sync`, which expires nodes.
                _ => Err(write::ttl_unsupported_error()),
            }
        })
    }

    fn watch(&self, request: Request) -> BoxFuture<'_, Result<V2Watch, V2Error>> {
        self.open_watch(with_clean_path(request)).boxed()
    }

    fn result_bytes(&self, request: &Request) -> usize {
        if request.wait {
            return 0;
        }
        let key = self.layout.file(&v2::clean(&request.path));
        request.value.len() + self.member.stored_bytes(&key)
    }

    fn v2_header(&self) -> V2Header {
        V2Header { etcd_index: layout::index(self.member.header().revision), ..self.member.v2_header() }
    }

    /// Returns all zeros: as in etcd, the v2 emulation keeps no statistics.
    fn store_stats(&self) -> v2::Stats {
        v2::Stats::default()
    }

    fn now(&self) -> v2::Timestamp {
        self.member.now()
    }
}
