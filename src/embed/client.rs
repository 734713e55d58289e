//! Defines [`Client`], a thin wrapper around the generated gRPC clients of etcd's v3 API. Embedded members and
//! simulated clusters both hand out this client.

use bytes::Bytes;
use tonic::{Request, Status, metadata::AsciiMetadataValue, transport::Channel};

use crate::{
    types::KeyValue,
    wire::{
        etcdserverpb::{
            AuthenticateRequest, DeleteRangeRequest, PutRequest, RangeRequest, auth_client::AuthClient,
            cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
            maintenance_client::MaintenanceClient, watch_client::WatchClient,
        },
        v3electionpb::election_client::ElectionClient,
        v3lockpb::lock_client::LockClient,
    },
};

/// A client of etcd's v3 API that is connected to one member. Clones share the connection.
///
/// [`get`](Self::get), [`put`](Self::put) and [`delete`](Self::delete) work on single keys. For the rest of the API,
/// use the generated gRPC clients, such as [`kv`](Self::kv) and [`watch`](Self::watch), with the messages in
/// [`pb`](super::pb). Errors have etcd's codes and texts. Nothing is retried, and a write that returns an error may
/// still have been applied.
///
/// ```
/// use kontiki::embed::{Client, pb, tonic::Status};
///
/// async fn count_jobs(client: &Client) -> Result<i64, Status> {
///     let range = pb::RangeRequest {
///         key: "jobs/".into(),
///         range_end: "jobs0".into(),
///         count_only: true,
///         ..Default::default()
///     };
///     Ok(client.kv().range(client.request(range)).await?.into_inner().count)
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    channel: Channel,
    token: Option<AsciiMetadataValue>,
}

/// Creates a client from your own tonic channel, which may connect to Kontiki or to etcd.
impl From<Channel> for Client {
    fn from(channel: Channel) -> Self {
        Self { channel, token: None }
    }
}

macro_rules! services {
    ($($(#[$doc:meta])* $name:ident: $client:ident;)*) => {$(
        $(#[$doc])*
        pub fn $name(&self) -> $client<Channel> {
            // As with etcd's own client, responses have no size limit.
            $client::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
        }
    )*};
}

impl Client {
    /// Reads a key with a linearizable read. Returns `None` if the key does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Status> {
        let range = RangeRequest { key: to_bytes(key), ..RangeRequest::default() };
        let response = self.kv().range(self.request(range)).await?.into_inner();
        let Some(encoded) = response.kvs.first() else { return Ok(None) };
        let kv =
            encoded.decode_kv().map_err(|_| Status::internal("the response has a malformed key-value"))?;
        Ok(Some(kv))
    }

    /// Writes a key. Returns the revision of the write.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64, Status> {
        let put = PutRequest { key: to_bytes(key), value: to_bytes(value), ..PutRequest::default() };
        let response = self.kv().put(self.request(put)).await?.into_inner();
        let header = response.header.ok_or_else(|| Status::internal("the response has no header"))?;
        Ok(header.revision)
    }

    /// Deletes a key. Returns whether it existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Status> {
        let delete = DeleteRangeRequest { key: to_bytes(key), ..DeleteRangeRequest::default() };
        let response = self.kv().delete_range(self.request(delete)).await?.into_inner();
        Ok(response.deleted > 0)
    }

    /// Authenticates as `user`, and returns a client that sends the resulting auth token. Call this again when the
    /// token has expired.
    pub async fn authenticate(&self, user: &str, password: &str) -> Result<Self, Status> {
        let login = AuthenticateRequest { name: user.into(), password: password.into() };
        let token = self.auth().authenticate(login).await?.into_inner().token;
        let token = token.parse().map_err(|_| Status::internal("the token is not valid in a header"))?;
        Ok(Self { channel: self.channel.clone(), token: Some(token) })
    }

    /// Wraps `message` in a request for the generated gRPC clients, and attaches this client's auth token if it has
    /// one.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    services! {
        /// Returns a client of the `KV` service, for ranges, puts, deletes, transactions and compaction.
        kv: KvClient;
        /// Returns a client of the `Watch` service, which streams changes of keys.
        watch: WatchClient;
        /// Returns a client of the `Lease` service, which grants, renews and revokes leases.
        lease: LeaseClient;
        /// Returns a client of the `Cluster` service, which lists and changes the members.
        cluster: ClusterClient;
        /// Returns a client of the `Maintenance` service, for status, alarms, snapshots and leadership transfer.
        maintenance: MaintenanceClient;
        /// Returns a client of the `Auth` service, which manages users and roles.
        auth: AuthClient;
        /// Returns a client of the `Lock` service, for distributed locks.
        lock: LockClient;
        /// Returns a client of the `Election` service, for leader elections among clients.
        election: ElectionClient;
    }
}

fn to_bytes(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}
