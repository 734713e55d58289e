//! Maintains the leasing proxy's session: the lease to which its leasing keys are attached, and the watch through which
//! it learns that a writer wants one of them released. When the session is lost, the proxy drops its cache and starts
//! another session.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt;
use tonic::{Code, Request, Status};

use super::{Leasing, REVOKE, created_at, held::Release};
use crate::{
    mvcc::{DeleteRequest, Op, TxnRequest},
    server::proxy::{caller::Caller, ordering::revision},
    types::{Instant, KeyRange, LeaseId, prefix_end},
    wire::{
        etcdserverpb::{self as pb, lease_server::Lease},
        kv,
        mvccpb::{Event, event::EventType},
    },
};

/// The safety margin, in milliseconds, by which the proxy assumes that its session's lease expires early, because
/// clocks run at different rates.
const DRIFT_MS: u64 = 1_000;

/// How long the leasing proxy waits before it retries a failed request for its session.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

struct Session {
    lease: LeaseId,
    deadline: Instant,
    /// The store's revision when the session's lease was granted. The watch on the leasing keys starts right after it.
    revision: i64,
}

/// Returns the time before which a lease has certainly not expired, given that its grant or renewal was sent at
/// `sent_at` and returned `ttl` seconds.
fn deadline(sent_at: Instant, ttl: i64) -> Instant {
    sent_at.after((ttl.unsigned_abs() * 1_000).saturating_sub(DRIFT_MS))
}

impl Leasing {
    /// Spawns the task that maintains a leasing session and replaces it whenever it is lost. Returns after the first
    /// attempt to create a session, even if that attempt failed.
    pub(in crate::server::proxy) async fn start(self: Arc<Self>) {
        let first_attempt = self.begin_session().await;
        let runtime = self.runtime().clone();
        runtime.spawn(self.maintain_sessions(first_attempt));
    }

    /// Serves one session after another. `begun` is the outcome of the first attempt to create one.
    async fn maintain_sessions(self: Arc<Self>, mut begun: Result<Session, Status>) {
        // A failure that repeats is logged only once.
        let mut logged = None;
        loop {
            match begun {
                Ok(session) => {
                    logged = None;
                    self.serve(session).await;
                }
                Err(status) => {
                    if logged != Some(status.code()) {
                        logged = Some(status.code());
                        let error = status.message();
                        tracing::warn!(error, "failed to create a leasing session; reads go to the cluster");
                    }
                    self.runtime().sleep(RETRY_PAUSE).await;
                }
            }
            begun = self.begin_session().await;
        }
    }

    fn ttl(&self) -> Duration {
        Duration::from_secs(self.runtime().limits.session_ttl.unsigned_abs())
    }

    async fn begin_session(&self) -> Result<Session, Status> {
        let sent_at = self.runtime().now();
        let grant = Request::new(pb::LeaseGrantRequest { ttl: self.runtime().limits.session_ttl, id: 0 });
        let granted = self.leases.lease_grant(grant).await?.into_inner();
        let lease = LeaseId(granted.id);
        let deadline = deadline(sent_at, granted.ttl);
        self.held().record_renewal(lease, deadline);
        tracing::info!(lease = format!("{:016x}", lease.0), "created leasing session");
        Ok(Session { lease, deadline, revision: revision(granted.header) })
    }

    /// Renews the session's lease and watches the leasing keys until the session is lost. Then drops all cached keys
    /// and revokes the lease.
    async fn serve(self: &Arc<Self>, session: Session) {
        let reason = tokio::select! {
            biased;
            reason = self.keep_alive(&session) => reason,
            reason = self.watch_leasing_keys(&session) => reason,
        };
        self.held().end_session();
        tracing::warn!(reason, "lost leasing session; dropped all cached keys");
        self.revoke_session(session.lease).await;
    }

    /// Revokes the lease of a lost session, because writers are waiting for its leasing keys to disappear. Retries for
    /// as long as the cluster is unavailable: no new session could start in the meantime, and a new leader resets the
    /// lease to its full TTL.
    async fn revoke_session(&self, LeaseId(id): LeaseId) {
        loop {
            let revoke = self.leases.lease_revoke(Request::new(pb::LeaseRevokeRequest { id }));
            match self.runtime().timeout(self.ttl(), revoke).await {
                Some(Ok(_)) => return,
                Some(Err(status)) if status.code() == Code::NotFound => return,
                Some(Err(status)) if status.code() != Code::Unavailable => {
                    let error = status.message();
                    tracing::warn!(error, "failed to revoke the lease of the lost leasing session");
                    return;
                }
                Some(Err(_)) | None => self.runtime().sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn keep_alive(&self, session: &Session) -> &'static str {
        let caller = Caller::default();
        let period = self.ttl() / 3;
        let mut valid_until = session.deadline;
        let mut pause = period;
        loop {
            // Renew when the pause ends, or earlier if the lease is suspected to be gone.
            self.runtime().timeout(pause, self.lease_suspect.notified()).await;
            let sent_at = self.runtime().now();
            let remaining = Duration::from_millis(valid_until.since(sent_at));
            let renewal = self.leases.renew(&caller, session.lease.0);
            pause = match self.runtime().timeout(remaining, renewal).await {
                Some(Ok(renewed)) if renewed.ttl <= 0 => return "the lease has expired or was revoked",
                Some(Ok(renewed)) => {
                    valid_until = deadline(sent_at, renewed.ttl);
                    self.held().record_renewal(session.lease, valid_until);
                    period
                }
                Some(Err(_)) if sent_at < valid_until => RETRY_PAUSE,
                Some(Err(_)) | None => return "the lease could not be renewed in time",
            };
        }
    }

    /// Watches all leasing keys and applies their changes to the cache, reopening the watch if it breaks. Cached keys
    /// stay valid while the watch is down, because writers wait for this proxy. Returns only when the session must be
    /// abandoned, with the reason.
    async fn watch_leasing_keys(self: &Arc<Self>, session: &Session) -> &'static str {
        let key = self.remote.namespace.prefixed(&self.prefix.all().start);
        let mut create = pb::WatchCreateRequest {
            range_end: prefix_end(&key),
            key,
            start_revision: session.revision + 1,
            progress_notify: true,
            ..Default::default()
        };
        // Require a leader, so that a member without one closes the watch and it reopens on a member that sees
        // revocations.
        let caller = Caller::requiring_leader();
        loop {
            if let Ok(mut responses) = self.runtime().cluster.watch(&caller, create.clone()).await {
                while let Some(Ok(response)) = responses.next().await {
                    if response.canceled {
                        return "the watch of the leasing keys was canceled";
                    }
                    let is_progress_notification = response.events.is_empty() && !response.created;
                    if is_progress_notification {
                        create.start_revision = create.start_revision.max(revision(response.header) + 1);
                    }
                    for event in response.events {
                        let Some(revision) = self.apply_event(session, event) else {
                            return "an event is invalid";
                        };
                        create.start_revision = revision + 1;
                    }
                }
            }
            self.runtime().sleep(RETRY_PAUSE).await;
        }
    }

    /// Applies a watch event for a leasing key, a deletion or a revocation request, to the cache. Returns the event's
    /// revision, or `None` if the event is malformed.
    fn apply_event(self: &Arc<Self>, session: &Session, event: Event) -> Option<i64> {
        let mut kv = event.kv.as_ref()?.decode_kv().ok()?;
        self.remote.namespace.strip_key(&mut kv.key);
        self.prefix.strip_key(&mut kv.key);
        self.change(|held| match event.r#type() {
            EventType::Delete => held.handle_deletion(&kv.key, kv.modified),
            EventType::Put if kv.value == REVOKE && kv.lease == session.lease => {
                held.handle_revocation(&kv.key, kv.created, self.runtime().now());
            }
            EventType::Put => {}
        });
        Some(kv.modified.0)
    }

    /// Deletes one of this proxy's leasing keys from the cluster, retrying until that succeeds or the session that owns
    /// the key is over.
    pub(super) async fn release(self: Arc<Self>, Release { key, created, session }: Release) {
        let key = self.prefix.prefixed(&key);
        let delete = DeleteRequest { range: KeyRange::single(key.clone()), prev_kv: false };
        let txn = TxnRequest {
            compare: vec![created_at(&key, created)],
            success: vec![Op::Delete(delete)],
            failure: Vec::new(),
        };
        while self.held().session() == Some(session) {
            if self.remote.txn(&Caller::default(), kv::txn_to_wire(&txn)).await.is_ok() {
                return;
            }
            self.runtime().sleep(RETRY_PAUSE).await;
        }
    }
}
