//! Joins a new member to a running cluster (`--initial-cluster-state existing`). It fetches the peers' member lists
//! until `admission` can decide whether the member may join.

use std::time::Duration;

use super::{
    admission::{self, Joined, Lagging, sorted_urls},
    aliases, bootstrap,
    stop_reason::StopReason,
};
use crate::{
    runtime::{Absence, Clock as _, Runtime},
    server::settings::MemberOptions,
};

/// The timeout for a joining member's request for a peer's member list.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a joining member waits for its peers to agree on the member list, in milliseconds. Meanwhile it polls them
/// every `PAUSE`.
const LAG_MAX_MS: u64 = 5_000;
const PAUSE: Duration = Duration::from_millis(100);

/// Fetches the peers' member lists, and returns this member's identity in the cluster if it may join.
pub(super) async fn join<R: Runtime>(runtime: &R, options: &MemberOptions) -> Result<Joined, StopReason> {
    let others: Vec<_> = options
        .cluster
        .iter()
        .filter(|(name, _)| **name != options.name)
        .map(|(_, urls)| sorted_urls(urls))
        .collect();
    // The join fails if no peer responds to the first request, so its timeout must not go to a slow name server.
    runtime.look_up_ahead(others.concat()).await;

    let clock = runtime.clock();
    let mut responses = bootstrap::fetch_clusters(runtime, others.clone(), RESPONSE_TIMEOUT).await;
    let deadline = clock.now().after(LAG_MAX_MS);
    loop {
        let resolved = runtime.resolve_hosts(aliases::names_to_resolve(&options.cluster, &responses)).await;
        let (cluster, respelled) = aliases::use_listed_urls(&options.cluster, responses.clone(), &resolved);
        let is_last = clock.now() >= deadline;
        let mut lagging = Lagging::new();
        if is_last {
            // Accept lagging peers now: without this member there may be no leader for them to catch up from.
            for ((urls, me), cluster) in admission::peers_missing_id(&options.name, &cluster, &respelled) {
                if runtime.fetch_absence(urls.clone(), cluster, me).await == Some(Absence::Unknown) {
                    lagging.insert((urls, me));
                }
            }
        }

        let has_client_urls = !options.client_urls.is_empty();
        let mut why = match admission::join(&options.name, has_client_urls, &cluster, &respelled, &lagging) {
            Ok(joined) => return Ok(joined),
            Err(why) => why,
        };
        // If the peers agree, none of them lags, so there is nothing to wait for.
        if is_last || admission::member_lists_agree(&respelled) {
            for error in resolved.values().filter_map(|addresses| addresses.as_ref().err()) {
                why = format!("{why} ({error})");
            }
            return Err(StopReason::NotAdmitted(why));
        }

        clock.sleep(PAUSE).await;
        responses.extend(bootstrap::fetch_clusters(runtime, others.clone(), RESPONSE_TIMEOUT).await);
    }
}
