//! Adapters between the released trait [`MemberApi`] and the private trait [`LocalMember`], which the gRPC handlers
//! use. They let the handlers serve any `MemberApi`, and implement `MemberApi` for a member's `Handle`.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture, stream::BoxStream};
use tokio::sync::watch;

use super::{
    member_api::{Direct, MemberApi},
    stages::{current_trace, passed, traced},
};
use crate::{
    auth::{AuthStore, Need, Who},
    error::Refusal,
    membership,
    mvcc::{self, RangeChunk, RangeRequest, RangeResponse, TxnRequest, TxnResponse},
    runtime::Runtime,
    server::{
        Handle,
        api::{
            Connection, Header, LeaseInfo, LocalMember, MembersReply, RequestContext, Requester, Reservation,
            ReservedChunks, SnapshotBody, Stage, Status, WatchClient, WatchStream, Work, WriteError,
        },
        settings::{Limits, ReportedVersion},
    },
    state::{Command, Reply},
    types::{LeaseId, NodeId, Revision},
};

/// Converts `member` to the private trait that the gRPC handlers use. This crate's own `Handle` is used directly, and
/// any other implementation is wrapped in an adapter.
pub(super) fn local(member: impl MemberApi) -> Arc<dyn LocalMember> {
    member.direct().map_or_else(|| Arc::new(Foreign(member)) as _, |Direct(local)| local)
}

/// Adapts an external implementation of the released [`MemberApi`] to the private [`LocalMember`] trait.
struct Foreign<M>(M);

/// Implements `LocalMember` for `Foreign`, and `MemberApi` for `Handle`. The methods under `same` and `same_async` have
/// equal signatures in both traits, and just delegate. `foreign` and `handle` contain the remaining methods of each
/// implementation.
macro_rules! adapt {
    (
        same { $(fn $name:ident($($argument:ident: $type:ty),*) -> $output:ty;)* }
        same_async { $(fn $async_name:ident($($async_argument:ident: $async_type:ty),*) -> $async_output:ty;)* }
        foreign { $($foreign:tt)* }
        handle { $($handle:tt)* }
    ) => {
        #[tonic::async_trait]
        impl<M: MemberApi> LocalMember for Foreign<M> {
            // `MemberApi` has no such method, so this is etcd's default.
            fn request_timeout(&self) -> std::time::Duration {
                std::time::Duration::from_secs(7)
            }

            $(fn $name(&self, $($argument: $type),*) -> $output {
                self.0.$name($($argument),*)
            })*
            $(async fn $async_name(&self, $($async_argument: $async_type),*) -> $async_output {
                self.0.$async_name($($async_argument),*).await
            })*
            $($foreign)*
        }

        impl<R: Runtime> MemberApi for Handle<R> {
            $(fn $name(&self, $($argument: $type),*) -> $output {
                LocalMember::$name(self, $($argument),*)
            })*
            $(async fn $async_name(&self, $($async_argument: $async_type),*) -> $async_output {
                LocalMember::$async_name(self, $($async_argument),*).await
            })*
            $($handle)*
        }
    };
}

adapt! {
    same {
        fn header() -> Header;
        fn limits() -> &Limits;
        fn reported_version() -> ReportedVersion;
        fn status() -> Status;
        fn db_size() -> u64;
        fn is_learner() -> bool;
        fn stored_bytes(key: &[u8]) -> usize;
        fn leader() -> &watch::Receiver<Option<NodeId>>;
        fn micros() -> u64;
        fn took(work: Work, micros: u64) -> ();
        fn new_lease_id() -> LeaseId;
        fn downgrade_target() -> Option<String>;
        fn auth_revision() -> Option<u64>;
        fn new_nonce() -> String;
        fn token(simple: String, user: &str, revision: u64) -> Result<String, Refusal>;
        fn members() -> Vec<membership::Member>;
    }
    same_async {
        fn users() -> Arc<AuthStore>;
        fn who(token: &str) -> Result<Who, Refusal>;
        fn permits(who: &Who, needs: &[Need]) -> Result<(), Refusal>;
        fn hash_password(password: String, requester: Requester) -> Result<String, Refusal>;
        fn compare_password(password: String, hash: Bytes, requester: Requester) -> Result<bool, Refusal>;
        fn compaction_finished(revision: Revision) -> Result<(), Refusal>;
        fn lease_renew(ids: &[LeaseId]) -> Result<Vec<i64>, Refusal>;
        fn lease_info(id: LeaseId, keys: bool) -> Result<Option<LeaseInfo>, Refusal>;
        fn lease_list() -> Result<Vec<LeaseId>, Refusal>;
        fn member_add(peer_urls: Vec<String>, learner: bool) -> MembersReply;
        fn member_remove(id: NodeId) -> MembersReply;
        fn member_update(id: NodeId, peer_urls: Vec<String>) -> MembersReply;
        fn move_leader(to: NodeId) -> Result<(), Refusal>;
        fn defragment() -> Result<(), Refusal>;
        fn hash(connection: Connection) -> Result<u32, Refusal>;
        fn hash_kv(revision: Revision, connection: Connection) -> Result<mvcc::Hash, Refusal>;
        fn snapshot() -> Result<SnapshotBody, Refusal>;
    }
    foreign {
        fn is_serving(&self) -> bool {
            true
        }

        fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
            Box::pin(self.0.sleep(duration))
        }

        fn spawn(&self, task: BoxFuture<'static, ()>) {
            self.0.spawn(task);
        }

        async fn read_barrier(&self) -> Result<(), Refusal> {
            self.0.read_barrier().await
        }

        async fn range(&self, request: &RangeRequest, _: String, reservation: &mut Reservation) -> Result<RangeResponse, Refusal> {
            self.0.range(request, reservation).await
        }

        async fn range_chunks(&self, request: &RangeRequest, _: String, reservation: Reservation) -> Result<ReservedChunks, Refusal> {
            self.0.charged_range_chunks(request.clone(), reservation).await
        }

        async fn read_txn(&self, request: &TxnRequest, _: String, reservation: &mut Reservation) -> Result<TxnResponse, Refusal> {
            self.0.read_txn(request, reservation).await
        }

        async fn write(
            &self,
            request: &RequestContext,
            who: Who,
            command: Command,
            reservation: &mut Reservation,
        ) -> Result<(Reply, Header), WriteError> {
            let trace = request.usage().trace.clone();
            let write = self.0.charged_propose(who, command, reservation);
            match trace {
                Some(trace) => traced(trace, write).await,
                None => write.await,
            }
        }

        async fn open_watch(&self, _: Arc<WatchClient>) -> Result<WatchStream, Refusal> {
            self.0.open_watch().await
        }

        async fn member_promote(&self, id: NodeId, token: Option<&str>) -> MembersReply {
            self.0.member_promote_with_token(id, token).await
        }
    }
    handle {
        fn direct(&self) -> Option<Direct> {
            Some(Direct(Arc::new(self.clone())))
        }

        fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send + 'static {
            LocalMember::sleep(self, duration)
        }

        fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
            self.runtime().spawn(task);
        }

        async fn read_barrier(&self) -> Result<(), Refusal> {
            LocalMember::read_barrier(self).await?;
            passed(Stage::Confirm);
            Ok(())
        }

        async fn range(&self, request: &RangeRequest, reservation: &mut Reservation) -> Result<RangeResponse, Refusal> {
            LocalMember::range(self, request, String::new(), reservation).await
        }

        async fn range_chunks(
            &self,
            request: RangeRequest,
            connection: Connection,
        ) -> Result<BoxStream<'static, Result<RangeChunk, Refusal>>, Refusal> {
            let chunks = self.charged_range_chunks(request, Reservation::new(None, connection)).await?;
            Ok(chunks.map(|chunk| Ok(chunk?.0)).boxed())
        }

        async fn charged_range_chunks(&self, request: RangeRequest, reservation: Reservation) -> Result<ReservedChunks, Refusal> {
            LocalMember::range_chunks(self, &request, String::new(), reservation).await
        }

        async fn read_txn(&self, request: &TxnRequest, reservation: &mut Reservation) -> Result<TxnResponse, Refusal> {
            LocalMember::read_txn(self, request, String::new(), reservation).await
        }

        async fn propose(&self, who: Who, command: Command) -> Result<(Reply, Header), Refusal> {
            self.charged_propose(who, command, &mut Reservation::unmetered()).await.map_err(|error| error.refusal())
        }

        async fn charged_propose(&self, who: Who, command: Command, reservation: &mut Reservation) -> Result<(Reply, Header), WriteError> {
            let request = RequestContext::new(reservation.connection().clone());
            request.usage().trace = current_trace();
            LocalMember::write(self, &request, who, command, reservation).await
        }

        async fn open_watch(&self) -> Result<WatchStream, Refusal> {
            LocalMember::open_watch(self, Arc::default()).await
        }

        async fn member_promote(&self, id: NodeId) -> MembersReply {
            LocalMember::member_promote(self, id, None).await
        }

        async fn member_promote_with_token(&self, id: NodeId, token: Option<&str>) -> MembersReply {
            LocalMember::member_promote(self, id, token).await
        }
    }
}
