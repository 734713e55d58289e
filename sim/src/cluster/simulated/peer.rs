//! Connects the simulated network's peer requests, other than Raft messages, to a running member. It implements the
//! `Served` trait by calling the member's `Handle`.

use bytes::Bytes;
use kontiki::{
    membership::Member,
    runtime::LeaderRequest,
    server::api::{Connection, MemberApi as _},
    types::{ClusterId, Revision},
};

use super::SimHandle;
use crate::{
    cluster::net::{Coming, ResponseFuture, Served},
    drivers::host::Host,
};

pub(super) struct Peer<H: Host>(pub SimHandle<H>);

impl<H: Host> Served for Peer<H> {
    fn answer(&self, request: LeaderRequest) -> ResponseFuture {
        let handle = self.0.clone();
        Box::pin(async move { handle.serve_as_leader(&request).await })
    }

    fn cluster(&self) -> (ClusterId, Vec<Member>) {
        (self.0.header().cluster, self.0.members_known())
    }

    fn call(&self, request: Bytes) -> Coming<Bytes> {
        let handle = self.0.clone();
        Box::pin(async move { Some(handle.respond_to_member(&request).await) })
    }

    fn read(&self) -> Coming<()> {
        let handle = self.0.clone();
        Box::pin(async move { handle.read_barrier().await.ok() })
    }

    fn hash_kv(&self, at: Revision) -> Coming<(u32, Revision)> {
        let handle = self.0.clone();
        Box::pin(async move {
            let response = handle.hash_kv(at, Connection::default()).await.ok()?;
            Some((response.hash, response.compacted))
        })
    }
}
