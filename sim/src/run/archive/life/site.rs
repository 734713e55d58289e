//! One cluster of a life, with its client.

use std::sync::{Arc, Mutex, MutexGuard};

use kontiki::{
    archive::{Point, TimelineId},
    types::Revision,
    wire::etcdserverpb as pb,
};

use super::{Judged, SECOND, health};
use crate::{
    base::{lock::lock, units::Micros},
    clients::client::Client,
    cluster::{bucket::Bucket, world::World},
    drivers::{
        AnyHost,
        host::{Host as _, Process},
    },
    history::{Call, Op},
    run::archive::{LOOK_EVERY, RECOVERS_WITHIN, chains::intact},
};

/// A cluster. Clones share it.
#[derive(Clone)]
pub(super) struct Site {
    pub world: World<AnyHost>,
    pub bucket: Bucket<AnyHost>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(super) struct State {
    /// The timeline, the point and the bump of the restore that made the cluster. None once the archive has vanished.
    pub source: Option<(TimelineId, Point, u64)>,
    pub started: Micros,
    /// When the cluster had recovered from its last fault; None during a fault.
    pub calm_since: Option<Micros>,
    /// Whether objects were destroyed, and members may not have noticed that yet.
    pub is_harmed: bool,
    is_busy: bool,
}

impl Site {
    pub fn new(world: World<AnyHost>, bucket: Bucket<AnyHost>) -> Self {
        world.back_up_to(bucket.clone());
        Self { world, bucket, state: Arc::default() }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Starts the members, the client and the monitoring.
    pub fn start(&self) {
        self.state().started = self.world.host.now();
        self.set_busy(self.world.rng.chance(700_000));
        self.start_members();
        self.world.host.spawn(Process::WORLD, Box::pin(self.clone().work()));
        self.world.host.spawn(Process::WORLD, Box::pin(health::monitor(self.clone())));
    }

    pub fn start_members(&self) {
        self.world.addresses().into_iter().for_each(|member| self.world.start(member));
    }

    pub async fn stop_members(&self) {
        self.state().calm_since = None;
        for member in self.world.addresses() {
            self.world.stop(member, 30 * SECOND).await;
        }
    }

    /// False once the cluster and its disks are gone.
    pub fn exists(&self) -> bool {
        !self.world.addresses().is_empty()
    }

    pub fn set_busy(&self, is_busy: bool) {
        self.state().is_busy = is_busy;
    }

    pub fn revision(&self) -> Revision {
        self.bucket.record(|record| record.truth.revision())
    }

    /// The newest revision that can really be restored; 0 if there is none.
    pub fn archived(&self) -> Revision {
        let chains = intact(&self.bucket).into_iter().flat_map(|timeline| timeline.chains());
        chains.map(|chain| chain.to.revision).max().unwrap_or(Revision(0))
    }

    async fn work(self) {
        while self.exists() {
            let is_busy = self.state().is_busy;
            match self.world.rng.below(20) {
                _ if !is_busy => false,
                0 => self.compact().await,
                1 => self.call(pb::LeaseGrantRequest { ttl: 3, id: 0 }).await,
                _ => self.put(16).await,
            };
            self.world.host.sleep(self.world.rng.log_between(SECOND / 10, 2 * SECOND)).await;
        }
    }

    /// Calls any member. Returns whether the call has succeeded.
    async fn call(&self, call: impl Into<Call>) -> bool {
        let Some(member) = self.world.anywhere(&self.world.rng) else { return false };
        Client::new(self.world.clone(), Op::OPERATOR, 2 * SECOND).call(member, call).await.reply().is_some()
    }

    /// Writes a value that no other cluster has.
    pub async fn put(&self, bytes: usize) -> bool {
        let rng = &self.world.rng;
        let value: Vec<u8> = (0..bytes / 8).flat_map(|_| rng.bits().to_le_bytes()).collect();
        let key = format!("k{}", rng.below(4));
        self.call(pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() }).await
    }

    pub async fn compact(&self) -> bool {
        self.call(pb::CompactionRequest { revision: self.revision().0, physical: false }).await
    }

    /// Tries until a write succeeds.
    pub async fn write(&self) -> Judged {
        let until = self.world.host.now() + RECOVERS_WITHIN;
        while !self.put(16).await {
            if self.world.host.now() > until {
                return Err(format!("liveness: cluster {} takes no write", self.bucket.cluster));
            }
            self.world.host.sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Writes, and waits until that write can be restored.
    pub async fn catch_up(&self) -> Judged {
        self.write().await?;
        let revision = self.revision();
        self.wait_for("archive/lag: the backup does not catch up", || self.archived() >= revision).await
    }

    /// Fails with `violation` unless `is_met` within the time that a backup has to recover.
    pub async fn wait_for(&self, violation: &str, is_met: impl Fn() -> bool) -> Judged {
        let since = self.world.host.now();
        while !is_met() {
            if self.world.host.now() > since + RECOVERS_WITHIN {
                return Err(format!(
                    "{violation}, in cluster {} since {} ms",
                    self.bucket.cluster,
                    since / 1000
                ));
            }
            self.world.host.sleep(LOOK_EVERY).await;
        }
        Ok(())
    }
}
