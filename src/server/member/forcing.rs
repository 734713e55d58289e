//! Checks with the peers, before `--force-new-cluster` takes effect, that the old cluster is really gone.
//!
//! - No peer may have a leader. Otherwise the flag was probably left on, and the force would remove healthy members and
//!   lose their latest writes.
//! - No peer may have removed this member. A forced member shuts down its old cluster by rejecting the other members'
//!   streams. Peers that have removed it never connect, so they would keep running beside it under the same cluster id.
//!
//! Nothing else stops a force, because operators repeat one that was interrupted.
//!
//! A peer proves that it has a leader by serving a linearizable read. The leader in its status would prove nothing: for
//! an election timeout, that may still be this member, or another one that has stopped.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};

use super::{
    admission::{FORCE_SURVIVOR, Joined, PeerResponses, Urls, sorted_urls},
    bootstrap,
};
use crate::{
    error::Fault,
    membership::{Member, majority},
    runtime::{Absence, Clock as _, Runtime},
    server::settings::MemberOptions,
};

/// How long a force tries to reach each peer. After a reboot, routes and names may work a moment later than the member.
pub const REACH_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a running peer gets to say whether it has removed this member.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a running peer gets for a linearizable read if it has a leader already.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// For how many election timeouts a force waits while a quorum of the peers runs. This member may have been their
/// leader until a moment ago. An election begins within two timeouts, and may have to be repeated.
const ELECTION_TIMEOUTS: u64 = 5;

/// The pause before a failed request is repeated. A read fails early when the leader changes.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns an error if one of the peers in `members` has removed this member, or has a leader. Peers that don't respond
/// in time are ignored.
pub(super) async fn check<R: Runtime>(
    runtime: &R,
    options: &MemberOptions,
    own: &Joined,
    mut members: Vec<Member>,
) -> Result<(), Fault> {
    members.retain(|member| member.id != own.id);
    // A copy of the data may run at another member's URL.
    members.retain(|member| !member.peer_urls.iter().any(|url| options.peer_urls.contains(url)));
    // A slow name server must not make a running peer look stopped.
    let peer_urls = members.iter().flat_map(|member| member.peer_urls.clone()).collect();
    runtime.look_up_ahead(peer_urls).await;
    let attempts = members.iter().map(|member| fetch_peer_cluster(runtime, sorted_urls(&member.peer_urls)));
    let mut running: PeerResponses = join_all(attempts).await.into_iter().flatten().collect();
    let peers: Vec<Urls> = running.keys().cloned().collect();
    check_not_removed(runtime, own, &peers).await?;
    running.retain(|_, (cluster, _)| *cluster == own.cluster);
    check_no_leader(runtime, options, &running).await
}

/// Asks the peer at `urls` for its cluster until it responds. The result is empty if it has not done so in time.
async fn fetch_peer_cluster<R: Runtime>(runtime: &R, urls: Urls) -> PeerResponses {
    let clock = runtime.clock();
    let attempts = async {
        loop {
            let response = bootstrap::fetch_clusters(runtime, [urls.clone()], REACH_TIMEOUT).await;
            if !response.is_empty() {
                return response;
            }
            clock.sleep(RETRY_PAUSE).await;
        }
    };
    tokio::select! {
        biased;
        response = attempts => response,
        () = clock.sleep(REACH_TIMEOUT) => PeerResponses::new(),
    }
}

async fn check_not_removed<R: Runtime>(runtime: &R, own: &Joined, peers: &[Urls]) -> Result<(), Fault> {
    let me = own.id;
    let requests = peers.iter().map(|urls| async move {
        if runtime.fetch_absence(urls.clone(), own.cluster, me).await != Some(Absence::Removed) {
            return Ok(());
        }
        Err(Fault::Refused(format!(
            "--force-new-cluster: the running peer at {} has removed this member ({me}), and would go on as a second \
             cluster. Nothing was forced. Leave this member stopped: it lacks the writes since its removal. If that \
             cluster has no quorum, {FORCE_SURVIVOR}",
            urls.join(",")
        )))
    });
    let clock = runtime.clock();
    tokio::select! {
        biased;
        checked = try_join_all(requests) => checked.map(drop),
        () = clock.sleep(RESPONSE_TIMEOUT) => Ok(()),
    }
}

async fn check_no_leader<R: Runtime>(
    runtime: &R,
    options: &MemberOptions,
    running: &PeerResponses,
) -> Result<(), Fault> {
    let mut timeout = READ_TIMEOUT;
    if can_elect(running) {
        timeout += Duration::from_millis(ELECTION_TIMEOUTS * options.election_ticks * options.tick_ms);
    }
    let requests = running.keys().map(|urls| async move {
        while !runtime.has_leader(urls.clone()).await {
            runtime.clock().sleep(RETRY_PAUSE).await;
        }
        Err::<(), _>(Fault::Refused(format!(
            "--force-new-cluster: the running peer at {} has a leader, so the cluster works. Forcing would remove its \
             members, and lose their latest writes. Nothing was forced. Remove --force-new-cluster from this member's \
             flags, environment and configuration file, and start it again. To replace that cluster on purpose, \
             stop its members first",
            urls.join(",")
        )))
    });
    let clock = runtime.clock();
    tokio::select! {
        biased;
        checked = try_join_all(requests) => checked.map(drop),
        () = clock.sleep(timeout) => Ok(()),
    }
}

/// Returns whether the `running` peers are a quorum without this member, by the member list of any of them.
fn can_elect(running: &PeerResponses) -> bool {
    running.values().any(|(_, members)| {
        let voters: Vec<_> = members.iter().filter(|member| !member.learner).collect();
        let up = voters.iter().filter(|voter| running.contains_key(&sorted_urls(&voter.peer_urls))).count();
        up >= majority(voters.len())
    })
}
