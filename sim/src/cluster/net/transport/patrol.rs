//! Liveness checks of the production peer transport, run once a second in each member process. After the faults,
//! streams must reconnect and stay up, and snapshot transfers must finish. Failed transfers must leave no files behind.

use std::path::Path;

use kontiki::{
    storage::{Disk as _, Paths},
    types::NodeId,
};

use super::{Links, site::Site};
use crate::{
    base::{
        lock::lock,
        units::{Micros, parse_peer_url},
    },
    check::Exemption,
    drivers::host::Host,
};

const ROUND: Micros = 1_000_000;

/// If a periodic transport check starts more than this much late, the member's process is assumed to have been paused.
const LATE: Micros = ROUND / 2;

/// How long a peer link may take to recover after the faults: the silence that times out a stream, plus a few attempts
/// to dial.
const RECOVERY_TIMEOUT: Micros = 10_000_000;

/// The limit on failed stream connections to one peer per second. Each of two streams is dialled ten times a second, by
/// a clock that may run fast.
const FAILURES_A_ROUND_MAX: u64 = 2 * 25;

/// Checks the liveness of a member's peer transport once a second, forever. It runs as a task of the member's process,
/// so it is paused and killed with the member.
pub(super) async fn run<H: Host>(links: Links<H>) {
    let site = links.site();
    let host = &site.net.host;
    site.observations().ran = host.now()..host.now();
    loop {
        host.sleep(ROUND).await;
        let now = host.now();
        let mut notes = site.observations();
        let paused = now > notes.ran.end + ROUND + LATE;
        if paused {
            notes.ran.start = now;
        }
        notes.ran.end = now;
        let failures = std::mem::take(&mut notes.failures);
        let must_be_tidy =
            notes.file_tasks == 0 && !site.disk.is_off() && std::mem::take(&mut notes.touched_files);
        let peers: Vec<NodeId> = notes.peers.keys().copied().collect();
        drop(notes);

        if !paused && !failures.is_empty() {
            judge::judged!("transport/dial");
        }
        for (id, count) in failures {
            if count > FAILURES_A_ROUND_MAX && !Exemption::PausedDialer.applies(paused) {
                site.fail_if(Some(format!("transport/dial: {id} is dialled {count} times in a second")));
                break;
            }
        }
        if must_be_tidy && let Some(name) = staged_body(site, &site.snap_dir) {
            let wrong =
                format!("transport/snapshot: member {} keeps {name} after its transfer", site.address);
            (site.net.shared().on_violation)(wrong, Some(site.address));
        }
        for id in peers {
            site.fail_if(check_link(&links, id));
        }
    }
}

/// Returns the name of a received snapshot in `dir` that still has its temporary name, if there is one.
fn staged_body<H: Host>(site: &Site<H>, dir: &Path) -> Option<String> {
    // List a copy of the disk, so that this check does not trigger a fault that waits for a disk operation.
    let disk = site.disk.fork();
    disk.heal();
    disk.list(dir).ok()?.into_iter().find(|name| is_staged(name))
}

/// Returns whether `name` is the temporary name of a received snapshot.
fn is_staged(name: &str) -> bool {
    let Some((prefix, final_name)) = name.split_once('.') else { return false };
    prefix.starts_with("tmp") && Paths::received_index(final_name).is_some()
}

/// Returns a violation if the transport's view of the peer `id` is wrong, or its link has not recovered in time.
fn check_link<H: Host>(links: &Links<H>, id: NodeId) -> Option<String> {
    let site = links.site();
    let transport = &links.transport;
    let active = transport.active_since(id).is_some();
    if active {
        judge::judged!("transport/active");
        judge::judged!("transport/version");
    }
    if active && !site.ledger().reads_both(site.process.0, id) {
        return Some(format!("transport/active: {id} counts as connected without its streams"));
    }
    let peer = transport.capabilities(id);
    let is_current_kontiki = peer.runs_kontiki && peer.answers_calls;
    if (active && !is_current_kontiki)
        || peer.etcd_version.is_some()
        || peer.lacks_v2_store
        || transport.has_tokenless_peer()
    {
        return Some(format!("transport/version: {id} is taken for etcd or an older release"));
    }

    let Some((peer, since)) = undisturbed_peer(site, id) else {
        Exemption::DisturbedLink.applies(site.net.is_liveness_phase());
        return None;
    };
    let now = site.net.host.now();
    let due = since + RECOVERY_TIMEOUT;
    if now < due {
        return None;
    }
    judge::judged!("transport/down");
    site.net.probe.count("link judged after the faults");
    let link = site.ledger().link(peer.site().process.0, site.process.0);
    let streams = if active { link } else { None };
    let Some(streams) = streams else {
        return Some(format!(
            "transport/down: the streams from {id} are not up, without a fault since {since} µs"
        ));
    };
    if streams.iter().any(|stream| site.observations().streams[stream] > due) {
        return Some(format!("transport/down: a stream from {id} broke, without a fault since {since} µs"));
    }
    let sending = lock(&site.net.shared().snapshots).unreported_since(site.process.0, id)?;
    if now > sending.max(since) + RECOVERY_TIMEOUT {
        return Some(format!("transport/snapshot: a transfer to {id} does not end"));
    }
    None
}

/// Returns the transport of the peer `id`, and the time since which nothing has prevented `site` from connecting to it.
/// Returns `None` during the fault phase, or if something still prevents that.
fn undisturbed_peer<H: Host>(site: &Site<H>, id: NodeId) -> Option<(Links<H>, Micros)> {
    let net = &site.net;
    let now = site.net.host.now();
    let mut since = net.lock().calm_from?;
    let (address, port) =
        site.observations().peers.get(&id)?.urls.iter().find_map(|url| parse_peer_url(url))?;
    let links = net.links_at(address)?;
    if !net.is_listening(address, port) {
        return None;
    }
    let peer: &Site<H> = links.site();
    if peer.id != id || peer.cluster != site.cluster || links.foreign_peers().contains(&site.id) {
        return None;
    }
    for (one, other) in [(site, peer), (peer, site)] {
        let notes = one.observations();
        // If the clocks drift far apart, heartbeats arrive too late.
        let millis = one.clock.at(now + ROUND).0 - one.clock.at(now).0;
        let keeps_time = (900..=1100).contains(&millis);
        let has_usual_link = net.link(one.address, other.address) == net.usual();
        let is_paused = now > notes.ran.end + ROUND + LATE;
        if !has_usual_link || !keeps_time || notes.is_rejected || is_paused {
            return None;
        }

        let link_changed_at = net.connections().changed.get(&(one.address, other.address)).copied();
        let urls_given_at = notes.peers.get(&other.id)?.given_at;
        since = since.max(notes.ran.start).max(urls_given_at).max(link_changed_at.unwrap_or(0));
    }
    Some((links, since))
}
