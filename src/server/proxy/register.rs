//! Lets clients discover gRPC proxies. Each proxy registers its address in the cluster under `--resolver-prefix`, and
//! responds to `MemberList` with the registered proxies in place of the members.

use std::{io, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tonic::{Request, Status};

use super::{kv::KvProxy, lease::LeaseProxy};
use crate::{
    types::prefix_end,
    wire::etcdserverpb::{self as pb, kv_server::Kv, lease_server::Lease},
};

/// How long the proxy waits before it registers again, after a failure or the loss of its lease. etcd uses the same
/// value.
const PAUSE: Duration = Duration::from_secs(1);

/// The registry of a cluster's gRPC proxies, stored as keys in that cluster. It registers this proxy and lists all
/// registered ones.
#[derive(Clone)]
pub(super) struct Register {
    pub(super) kv: KvProxy,
    pub(super) lease: LeaseProxy,
    /// The address at which clients can connect to this proxy (`--advertise-client-url`).
    pub(super) address: String,
    /// The key prefix under which proxies register (`--resolver-prefix`). If empty, this proxy does not register.
    pub(super) prefix: String,
    /// The TTL of the registration's lease, in seconds. It bounds how long the registration outlives a dead proxy.
    pub(super) ttl: i64,
}

/// The JSON value of a proxy's registration key, in the format of the endpoint resolver in etcd's Go client.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    op: u8,
    addr: String,
    /// A string that itself contains JSON: the `Metadata` with the proxy's host name.
    metadata: String,
}

#[derive(Debug, Default, Deserialize)]
struct Metadata {
    #[serde(default)]
    name: String,
}

fn host_name() -> String {
    dns_lookup::get_hostname().unwrap_or_default()
}

fn member(name: String, url: String) -> pb::Member {
    pb::Member { name, client_ur_ls: vec![url], ..pb::Member::default() }
}

impl Register {
    /// Returns the `MemberList` response for clients, which lists the registered proxies as members. If none is
    /// registered, it lists only this proxy.
    pub(super) async fn members(&self) -> Result<pb::MemberListResponse, Status> {
        let mut members = Vec::new();
        if !self.prefix.is_empty() {
            let key = Bytes::from(format!("{}/", self.prefix));
            let range_end = prefix_end(&key);
            let request = pb::RangeRequest { key, range_end, ..pb::RangeRequest::default() };
            let response = self.kv.range(Request::new(request)).await?.into_inner();
            for raw in response.kvs {
                let Ok(kv) = raw.decode_kv() else { continue };
                let Ok(entry) = serde_json::from_slice::<Entry>(&kv.value) else { continue };
                let metadata = serde_json::from_str::<Metadata>(&entry.metadata).unwrap_or_default();
                members.push(member(metadata.name, entry.addr));
            }
        }
        if members.is_empty() {
            members.push(member(host_name(), self.address.clone()));
        }
        Ok(pb::MemberListResponse { header: None, members })
    }

    /// Keeps this proxy registered for as long as the process runs, and registers again whenever the lease is lost.
    pub(super) async fn run(self) {
        loop {
            if let Err(error) = self.register().await {
                tracing::warn!(%error, "failed to create a session");
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Writes this proxy's registration key with a fresh lease, and keeps renewing the lease. Returns when the lease
    /// has expired or a request fails.
    async fn register(&self) -> Result<(), Status> {
        let grant = pb::LeaseGrantRequest { ttl: self.ttl, id: 0 };
        let lease = self.lease.lease_grant(Request::new(grant)).await?.into_inner().id;

        let metadata = json!({ "name": host_name() }).to_string();
        let entry = Entry { op: 0, addr: self.address.clone(), metadata };
        let value = serde_json::to_vec(&entry).map_err(io::Error::from)?;
        let key = format!("{}/{}", self.prefix, self.address).into();
        let put = pb::PutRequest { key, value: value.into(), lease, ..pb::PutRequest::default() };
        self.kv.put(Request::new(put)).await?;
        tracing::info!(addr = self.address, lease_ttl = self.ttl, "registered session with lease");

        let pause = Duration::from_millis(self.ttl.unsigned_abs() * 1_000 / 3);
        loop {
            tokio::time::sleep(pause).await;
            let renewed = self.lease.renew(&Default::default(), lease).await?;
            if renewed.ttl <= 0 {
                tracing::warn!("session expired; possible network partition or server restart");
                return Ok(());
            }
        }
    }
}
