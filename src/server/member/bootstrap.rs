//! Keeps an initial member of a new cluster out of Raft until enough peers have confirmed that it has not run before.
//! This module does the I/O, and `admission` makes the decision.
//!
//! An initial member first writes a bootstrap marker file beside its WAL, and removes it when it is admitted. So a WAL
//! with a marker holds no vote or acknowledgement, and a start that finds the marker asks the peers again. Until it is
//! admitted, the member serves requests for its member list, but neither votes nor campaigns.

use std::{io, time::Duration};

use futures_util::future::join_all;

use super::{
    admission::{InitialMember, PeerResponses, Urls, Verdict},
    stop_reason::StopReason,
};
use crate::{
    error::Fault,
    runtime::{Clock, Runtime},
    storage::{Disk, DiskFile, OpenMode, Paths, remove_durably},
};

/// The timeout for an initial member's request for a peer's member list, after which it retries. etcd uses the same
/// value.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The initial and the maximum pause between two rounds of member list requests, in milliseconds.
const FIRST_PAUSE_MS: u64 = 50;
const PAUSE_MAX_MS: u64 = 1_000;

/// The delay before the wait for peers is first logged, and the maximum interval between later log messages, in
/// milliseconds.
const FIRST_LOG_AFTER_MS: u64 = 5_000;
const LOG_INTERVAL_MAX_MS: u64 = 60_000;

/// Durably creates the bootstrap marker file, which records that this initial member has not taken part in Raft yet.
pub(super) fn begin(disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
    create_marker(disk, paths)
        .map_err(|error| Fault::io(format!("writing {}", paths.founding.display()), error))
}

fn create_marker(disk: &impl Disk, paths: &Paths) -> io::Result<()> {
    disk.open(&paths.founding, OpenMode::Truncate)?.sync()?;
    disk.sync_dir(&paths.member)
}

/// Durably removes the bootstrap marker file. After this the member takes part in Raft, and its WAL may hold votes and
/// acknowledgements.
pub(super) fn end(disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
    remove_durably(disk, &paths.founding)
        .map_err(|error| Fault::io(format!("removing {}", paths.founding.display()), error))
}

/// Requests the cluster id and the member list from the given peers concurrently. Peers that don't respond within
/// `timeout` are left out of the result.
pub(crate) async fn fetch_clusters<R: Runtime>(
    runtime: &R,
    peers_to_query: impl IntoIterator<Item = Urls>,
    timeout: Duration,
) -> PeerResponses {
    let requests = peers_to_query.into_iter().map(|urls| {
        let runtime = runtime.clone();
        let clock = runtime.clock();
        async move {
            let response = tokio::select! {
                biased;
                response = runtime.fetch_cluster(urls.clone()) => response,
                () = clock.sleep(timeout) => None,
            };
            let (cluster, members) = response?;
            // An empty list says nothing: that member does not know its cluster yet.
            if members.is_empty() {
                return None;
            }
            Some((urls, (cluster, members)))
        }
    });
    join_all(requests).await.into_iter().flatten().collect()
}

/// Queries the peers until the initial member is admitted to the cluster, and then removes its bootstrap marker.
/// Returns an error if the member is rejected.
pub(super) async fn admit<R: Runtime>(
    runtime: &R,
    paths: &Paths,
    initial_member: &InitialMember,
) -> Result<(), StopReason> {
    let clock = runtime.clock();
    let began = clock.now();
    let mut pause = FIRST_PAUSE_MS;
    let mut log_after = FIRST_LOG_AFTER_MS;
    let mut responses = PeerResponses::new();
    loop {
        responses.extend(
            fetch_clusters(runtime, initial_member.peers_to_query(&responses), RESPONSE_TIMEOUT).await,
        );
        let missing = match initial_member.judge(&responses) {
            Verdict::Admitted => return Ok(end(&runtime.disk(), paths)?),
            Verdict::Refused(why) => return Err(StopReason::NotAdmitted(why)),
            Verdict::Waits(missing) => missing,
        };
        let waited = clock.now().since(began);
        if waited >= log_after {
            log_after = waited + log_after.min(LOG_INTERVAL_MAX_MS);
            log_waiting(initial_member, &responses, missing, waited / 1_000);
        }
        clock.sleep(Duration::from_millis(pause)).await;
        pause = (2 * pause).min(PAUSE_MAX_MS);
    }
}

fn log_waiting(initial_member: &InitialMember, responses: &PeerResponses, missing: usize, seconds: u64) {
    if let Some((urls, cluster)) = initial_member.foreign_peer(responses) {
        tracing::warn!(
            peer = urls.join(","), its_cluster = %cluster, our_cluster = %initial_member.cluster,
            error = "cluster ID mismatch",
            "cluster ID mismatch: the member at this URL belongs to another cluster; give all initial members the same \
             --initial-cluster and --initial-cluster-token"
        );
    }
    let silent: Vec<String> = initial_member
        .peers_to_query(responses)
        .iter()
        .filter(|urls| !responses.contains_key(*urls))
        .map(|urls| urls.join(","))
        .collect();
    tracing::warn!(
        seconds,
        missing,
        silent = silent.join(" "),
        "waiting for other members: the data directory is new, so this member starts raft only after enough \
         peers confirm that it has not already been bootstrapped"
    );
}
