//! A member registers for a new cluster, and waits for the others.

use std::time::Duration;

use super::registry::{Next, Registry, RegistryError};

/// Why a registry gave no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// It may give one later.
    Passing(String),
    /// It never will.
    Final(Denial),
}

/// Why a member will never get its cluster from a registry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Denial {
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error("discovery: found duplicate id")]
    SameId,
    #[error("{0}")]
    Other(String),
}

impl From<String> for Denial {
    fn from(why: String) -> Self {
        Self::Other(why)
    }
}

/// Where a registry is kept.
pub(super) trait Service {
    /// Reads it. The number is for [`Service::changed`].
    async fn read(&mut self) -> Result<(Registry, i64), Failure>;

    /// Adds an entry for `member`.
    async fn register(&mut self, member: &str, urls: &str) -> Result<(), Failure>;

    /// Waits until the registry may have changed after it was read.
    async fn changed(&mut self, since: i64) -> Result<(), Failure>;
}

/// The longest pause after a failure is 2 to the power of this, in seconds; etcd's value.
const DOUBLINGS_MAX: u32 = 8;

/// Returns the `--initial-cluster` that all members agree on, once there are enough of them.
pub(super) async fn join(service: &mut impl Service, me: &str, urls: &str) -> Result<String, Denial> {
    follow(service, Some(me), urls).await
}

/// The same for a proxy, which does not register.
pub(super) async fn observe(service: &mut impl Service) -> Result<String, Denial> {
    follow(service, None, "").await
}

async fn follow(service: &mut impl Service, me: Option<&str>, urls: &str) -> Result<String, Denial> {
    let mut failures = 0;
    loop {
        let why = match step(service, me, urls).await {
            Ok(Some(cluster)) => return Ok(cluster),
            Ok(None) => {
                failures = 0;
                continue;
            }
            Err(Failure::Final(why)) => return Err(why),
            Err(Failure::Passing(why)) => why,
        };
        failures = DOUBLINGS_MAX.min(failures + 1);
        let pause = Duration::from_secs(1 << failures);
        tracing::warn!(reason = why, backoff = ?pause, "retry connecting to discovery service");
        tokio::time::sleep(pause).await;
    }
}

/// Does what the registry asks for. Returns the cluster if that is complete.
async fn step(service: &mut impl Service, me: Option<&str>, urls: &str) -> Result<Option<String>, Failure> {
    let (registry, read_at) = service.read().await?;
    match registry.next(me).map_err(|error| Failure::Final(error.into()))? {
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
            service.changed(read_at).await?;
        }
    }
    Ok(None)
}
