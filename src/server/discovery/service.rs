//! The loop in which a member registers with a discovery service and waits for the other initial members. It retries
//! transient failures, and uses the v2 and v3 services through the [`Service`] trait.

use std::time::Duration;

use super::registry::{Next, Registry, RegistryError};

/// Why a request to the discovery service failed, classified by whether to retry it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// A transient failure, which is retried after a backoff.
    Transient(String),
    /// A permanent failure, which ends discovery.
    Permanent(JoinError),
}

/// A permanent error of discovery through a registry, which no retry can fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum JoinError {
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error("discovery: found duplicate id")]
    SameId,
    #[error("{0}")]
    Other(String),
}

impl From<String> for JoinError {
    fn from(why: String) -> Self {
        Self::Other(why)
    }
}

/// A client of the discovery service that stores the registry, using etcd's v2 or v3 API.
pub(super) trait Service {
    /// Reads the registry. Also returns the revision or v2 index of the read, to pass to [`Service::wait_for_change`].
    async fn read(&mut self) -> Result<(Registry, i64), Failure>;

    /// Adds an entry for `member` to the registry. `urls` holds the member's `name=url` pairs.
    async fn register(&mut self, member: &str, urls: &str) -> Result<(), Failure>;

    /// Waits until the registry may have changed after the revision or v2 index `since`.
    async fn wait_for_change(&mut self, since: i64) -> Result<(), Failure>;
}

/// Caps the exponential backoff after a failed discovery request at 2 to the power of this value, in seconds, as in
/// etcd.
const DOUBLINGS_MAX: u32 = 8;

/// Registers the member with the id `me` and waits until enough members have registered. Returns the
/// `--initial-cluster` that they all agree on.
pub(super) async fn join(service: &mut impl Service, me: &str, urls: &str) -> Result<String, JoinError> {
    wait_for_members(service, Some(me), urls).await
}

/// Waits until enough members have registered and returns their `--initial-cluster`, without registering. Proxies use
/// this.
pub(super) async fn observe(service: &mut impl Service) -> Result<String, JoinError> {
    wait_for_members(service, None, "").await
}

async fn wait_for_members(
    service: &mut impl Service,
    me: Option<&str>,
    urls: &str,
) -> Result<String, JoinError> {
    let mut failures = 0;
    loop {
        let why = match step(service, me, urls).await {
            Ok(Some(cluster)) => return Ok(cluster),
            Ok(None) => {
                failures = 0;
                continue;
            }
            Err(Failure::Permanent(why)) => return Err(why),
            Err(Failure::Transient(why)) => why,
        };
        failures = DOUBLINGS_MAX.min(failures + 1);
        let pause = Duration::from_secs(1 << failures);
        tracing::warn!(reason = why, backoff = ?pause, "retry connecting to discovery service");
        tokio::time::sleep(pause).await;
    }
}

/// Reads the registry once, and then registers this member or waits for a change, as needed. Returns the initial
/// cluster once all its members have registered, and `None` before that.
async fn step(service: &mut impl Service, me: Option<&str>, urls: &str) -> Result<Option<String>, Failure> {
    let (registry, read_at) = service.read().await?;
    match registry.next(me).map_err(|error| Failure::Permanent(error.into()))? {
        Next::Found(cluster) => {
            tracing::info!(cluster, "found all needed peers from discovery service");
            return Ok(Some(cluster));
        }
        Next::Register => {
            let me = me.expect("only a member is told to register");
            service.register(me, urls).await?;
            tracing::info!(member = me, urls, "register member itself successfully");
        }
        Next::Wait(missing) => {
            tracing::info!(missing, "waiting for peers from discovery service");
            service.wait_for_change(read_at).await?;
        }
    }
    Ok(None)
}
