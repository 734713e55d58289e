//! Stubs that replace the `wire` module, which runs the production HTTP stack over simulated TCP, in builds without
//! madsim. No run of such a build uses that stack, so the methods do nothing or return `None`.

use std::{path::PathBuf, sync::Arc};

use kontiki::{
    raft::Message,
    runtime::{Local, PeerEvent, Runtime},
    server::{Handle, net::Tls, peer::HttpPeers},
};
use tokio::sync::mpsc;

use crate::{
    base::units::Address,
    cluster::net::{Net, Serving, SimPeers},
    drivers::host::{Host, Process},
};

impl<H: Host> Net<H> {
    pub(super) fn http_peers(&self, _: Address) -> Option<HttpPeers> {
        None
    }

    pub(crate) fn dialer(&self, _: Address) -> Option<Arc<Tls>> {
        None
    }

    pub(crate) fn open_http_peers(
        &self,
        _: &SimPeers<H>,
        _: Process,
        _: &Local,
        _: &mpsc::Sender<PeerEvent>,
    ) -> Option<HttpPeers> {
        None
    }

    pub(crate) fn use_http_table_files(&self, _: Address, _: PathBuf) {}

    pub(crate) fn announce_on_wire(&self, _: &SimPeers<H>, message: Message) -> Message {
        message
    }

    pub(crate) fn serve_ports<R: Runtime>(&self, _: Address, _: &Handle<R>, _: bool) -> Option<Serving<R>> {
        None
    }

    pub(super) fn close_ports(&self, _: Address) -> bool {
        false
    }
}
