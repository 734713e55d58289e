//! Checks with the peers, before `--force-new-cluster` takes effect, that none of them has removed this member. A
//! forced member shuts down its old cluster by rejecting the other members' streams. Peers that have removed it never
//! connect, so they would keep running beside it under the same cluster id.

use std::time::Duration;

use futures_util::future::try_join_all;

use super::admission::{FORCE_SURVIVOR, Joined};
use crate::{
    error::Fault,
    membership::Member,
    runtime::{Absence, Clock as _, Runtime},
};

/// How long `--force-new-cluster` waits for the peers' responses. It bounds the delay that unreachable peers cause.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks the peers in `members` whether they have removed this member from the cluster, and returns an error if any has.
/// Peers that don't respond in time are ignored.
pub(super) async fn check_not_removed<R: Runtime>(
    runtime: &R,
    own: &Joined,
    mut members: Vec<Member>,
) -> Result<(), Fault> {
    let (me, cluster, clock) = (own.id, own.cluster, runtime.clock());
    members.retain(|member| member.id != me);
    let requests = members.into_iter().map(|peer| async move {
        if runtime.fetch_absence(peer.peer_urls.clone(), cluster, me).await != Some(Absence::Removed) {
            return Ok(());
        }
        Err(Fault::Refused(format!(
            "--force-new-cluster: the running peer at {} has removed this member ({me}), and would go on as a second \
             cluster. Nothing was forced. Leave this member stopped: it lacks the writes since its removal. If that \
             cluster has no quorum, {FORCE_SURVIVOR}",
            peer.peer_urls.join(",")
        )))
    });
    tokio::select! {
        biased;
        checked = try_join_all(requests) => checked.map(drop),
        () = clock.sleep(RESPONSE_TIMEOUT) => Ok(()),
    }
}
