//! One of the clusters in the backup scenario, with a client that writes to it in the background. The episodes use
//! [`Site`] to start and stop the cluster, to write, and to wait for its backup.

use std::sync::{Arc, Mutex, MutexGuard};

use kontiki::{
    archive::{Chain, Point, TimelineId},
    types::Revision,
    wire::etcdserverpb as pb,
};

use super::{Checked, SECOND};
use crate::{
    base::{lock::lock, units::Micros},
    clients::client::Client,
    cluster::{bucket::Bucket, simulated::SimCluster},
    drivers::{
        AnyHost,
        host::{Host as _, Process},
    },
    history::{Call, Op},
    run::archive::{POLL_INTERVAL, RECOVERS_WITHIN, chains::intact_timelines},
};

/// One simulated cluster of the backup scenario, with its view of the shared object store. Clones refer to the same
/// cluster.
#[derive(Clone)]
pub(super) struct Site {
    pub cluster: SimCluster<AnyHost>,
    pub bucket: Bucket<AnyHost>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(super) struct State {
    /// The source timeline, restore point and revision bump of the restore that created the cluster. `None` if it was
    /// not created by a restore, or if the archive has vanished since.
    pub source: Option<(TimelineId, Point, u64)>,
    pub started: Micros,
    /// The time since which the cluster has been free of faults, with its backup recovered. `None` from the start of a
    /// fault until that recovery.
    pub stable_since: Option<Micros>,
    /// Whether archived objects of this cluster were destroyed, and its members may not have noticed yet.
    pub is_harmed: bool,
    is_busy: bool,
}

impl Site {
    pub fn new(cluster: SimCluster<AnyHost>, bucket: Bucket<AnyHost>) -> Self {
        cluster.back_up_to(bucket.clone());
        Self { cluster, bucket, state: Arc::default() }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Starts the cluster's members and its background client.
    pub fn start(&self) {
        self.state().started = self.cluster.host.now();
        self.set_busy(self.cluster.rng.chance(700_000));
        self.start_members();
        self.cluster.host.spawn(Process::SIMULATOR, Box::pin(self.clone().work()));
    }

    pub fn start_members(&self) {
        for member in self.cluster.addresses() {
            self.cluster.start(member);
        }
    }

    pub async fn stop_members(&self) {
        self.state().stable_since = None;
        for member in self.cluster.addresses() {
            self.cluster.stop(member, 30 * SECOND).await;
        }
    }

    /// Whether the cluster still exists. It is `false` once the cluster has been destroyed with its disks.
    pub fn exists(&self) -> bool {
        !self.cluster.addresses().is_empty()
    }

    pub fn set_busy(&self, is_busy: bool) {
        self.state().is_busy = is_busy;
    }

    pub fn revision(&self) -> Revision {
        self.bucket.record(|record| record.truth.revision())
    }

    /// Returns the cluster's newest revision that can be restored from undamaged objects, or 0 if there is none.
    pub fn archived(&self) -> Revision {
        self.intact_chains().map(|chain| chain.to.revision).max().unwrap_or(Revision(0))
    }

    /// Returns the chains of all of the cluster's timelines, without damaged objects.
    fn intact_chains(&self) -> impl Iterator<Item = Chain> {
        intact_timelines(&self.bucket).into_iter().flat_map(|timeline| timeline.chains())
    }

    async fn work(self) {
        while self.exists() {
            let is_busy = self.state().is_busy;
            let kind = self.cluster.rng.below(20);
            if is_busy {
                match kind {
                    0 => self.compact().await,
                    1 => self.call(pb::LeaseGrantRequest { ttl: 3, id: 0 }).await,
                    _ => self.put(16).await,
                };
            }
            self.cluster.host.sleep(self.cluster.rng.log_between(SECOND / 10, 2 * SECOND)).await;
        }
    }

    /// Sends `call` to a random member of the cluster, and returns whether it succeeded.
    async fn call(&self, call: impl Into<Call>) -> bool {
        let Some(member) = self.cluster.anywhere(&self.cluster.rng) else { return false };
        Client::new(self.cluster.clone(), Op::OPERATOR, 2 * SECOND).call(member, call).await.reply().is_some()
    }

    /// Puts a random value of `bytes` bytes, which no other cluster will have. Returns whether the put succeeded.
    pub async fn put(&self, bytes: usize) -> bool {
        let rng = &self.cluster.rng;
        let value: Vec<u8> = (0..bytes / 8).flat_map(|_| rng.bits().to_le_bytes()).collect();
        let key = format!("k{}", rng.below(4));
        self.call(pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() }).await
    }

    pub async fn compact(&self) -> bool {
        self.call(pb::CompactionRequest { revision: self.revision().0, physical: false }).await
    }

    /// Retries a put until it succeeds. Returns a violation if none does within `RECOVERS_WITHIN`.
    pub async fn write(&self) -> Checked {
        let until = self.cluster.host.now() + RECOVERS_WITHIN;
        while !self.put(16).await {
            if self.cluster.host.now() > until {
                return Err(format!("liveness: cluster {} takes no write", self.bucket.cluster));
            }
            self.cluster.host.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Writes to the cluster, and waits until that write can be restored from the archive. Returns a violation if that
    /// takes too long.
    pub async fn catch_up(&self) -> Checked {
        self.write().await?;
        let revision = self.revision();
        judge::judged!("archive/lag");
        self.wait_for("archive/lag: the backup does not catch up", || self.archived() >= revision).await
    }

    /// Makes a change that writes no revision, and waits until the archive has moved on. A backup that waits for the
    /// next put would never have it on a quiet cluster.
    pub async fn archive_change_without_revision(&self) -> Checked {
        let rng = &self.cluster.rng;
        let call: Call = match rng.below(2) {
            0 => pb::AuthRoleAddRequest { name: format!("role{:x}", rng.bits()) }.into(),
            _ => pb::LeaseGrantRequest { ttl: 3_600, id: 0 }.into(),
        };
        let applied_before = self.bucket.record(|record| record.truth.applied());
        if !self.call(call).await {
            return Ok(());
        }

        judge::judged!("archive/lag");
        self.wait_for("archive/lag: the backup lacks a change that wrote no revision", || {
            self.intact_chains().any(|chain| chain.to.index.0 > applied_before)
        })
        .await
    }

    /// Waits until `is_met` returns true. Returns an error with the text `violation` if that takes longer than
    /// `RECOVERS_WITHIN`.
    pub async fn wait_for(&self, violation: &str, is_met: impl Fn() -> bool) -> Checked {
        let since = self.cluster.host.now();
        while !is_met() {
            if self.cluster.host.now() > since + RECOVERS_WITHIN {
                return Err(format!(
                    "{violation}, in cluster {} since {} ms",
                    self.bucket.cluster,
                    since / 1000
                ));
            }
            self.cluster.host.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
