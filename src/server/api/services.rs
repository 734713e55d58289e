//! What the handlers of all requests share: the member, the memory budget, and the limits on log lines.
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

/// Each connection has a clone, so that its requests count no references that other connections count too.
#[derive(Clone)]
pub(crate) struct Services {
    pub member: Arc<dyn LocalMember>,
    pub budget: Arc<Budget>,
    pub failed_logins: Arc<LogLimit>,
    /// Has a receiver for each call that waits for a lock or an election, or still gives up its place.
    pub claims: watch::Sender<()>,
    /// One moment, as an instant and on the member's clock.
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

    /// The member's clock as an instant, so that the accounts follow simulated time too.
    pub fn now(&self) -> Instant {
        self.instant(self.member.micros())
    }

    /// The instant at which the member's clock shows `micros`.
    pub fn instant(&self, micros: u64) -> Instant {
        self.epoch.0 + Duration::from_micros(micros.saturating_sub(self.epoch.1))
    }
}

/// The member's metrics hold the budget, so the budget must not keep the member alive.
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
