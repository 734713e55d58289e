//! The state that all gRPC handlers share: the member, the memory budget, and the rate limit for logging failed logins.
//! The router creates it, and each request's `Client` refers to it.
#![allow(clippy::disallowed_types, reason = "under madsim, tokio's Instant is std's on a simulated clock")]

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::{sync::watch, time::Instant};

use super::{
    LocalMember, LogLimit,
    budget::{Budget, Scheduler},
};

/// The state that all gRPC handlers share, such as the member and the memory budget. Each connection has its own clone,
/// so that requests on different connections do not contend on one reference count.
#[derive(Clone)]
pub(crate) struct Services {
    pub member: Arc<dyn LocalMember>,
    pub budget: Arc<Budget>,
    pub failed_logins: Arc<LogLimit>,
    /// Tracks lock and election calls: each holds a receiver while it waits, or while it is still removing its queued
    /// key. Shutdown waits for all receivers to be dropped.
    pub claims: watch::Sender<()>,
    /// One moment as both an `Instant` and microseconds on the member's clock, used to convert between the two.
    epoch: (Instant, u64),
}

impl Services {
    pub fn new(member: Arc<dyn LocalMember>) -> Self {
        Self {
            budget: Budget::new(member.limits().range_bytes_max, Arc::new(Arc::downgrade(&member))),
            failed_logins: LogLimit::new("failed logins"),
            claims: watch::Sender::new(()),
            epoch: (Instant::now(), member.micros()),
            member,
        }
    }

    /// Returns the current time on the member's clock as an `Instant`, so that usage statistics also follow simulated
    /// time.
    pub fn now(&self) -> Instant {
        self.instant(self.member.micros())
    }

    /// Converts a reading of the member's clock, in microseconds, to an `Instant`.
    pub fn instant(&self, micros: u64) -> Instant {
        let (epoch, epoch_micros) = self.epoch;
        epoch + Duration::from_micros(micros.saturating_sub(epoch_micros))
    }
}

/// The memory budget refers to the member only weakly, because the member's metrics hold the budget, and a strong
/// reference would form a cycle.
impl Scheduler for Weak<dyn LocalMember> {
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        match self.upgrade() {
            Some(member) => member.sleep(duration),
            None => Box::pin(std::future::pending()),
        }
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        if let Some(member) = self.upgrade() {
            member.spawn(task);
        }
    }
}
