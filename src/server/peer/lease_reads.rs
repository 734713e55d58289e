//! Asks the leader for the time to live of leases, over a limited number of connections that are used again.

use std::sync::Arc;

use tokio::sync::Semaphore;

use super::{
    ASK_TIMEOUT,
    client::{ClientError, Renewer},
};
use crate::{
    server::{
        api::LeaseInfo,
        net::Tls,
        transport::{Environment, link::Peer},
    },
    sync::{Mutex, lock},
    types::LeaseId,
};

const CONNECTIONS_MAX: usize = 32;

/// The connections to one peer.
pub(super) struct LeaseReads {
    turns: Semaphore,
    idle: Mutex<Vec<Renewer>>,
}

impl LeaseReads {
    pub fn new() -> Self {
        Self { turns: Semaphore::new(CONNECTIONS_MAX), idle: Mutex::default() }
    }

    pub async fn read(
        &self,
        tls: &Arc<Tls>,
        peer: &Peer<impl Environment>,
        id: LeaseId,
        keys: bool,
    ) -> Result<LeaseInfo, ClientError> {
        let _turn = self.turns.acquire().await;
        let (url, mut client) =
            (peer.url(), lock(&self.idle).pop().unwrap_or_else(|| Renewer::new(tls.clone())));
        let info = Box::pin(client.lease_info(&url, id, keys, ASK_TIMEOUT)).await;
        if let Err(ClientError::Unreachable { .. }) = info {
            peer.url_failed(&url);
            // The others may be as dead, and each would cost a timeout.
            lock(&self.idle).clear();
        } else {
            lock(&self.idle).push(client);
        }
        info
    }
}
