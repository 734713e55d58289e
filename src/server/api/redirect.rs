//! Sends the calls of etcd's Go client to its next endpoint while this member has no leader, as when it is cut off from
//! all peers.
//!
//! That client retries even a write if it gets `Unavailable` with the text [`TEXT`], which grpc-go once used for a call
//! that was never sent. So a call gets this response only if nothing was proposed for it. Other clients would report
//! the response as an error, and never get it.
//!
//! The client gives up after 100 attempts, and may know no other endpoint. So each attempt is held first, and is served
//! if a leader returns. With etcd, the client waits until its deadline, or for 100 request timeouts. The holds add up
//! to the same.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, header::USER_AGENT};
use tokio::sync::watch;

use crate::{
    types::NodeId,
    wire::grpc::{parse_timeout, split_path},
};

static CLIENT_VERSION: HeaderName = HeaderName::from_static("client-api-version");
static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// The error text that makes etcd's Go client retry any unary call.
pub(crate) const TEXT: &str = "there is no connection available";

/// The metadata key with which `kontiki ctl` says that it retries a call after [`TEXT`].
pub(crate) const ACCEPTED_KEY: &str = "kontiki-accepts-redirect";

/// An attempt is held for at most this fraction of the time until its deadline. 100 such holds leave under 1 % of it.
const DEADLINE_PARTS: u32 = 20;

/// The state of a call that may be sent to its client's next endpoint.
pub(crate) struct Redirect {
    /// The time from the call's arrival to its deadline, if it has one.
    timeout: Option<Duration>,
    is_due: AtomicBool,
}

impl Redirect {
    /// Returns `None` unless a call of the unary method at `path`, with these `headers`, may be redirected.
    pub(super) fn of(path: &str, headers: &HeaderMap) -> Option<Self> {
        if !is_retried_by_client(headers) {
            return None;
        }
        match split_path(path) {
            ("etcdserverpb.KV" | "etcdserverpb.Lease" | "etcdserverpb.Auth", _) => {}
            ("etcdserverpb.Cluster", "MemberList") => {}
            // Maintenance concerns this member. For changes of the membership, locks and elections, the request's
            // context does not record all that is proposed.
            _ => return None,
        }
        let timeout = headers.get(&TIMEOUT).and_then(|value| parse_timeout(value.to_str().ok()?));
        Some(Self { timeout, is_due: AtomicBool::new(false) })
    }

    /// Returns for how long the call waits for a leader before it is redirected.
    pub(super) fn hold_duration(&self, request_timeout: Duration) -> Duration {
        match self.timeout {
            Some(timeout) => request_timeout.min(timeout / DEADLINE_PARTS),
            None => request_timeout,
        }
    }

    /// Completes once there has been no `leader` for a whole `hold`, which sleeps for [`Self::hold_duration`]. It
    /// never completes on a member that has stopped, whose calls fail with an error of their own.
    pub(super) async fn wait_until_due(
        &self,
        mut leader: watch::Receiver<Option<NodeId>>,
        hold: impl Fn() -> BoxFuture<'static, ()>,
    ) {
        while leader.wait_for(Option::is_none).await.is_ok() {
            let leader_returns = async { leader.wait_for(Option::is_some).await.is_ok() };
            tokio::select! {
                biased;
                is_running = leader_returns => if !is_running { break },
                () = hold() => {
                    self.is_due.store(true, Relaxed);
                    return;
                }
            }
        }
        std::future::pending().await
    }

    /// Returns whether [`Self::wait_until_due`] has completed.
    pub(super) fn is_due(&self) -> bool {
        self.is_due.load(Relaxed)
    }
}

/// Returns whether the client retries a call after [`TEXT`]. Among the users of grpc-go, only etcd's client sends its
/// API version, and it does so in the interceptor that retries.
fn is_retried_by_client(headers: &HeaderMap) -> bool {
    if !headers.contains_key(&CLIENT_VERSION) {
        return false;
    }
    let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    agent.contains("grpc-go/") || headers.contains_key(ACCEPTED_KEY)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GO_CLIENT: [(&str, &str); 2] =
        [("client-api-version", "3.6"), ("user-agent", "app grpc-go/1.71.1")];

    fn redirect(path: &str, metadata: &[(&'static str, &str)]) -> Option<Redirect> {
        let mut headers = HeaderMap::new();
        for (key, value) in metadata {
            headers.insert(*key, value.parse().expect("a header value"));
        }
        Redirect::of(path, &headers)
    }

    #[test]
    fn only_calls_of_etcds_go_client_that_any_member_serves_are_redirected() {
        let put = "/etcdserverpb.KV/Put";
        assert!(redirect(put, &GO_CLIENT).is_some());
        assert!(redirect(put, &GO_CLIENT[1..]).is_none());
        assert!(redirect(put, &[GO_CLIENT[0], ("user-agent", "grpc-java-netty/1.60.0")]).is_none());
        for path in
            ["/etcdserverpb.Cluster/MemberAdd", "/etcdserverpb.Maintenance/Status", "/v3lockpb.Lock/Lock"]
        {
            assert!(redirect(path, &GO_CLIENT).is_none(), "{path}");
        }
    }

    /// Returns after how many seconds the Go client gives up at a single endpoint that has no leader.
    fn seconds_until_client_gives_up(timeout_seconds: Option<u64>) -> u64 {
        let timeout = timeout_seconds.map(Duration::from_secs);
        let mut waited = Duration::ZERO;
        for _ in 0..100 {
            let timeout = timeout.map(|timeout| timeout.saturating_sub(waited));
            let attempt = Redirect { timeout, is_due: AtomicBool::new(false) };
            waited += attempt.hold_duration(Duration::from_secs(7)) + Duration::from_millis(25);
        }
        waited.as_secs()
    }

    #[test]
    fn attempts_outlast_the_deadline_or_the_wait_for_etcd() {
        for timeout in [1, 5, 7, 10, 34, 60, 120] {
            assert!(seconds_until_client_gives_up(Some(timeout)) >= timeout - timeout / 100, "{timeout}");
        }
        assert!(seconds_until_client_gives_up(None) >= 700);
    }
}
